//! The future of a renewal, a cancel or a ping.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use ticketing_proto::client::{Broker, CallError, CallId};
use ticketing_proto::time::Instant;

use super::shared::{Claim, Handle};
use super::wakers::Wait;

/// A pending renewal, cancel, ping or query. It starts without being polled, and completes within 5 s plus the
/// wait of a query.
#[must_use = "check the result to know whether the server confirmed the call"]
pub struct Call<T> {
    handle: Arc<Handle>,
    id: Option<CallId>,
    claim: Claim<T>,
}

impl<T> Call<T> {
    pub(super) fn begin(
        handle: &Arc<Handle>,
        claim: Claim<T>,
        begin: impl FnOnce(&mut Broker, Instant) -> CallId,
    ) -> Self {
        Self { handle: Arc::clone(handle), id: Some(handle.call(begin)), claim }
    }
}

impl<T> Future for Call<T> {
    type Output = Result<T, CallError>;

    /// # Panics
    /// Panics if polled after completion.
    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let id = self.id.expect("call polled after completion");
        let outcome = self.handle.poll_call(cx, id, self.claim);
        if outcome.is_ready() {
            self.id = None;
        }
        outcome
    }
}

impl<T> Drop for Call<T> {
    fn drop(&mut self) {
        if let Some(id) = self.id {
            self.handle.cancel_wait(Wait::Call(id));
        }
    }
}

impl<T> fmt::Debug for Call<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Call").finish_non_exhaustive()
    }
}
