//! Multiplexes a follower's forwarded clients over one peer connection to the leader.
//!
//! All clients reconnect after a failover, and a peer handshake for each would take longer than their leases.
//! Each stream has its own flow-control window, so a client that does not read delays no other.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::stream::FuturesUnordered;
use futures_util::{Sink, SinkExt as _, StreamExt as _};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex, split};
use tokio::sync::Semaphore;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::{Instant, sleep, timeout};

use super::handshake::Frames;
use super::message::{decode, encode};
use crate::network::Stream;

/// The bytes of one stream and direction that may be in transit. This also bounds the unbounded channels.
const WINDOW: usize = 16 << 10;
/// The size of each stream's read buffer.
pub(crate) const CHUNK: usize = 2 << 10;
/// How long a side may be idle before it sends [`Message::Ping`].
const PING_INTERVAL: Duration = Duration::from_secs(1);
/// How long the other side may be silent before the trunk and all its streams close.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(5);

/// A frame on the trunk. The follower numbers the streams and never reuses a number.
#[derive(Serialize, Deserialize)]
enum Message {
    Open(u64),
    Data(u64, Bytes),
    /// The receiver has consumed another half of the window.
    Credit(u64),
    /// Closes both directions, after the data that precedes it.
    Close(u64),
    Ping,
}

/// The follower's handle to a trunk.
pub(super) struct Trunk(UnboundedSender<Stream>);

impl Trunk {
    /// Runs the follower's side until it fails or `until` resolves.
    pub(super) fn start(frames: Frames, until: impl Future<Output = ()> + Send + 'static) -> Self {
        let (sender, opened) = unbounded_channel();
        tokio::spawn(async move {
            tokio::select! {
                biased;
                () = until => {}
                _ = run(frames, opened, || Err(ErrorKind::Unsupported.into())) => {}
            }
        });
        Self(sender)
    }

    /// Opens a stream to the leader's target, or returns `None` if the trunk has closed.
    pub(super) fn open(&self) -> Option<Stream> {
        let (near, far) = duplex(CHUNK);
        self.0.send(Box::new(far)).ok()?;
        Some(Box::new(near))
    }
}

/// Runs the leader's side, which attaches each new stream to the result of `connect`.
pub(super) async fn serve(frames: Frames, connect: impl Fn() -> io::Result<Stream>) -> io::Result<()> {
    run(frames, unbounded_channel().1, connect).await
}

/// The trunk's end of one stream.
struct Endpoint {
    inbox: UnboundedSender<Bytes>,
    window: Arc<Semaphore>,
}

async fn run(
    frames: Frames,
    mut opened: UnboundedReceiver<Stream>,
    connect: impl Fn() -> io::Result<Stream>,
) -> io::Result<()> {
    let ((sink, mut frames), (outbox, outgoing)) = (frames.split(), unbounded_channel());
    let mut writer = pin!(write(sink, outgoing));
    let mut silence = pin!(sleep(SILENCE_TIMEOUT));
    let (mut endpoints, mut streams, mut last_id) =
        (BTreeMap::<u64, Endpoint>::new(), FuturesUnordered::new(), 0);
    loop {
        let (id, local) = tokio::select! {
            biased;
            result = &mut writer => return result,
            Some(id) = streams.next() => {
                if endpoints.remove(&id).is_some() {
                    drop(outbox.send(Message::Close(id)));
                }
                continue;
            }
            Some(local) = opened.recv() => {
                last_id += 1;
                drop(outbox.send(Message::Open(last_id)));
                (last_id, local)
            }
            frame = frames.next() => {
                let Some(frame) = frame.transpose()? else { return Ok(()) };
                silence.as_mut().reset(Instant::now() + SILENCE_TIMEOUT);
                let Some(id) = dispatch(&frame, &mut endpoints)? else { continue };
                let Ok(local) = connect() else {
                    drop(outbox.send(Message::Close(id)));
                    continue;
                };
                (id, local)
            }
            () = &mut silence => return Err(ErrorKind::TimedOut.into()),
        };
        let ((inbox, incoming), window) = (unbounded_channel(), Arc::new(Semaphore::new(WINDOW)));
        streams.push(carry(id, local, incoming, Arc::clone(&window), &outbox));
        endpoints.insert(id, Endpoint { inbox, window });
    }
}

/// Passes a frame to its stream, which may have closed meanwhile. Returns the number of a stream to open.
fn dispatch(frame: &BytesMut, endpoints: &mut BTreeMap<u64, Endpoint>) -> io::Result<Option<u64>> {
    match decode(frame).map_err(io::Error::other)? {
        Message::Open(id) => return Ok(Some(id)),
        Message::Data(id, bytes) => drop(endpoints.get(&id).map(|endpoint| endpoint.inbox.send(bytes))),
        Message::Credit(id) => {
            endpoints.get(&id).into_iter().for_each(|it| it.window.add_permits(WINDOW / 2));
        }
        Message::Close(id) => drop(endpoints.remove(&id)),
        Message::Ping => {}
    }
    Ok(None)
}

async fn write(
    mut sink: impl Sink<Bytes, Error = io::Error> + Unpin,
    mut outgoing: UnboundedReceiver<Message>,
) -> io::Result<()> {
    while let Some(message) = timeout(PING_INTERVAL, outgoing.recv()).await.unwrap_or(Some(Message::Ping)) {
        sink.feed(encode(&message)).await?;
        if outgoing.is_empty() {
            sink.flush().await?;
        }
    }
    Ok(())
}

/// Copies one stream in both directions until either side closes it, and returns its number.
async fn carry(
    id: u64,
    local: Stream,
    mut incoming: UnboundedReceiver<Bytes>,
    window: Arc<Semaphore>,
    outbox: &UnboundedSender<Message>,
) -> u64 {
    let (mut reader, mut writer) = split(local);
    let send = async {
        let mut buffer = [0; CHUNK];
        while let Ok(len @ 1..) = reader.read(&mut buffer).await {
            window.acquire_many(len as u32).await.expect("the semaphore is never closed").forget();
            drop(outbox.send(Message::Data(id, Bytes::copy_from_slice(&buffer[..len]))));
        }
    };
    let receive = async {
        let mut consumed = 0;
        while let Some(bytes) = incoming.recv().await {
            // If the local side has closed, `send` still has to pass on its last bytes.
            drop(writer.write_all(&bytes).await);
            consumed += bytes.len();
            if consumed >= WINDOW / 2 {
                consumed -= WINDOW / 2;
                drop(outbox.send(Message::Credit(id)));
            }
        }
    };
    tokio::select! {
        biased;
        () = receive => id,
        () = send => id,
    }
}
