//! The part of the [`Broker`] API with which the HTTP gateway runs a batch.

use super::Broker;
use crate::client::state::BrokerState;
use crate::client::{CallError, Event};
use crate::time::Instant;

/// The number of pending releases, and of pending calls, beyond which an abandoned one ends.
const MAX_ABANDONED: usize = 1 << 14;

#[doc(hidden)]
impl Broker {
    /// Keeps requests on one connection while it is as good as any other, so that acquires queue in call order,
    /// and enables [`Event::AcquireQueued`].
    pub const fn serve_gateway(&mut self) {
        self.state.links.is_sticky = true;
        self.state.acquires.reports_queueing = true;
    }

    /// Returns whether the state that `event` announces holds now: a request has an unclaimed result, or an acquire
    /// is queued.
    #[must_use]
    pub fn has_reached(&self, event: Event) -> bool {
        match event {
            Event::AcquireQueued(id) => self.state.acquires.is_queued(id),
            Event::AcquireEnded(id) => self.state.acquires.has_result(id),
            Event::ReleaseEnded(id) => self.state.releases.has_result(id),
            Event::RenewEnded(id)
            | Event::CancelEnded(id)
            | Event::PingEnded(id)
            | Event::AdvanceEnded(id)
            | Event::QueryEnded(id) => self.state.results.has_result(id),
            _ => false,
        }
    }

    /// Returns whether the request whose result `event` announces is unsent, because of an overload.
    #[must_use]
    pub fn is_held_back(&mut self, event: Event) -> bool {
        let BrokerState { acquires, releases, calls, links, .. } = &mut self.state;
        match event {
            Event::AcquireEnded(id) => acquires.is_excess(id.0, links),
            Event::ReleaseEnded(id) => releases.is_excess(id, links),
            Event::RenewEnded(id) | Event::CancelEnded(id) => calls.is_excess(id, links),
            _ => false,
        }
    }

    /// Gives up the release or call whose result `event` announces.
    ///
    /// A renewal or query ends, because only its result is of use. The other requests continue in the background
    /// unless too many are pending.
    pub fn abandon(&mut self, now: Instant, event: Event) {
        let now = self.advance(now);
        let BrokerState { releases, calls, results, links, .. } = &mut self.state;
        match event {
            Event::ReleaseEnded(id) => releases.abandon(id, MAX_ABANDONED, links),
            Event::CancelEnded(id) | Event::AdvanceEnded(id) if calls.len() <= MAX_ABANDONED => {
                results.forget(id);
            }
            Event::CancelEnded(id)
            | Event::AdvanceEnded(id)
            | Event::RenewEnded(id)
            | Event::QueryEnded(id) => {
                results.forget(id);
                calls.end(id, Err(CallError::Closed), links);
            }
            _ => {}
        }
        self.state.dispatch(now);
    }
}
