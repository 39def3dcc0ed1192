//! The part of the [`Broker`] API with which the HTTP gateway runs a batch. It is not a stable API.

use super::Broker;
use crate::client::Event;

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
}
