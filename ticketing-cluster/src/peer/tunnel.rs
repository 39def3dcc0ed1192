//! Byte tunnels, which let a gateway on any node reach the leader's lock server.
//!
//! After [`Request::Tunnel`] and its response, the peer connection carries raw bytes in both directions.

use std::io::{self, ErrorKind};
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::SinkExt as _;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, copy, duplex, split};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::connection::Connection;
use super::handshake::Frames;
use super::message::{Answer, Numbered, Request, encode};
use crate::network::Stream;

/// The maximum number of incoming tunnels.
const MAX_TUNNELS: usize = 512;
/// The buffer size for each direction of an outgoing tunnel, in bytes.
const BUFFER: usize = 64 << 10;
/// How long a tunnel may stay half-closed.
const LINGER: Duration = Duration::from_secs(5);

type Connect = Arc<dyn Fn() -> io::Result<Stream> + Send + Sync>;

/// The destination of incoming tunnels.
pub(crate) struct Tunnels {
    target: Mutex<Option<Connect>>,
    slots: Semaphore,
}

impl Tunnels {
    pub(super) fn new() -> Self {
        Self { target: Mutex::new(None), slots: Semaphore::new(MAX_TUNNELS) }
    }

    pub(crate) fn set_target(&self, connect: Connect) {
        *self.target.lock().expect("not poisoned") = Some(connect);
    }

    pub(crate) fn connect_locally(&self) -> io::Result<Stream> {
        let connect = self.target.lock().expect("not poisoned").clone();
        connect.ok_or_else(|| refused("the node does not accept tunnels"))?()
    }

    /// Responds to request `number`, then carries the tunnel until it closes.
    pub(super) async fn serve(&self, mut frames: Frames, number: u64) -> io::Result<()> {
        let slot = self.slots.try_acquire();
        let slot = slot.map_err(|_| refused(format!("the limit of {MAX_TUNNELS} tunnels is reached")));
        match slot.and_then(|slot| Ok((slot, self.connect_locally()?))) {
            Ok((_slot, local)) => {
                frames.send(encode(&Numbered { number, body: Answer::Tunnel })).await?;
                splice(frames, local).await
            }
            Err(error) => {
                frames.send(encode(&Numbered { number, body: Answer::Refused(error.to_string()) })).await
            }
        }
    }
}

/// Turns a new connection to node `id` into a tunnel.
pub(super) async fn open(
    mut connection: Connection,
    id: u64,
    until: impl Future<Output = ()> + Send + 'static,
) -> io::Result<Stream> {
    if connection.protocol < Request::Tunnel.protocol() {
        let message = format!("node {id} does not support tunnels; upgrade it");
        return Err(io::Error::new(ErrorKind::Unsupported, message));
    }
    connection.queue(Request::Tunnel);
    match connection.receive().await?.body {
        Answer::Tunnel => {}
        Answer::Refused(why) => return Err(refused(format!("node {id}: {why}"))),
        _ => return Err(io::Error::other(format!("node {id} sent an unexpected response"))),
    }
    let (near, far) = duplex(BUFFER);
    tokio::spawn(async move {
        tokio::select! {
            biased;
            _ = splice(connection.into_frames(), Box::new(far)) => {}
            () = until => {}
        }
    });
    Ok(Box::new(near))
}

async fn splice(frames: Frames, local: Stream) -> io::Result<()> {
    let parts = frames.into_parts();
    let ((from_peer, to_peer), (from_local, to_local)) = (split(parts.io), split(local));
    // The codec may have read past the last frame.
    let mut inbound = pin!(forward(parts.read_buf[..].chain(from_peer), to_local));
    let mut outbound = pin!(forward(from_local, to_peer));
    tokio::select! {
        biased;
        _ = &mut inbound => timeout(LINGER, outbound).await?,
        _ = &mut outbound => timeout(LINGER, inbound).await?,
    }
}

async fn forward(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> io::Result<()> {
    let copied = copy(&mut from, &mut to).await;
    copied.and(to.shutdown().await)
}

fn refused(why: impl Into<String>) -> io::Error {
    io::Error::new(ErrorKind::ConnectionRefused, why.into())
}
