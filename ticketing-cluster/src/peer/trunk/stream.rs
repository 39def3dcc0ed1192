//! Copies one stream of a trunk, within its flow-control window.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, split};
use tokio::sync::Semaphore;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::time::timeout;

use super::{Message, Purpose};
use crate::network::Stream;

/// How long a stream may stay half-closed.
const LINGER: Duration = Duration::from_secs(5);
/// The size of each stream's read buffer.
pub(crate) const CHUNK: usize = 2 << 10;

/// Returns the bytes of one stream and direction that may be in transit. This also bounds the trunk's unbounded
/// channels. Both peers must use the same values.
const fn window_len(purpose: Purpose) -> usize {
    if matches!(purpose, Purpose::Client) { 16 << 10 } else { 256 << 10 }
}

/// Returns the bytes that the follower buffers between a stream and its user, in each direction.
pub(super) const fn buffer_len(purpose: Purpose) -> usize {
    window_len(purpose) / 8
}

/// The trunk's end of one stream. Dropping it closes the stream, after the data that it has received.
pub(super) struct Endpoint {
    inbox: UnboundedSender<Option<Bytes>>,
    window: Arc<Semaphore>,
    credit: usize,
}

impl Endpoint {
    /// Passes on the peer's data, or the end of its direction.
    pub(super) fn receive(&self, bytes: Option<Bytes>) {
        drop(self.inbox.send(bytes));
    }

    pub(super) fn credit(&self) {
        self.window.add_permits(self.credit);
    }
}

/// Returns the endpoint of stream `id`, and a future that copies it to and from `local` and then returns `id`.
///
/// A gateway's stream can be half-closed. A forwarded client's closes as soon as either direction ends (`XP-3`).
pub(super) fn attach(
    id: u64,
    purpose: Purpose,
    local: Stream,
    outbox: &UnboundedSender<Message>,
) -> (Endpoint, impl Future<Output = u64>) {
    let (inbox, mut incoming) = unbounded_channel();
    let credit = window_len(purpose) / 2;
    let window = Arc::new(Semaphore::new(window_len(purpose)));
    let endpoint = Endpoint { inbox, window: Arc::clone(&window), credit };
    let copy = async move {
        let (mut reader, mut writer) = split(local);
        let send = async {
            let mut buffer = [0; CHUNK];
            while let Ok(len @ 1..) = reader.read(&mut buffer).await {
                window.acquire_many(len as u32).await.expect("the semaphore is never closed").forget();
                drop(outbox.send(Message::Data(id, Bytes::copy_from_slice(&buffer[..len]))));
            }
            purpose != Purpose::Client && outbox.send(Message::Shutdown(id)).is_ok()
        };
        let receive = async {
            let mut consumed = 0;
            while let Some(bytes) = incoming.recv().await {
                let Some(bytes) = bytes else { return writer.shutdown().await.is_ok() };
                // If the local side has closed, `send` still has to pass on its last bytes.
                drop(writer.write_all(&bytes).await);
                consumed += bytes.len();
                if consumed >= credit {
                    consumed -= credit;
                    drop(outbox.send(Message::Credit(id)));
                }
            }
            false
        };
        both_directions(receive, send).await;
        id
    };
    (endpoint, copy)
}

/// Runs both directions of a stream. Each returns whether the other may continue for a while.
async fn both_directions(inbound: impl Future<Output = bool>, outbound: impl Future<Output = bool>) {
    let mut inbound = pin!(inbound);
    let mut outbound = pin!(outbound);
    tokio::select! {
        biased;
        lingers = &mut inbound => if lingers {
            drop(timeout(LINGER, outbound).await);
        },
        lingers = &mut outbound => if lingers {
            drop(timeout(LINGER, inbound).await);
        },
    }
}
