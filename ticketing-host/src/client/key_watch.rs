//! The stream of a key's holders.

use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_core::{FusedStream, Stream};
use ticketing_proto::client::{Broker, CallError};
use ticketing_proto::sharing::{KeyState, Version};
use ticketing_proto::time::Instant;

use super::call::Call;
use super::shared::Handle;
use crate::clock;

/// The age at which a view is stale. It covers one poll and a failover.
const STALE_AFTER: Duration = Duration::from_secs(9);
const POLL_WAIT: Duration = Duration::from_secs(4);
/// The shortest timeout of a poll, which applies if the consumer has been away.
const MIN_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout of a poll while the view is stale. A server without sharing ends the watch in less time.
const STALE_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Clone, Copy)]
enum Freshness {
    Untracked,
    ConfirmedAt(Instant),
    Stale,
}

/// A [`Stream`] of the holders of a key, from [`Client::watch`](super::Client::watch).
///
/// States may be skipped, but each is newer than the one before, and the latest always arrives (`WA-2`, `WA-3`).
/// Renewals and changes of the queue yield nothing. The watch follows leader changes, and yields nothing during an
/// outage unless you call [`report_stale`](Self::report_stale).
///
/// Any other error, such as `Forbidden`, `Unsupported` or `Closed`, is the last item. A watch keeps its client's
/// connections open, and dropping it stops its query.
#[must_use = "a watch does nothing unless it is polled"]
pub struct KeyWatch {
    /// `None` after an error.
    handle: Option<Arc<Handle>>,
    key: Box<str>,
    known: Option<Version>,
    freshness: Freshness,
    /// Starts with a poll, so that a slow consumer gets a recent state and nothing is buffered.
    query: Option<Call<KeyState>>,
}

impl KeyWatch {
    pub(super) fn new(handle: Arc<Handle>, key: &str) -> Self {
        Self {
            handle: Some(handle),
            key: key.into(),
            known: None,
            freshness: Freshness::Untracked,
            query: None,
        }
    }

    /// Makes the watch yield [`CallError::Stale`] once no leader has confirmed its view for 9 s.
    ///
    /// That error does not end the watch. The next confirmed state follows it, even if it is unchanged.
    pub fn report_stale(self) -> Self {
        Self { freshness: Freshness::ConfirmedAt(clock::now()), query: None, ..self }
    }

    fn begin_query(&self, handle: &Arc<Handle>) -> Call<KeyState> {
        Call::begin(handle, Broker::claim_query, |broker, now| {
            let (wait, timeout) = match self.freshness {
                Freshness::Untracked => return broker.query_change(now, &self.key, self.known),
                Freshness::ConfirmedAt(at) if now < at + MIN_TIMEOUT => {
                    (POLL_WAIT, (at + STALE_AFTER).saturating_since(now))
                }
                Freshness::ConfirmedAt(at) => {
                    (Duration::ZERO, (at + STALE_AFTER).saturating_since(now).max(MIN_TIMEOUT))
                }
                Freshness::Stale => (Duration::ZERO, STALE_TIMEOUT),
            };
            broker.query_within(now, &self.key, self.known, wait, timeout)
        })
    }

    /// Records the outcome of a query, and returns whether to yield it.
    fn advance(&mut self, outcome: &Result<KeyState, CallError>) -> bool {
        let was_stale = matches!(self.freshness, Freshness::Stale);
        match outcome {
            Ok(state) => {
                if !matches!(self.freshness, Freshness::Untracked) {
                    self.freshness = Freshness::ConfirmedAt(clock::now());
                }
                self.known.replace(state.version) != Some(state.version) || was_stale
            }
            Err(CallError::Stale) => {
                self.freshness = Freshness::Stale;
                !was_stale
            }
            Err(_) => {
                self.handle = None;
                true
            }
        }
    }

    /// Waits for the next state, or returns `None` after a final error. The future is cancel-safe.
    pub async fn next(&mut self) -> Option<Result<KeyState, CallError>> {
        poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }
}

impl Stream for KeyWatch {
    type Item = Result<KeyState, CallError>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        while let Some(handle) = &this.handle {
            let query = this.query.take().unwrap_or_else(|| this.begin_query(handle));
            let outcome = ready!(Pin::new(this.query.insert(query)).poll(cx));
            this.query = None;
            if this.advance(&outcome) {
                return Poll::Ready(Some(outcome));
            }
        }
        Poll::Ready(None)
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
