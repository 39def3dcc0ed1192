//! The stream of a key's holders.

use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_core::{FusedStream, Stream};
use ticketing_proto::client::{Broker, CallError};
use ticketing_proto::sharing::{KeyState, Version};

use super::call::Call;
use super::shared::Handle;

/// A [`Stream`] of the holders of a key, from [`Client::watch`](super::Client::watch).
///
/// States may be skipped, but each is newer than the one before, and the latest always arrives (`WA-2`, `WA-3`).
/// Renewals and changes of the queue yield nothing. The watch follows leader changes, and yields nothing during an
/// outage: the last state may then be out of date.
///
/// An error, such as `Forbidden`, `Unsupported` or `Closed`, is the last item. A watch keeps its client's
/// connections open, and dropping it stops its query.
#[must_use = "a watch does nothing unless it is polled"]
pub struct KeyWatch {
    /// `None` after an error.
    handle: Option<Arc<Handle>>,
    key: Box<str>,
    known: Option<Version>,
    /// Starts with a poll, so that a slow consumer gets a recent state and nothing is buffered.
    query: Option<Call<KeyState>>,
}

impl KeyWatch {
    pub(super) fn new(handle: Arc<Handle>, key: &str) -> Self {
        Self { handle: Some(handle), key: key.into(), known: None, query: None }
    }

    /// Waits for the next state, or returns `None` after an error. The future is cancel-safe.
    pub async fn next(&mut self) -> Option<Result<KeyState, CallError>> {
        poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }
}

impl Stream for KeyWatch {
    type Item = Result<KeyState, CallError>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        let Some(handle) = &this.handle else { return Poll::Ready(None) };
        let query = this.query.get_or_insert_with(|| {
            Call::begin(handle, Broker::claim_query, |broker, now| {
                broker.query_change(now, &this.key, this.known)
            })
        });
        let outcome = ready!(Pin::new(query).poll(cx));
        this.query = None;
        match &outcome {
            Ok(state) => this.known = Some(state.version),
            Err(_) => this.handle = None,
        }
        Poll::Ready(Some(outcome))
    }
}

impl FusedStream for KeyWatch {
    fn is_terminated(&self) -> bool {
        self.handle.is_none()
    }
}

impl fmt::Debug for KeyWatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyWatch").field("key", &self.key).field("known", &self.known).finish_non_exhaustive()
    }
}
