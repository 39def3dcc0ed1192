//! Byte tunnels, which let a gateway or a forwarded client on any node reach the leader's lock server.
//!
//! After [`Request::Tunnel`] and its response, the peer connection carries raw bytes in both directions.
//! Forwarded clients share one [trunk](super::trunk) instead, if the leader supports that.

use std::io::{self, ErrorKind};
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::SinkExt as _;
use ticketing_host::server::Limiter;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, copy, duplex, split};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::connection::Connection;
use super::handshake::Frames;
use super::message::{Numbered, Request, Response, encode};
use super::trunk::{self, Trunk};
use crate::network::Stream;

/// The maximum number of incoming tunnels. The lock server's connection limit bounds the streams of a trunk.
const MAX_TUNNELS: usize = 512;
/// The maximum number of clients forwarded to a leader without trunks, where they take the gateways' tunnels.
const MAX_BORROWED: usize = MAX_TUNNELS / 8;
/// How long a client waits while another one connects to the leader.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(1);
/// The buffer size for each direction of an outgoing tunnel, in bytes.
const BUFFER: usize = 64 << 10;
/// How long a tunnel may stay half-closed.
const LINGER: Duration = Duration::from_secs(5);

type Connect = Arc<dyn Fn() -> io::Result<Stream> + Send + Sync>;

/// The user of a tunnel.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Purpose {
    Gateway,
    Client,
}

impl Purpose {
    pub(super) const fn of(request: &Request) -> Option<Self> {
        match request {
            Request::Tunnel => Some(Self::Gateway),
            Request::Trunk => Some(Self::Client),
            _ => None,
        }
    }
}

/// The destinations and limits of a node's tunnels.
pub(crate) struct Tunnels {
    /// By [`Purpose`].
    targets: Mutex<[Option<Connect>; 2]>,
    slots: Semaphore,
    borrowed: Arc<Semaphore>,
    /// The outgoing trunk, with the id of its leader.
    trunk: tokio::sync::Mutex<Option<(u64, Trunk)>>,
    pub(crate) warnings: Limiter<1>,
}

impl Tunnels {
    pub(super) fn new() -> Self {
        Self {
            targets: Mutex::default(),
            slots: Semaphore::new(MAX_TUNNELS),
            borrowed: Arc::new(Semaphore::new(MAX_BORROWED)),
            trunk: tokio::sync::Mutex::default(),
            warnings: Limiter::default(),
        }
    }

    pub(crate) fn set_target(&self, purpose: Purpose, connect: Connect) {
        self.targets.lock().expect("not poisoned")[purpose as usize] = Some(connect);
    }

    pub(crate) fn connect_locally(&self, purpose: Purpose) -> io::Result<Stream> {
        let connect = self.targets.lock().expect("not poisoned")[purpose as usize].clone();
        connect.ok_or_else(|| refused("the node does not accept tunnels"))?()
    }

    /// Responds to request `number`, then carries the tunnel or trunk until it closes.
    pub(super) async fn serve(&self, mut frames: Frames, number: u64, purpose: Purpose) -> io::Result<()> {
        let accepted = encode(&Numbered { number, body: Response::Tunnel });
        if purpose == Purpose::Client {
            frames.send(accepted).await?;
            return trunk::serve(frames, || self.connect_locally(purpose)).await;
        }
        let slot = self.slots.try_acquire();
        let slot = slot.map_err(|_| refused(format!("the limit of {MAX_TUNNELS} tunnels is reached")));
        match slot.and_then(|slot| Ok((slot, self.connect_locally(purpose)?))) {
            Ok((_slot, local)) => {
                frames.send(accepted).await?;
                splice(frames, local).await
            }
            Err(error) => {
                frames.send(encode(&Numbered { number, body: Response::Refused(error.to_string()) })).await
            }
        }
    }

    /// Opens a stream on the trunk to node `id`. `connect` and `until` are only used if there is none yet.
    pub(super) async fn open_for_client(
        &self,
        connect: impl Future<Output = io::Result<Connection>>,
        id: u64,
        until: impl Future<Output = ()> + Send + 'static,
    ) -> io::Result<Stream> {
        let mut current = timeout(QUEUE_TIMEOUT, self.trunk.lock()).await?;
        if let Some(stream) = current.as_ref().filter(|(to, _)| *to == id).and_then(|(_, trunk)| trunk.open())
        {
            return Ok(stream);
        }
        let full =
            |_| refused(format!("node {id} accepts only {MAX_BORROWED} forwarded clients; upgrade it"));
        let permit = Arc::clone(&self.borrowed).try_acquire_owned().map_err(full)?;
        let connection = connect.await?;
        if connection.protocol < Request::Trunk.protocol() {
            let until = async move {
                until.await;
                drop(permit);
            };
            return open(connection, id, until).await;
        }
        let frames = request(connection, id, Request::Trunk).await?;
        let (_, trunk) = current.insert((id, Trunk::start(frames, until)));
        trunk.open().ok_or_else(|| ErrorKind::ConnectionReset.into())
    }
}

/// Turns a new connection to node `id` into a tunnel.
pub(super) async fn open(
    connection: Connection,
    id: u64,
    until: impl Future<Output = ()> + Send + 'static,
) -> io::Result<Stream> {
    if connection.protocol < Request::Tunnel.protocol() {
        let message = format!("node {id} does not support tunnels; upgrade it");
        return Err(io::Error::new(ErrorKind::Unsupported, message));
    }
    let frames = request(connection, id, Request::Tunnel).await?;
    let (near, far) = duplex(BUFFER);
    tokio::spawn(async move {
        tokio::select! {
            biased;
            _ = splice(frames, Box::new(far)) => {}
            () = until => {}
        }
    });
    Ok(Box::new(near))
}

async fn request(mut connection: Connection, id: u64, request: Request) -> io::Result<Frames> {
    connection.queue(request);
    match connection.receive().await?.body {
        Response::Tunnel => Ok(connection.into_frames()),
        Response::Refused(why) => Err(refused(format!("node {id}: {why}"))),
        _ => Err(io::Error::other(format!("node {id} sent an unexpected response"))),
    }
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
