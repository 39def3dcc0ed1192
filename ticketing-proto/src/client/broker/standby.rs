//! Lets a second broker renew the tickets of one that is closed, or whose connections are not being driven.

use super::Broker;
use crate::client::calls::{Answer, Op};
use crate::client::event::TicketId;
use crate::client::state::BrokerState;
use crate::client::{CallError, Failure};
use crate::time::Instant;
use crate::wire::auth::Secret;

impl Broker {
    /// Returns the automatic renewal of a ticket, if that is due and unconfirmed, whether or not it is in flight.
    pub(in crate::client) fn due_renewal(&self, now: Instant, id: TicketId) -> Option<Op> {
        self.state.tickets.due_renewal(now, id)
    }

    /// Applies the result of a renewal that another broker on the same clock has sent.
    pub(in crate::client) fn handle_due_renewal(
        &mut self,
        now: Instant,
        id: TicketId,
        result: Result<Instant, CallError>,
    ) {
        let now = self.advance(now);
        let BrokerState { tickets, calls, links, renewals, .. } = &mut self.state;
        let outcome = tickets.handle_renewal(now, id, None, result.map(Answer::ValidUntil), calls, links);
        *renewals += u64::from(outcome.is_ok());
        self.state.dispatch(now);
    }

    /// Makes the close wait for the release of a ticket only `until` this time, however often the ticket is renewed.
    pub(in crate::client) fn limit_close_wait(&mut self, now: Instant, id: TicketId, until: Instant) {
        let now = self.advance(now);
        self.state.tickets.limit_wait(now, id, until);
    }

    /// Returns whether the broker has finished closing, so that it sends nothing more.
    pub(in crate::client) fn has_stopped(&self) -> bool {
        self.state.has_stopped()
    }

    /// Returns whether the server has described itself as standalone (`XN-5`), or `None` before the first handshake.
    pub(in crate::client) const fn is_standalone(&self) -> Option<bool> {
        self.state.links.is_standalone
    }

    /// Closes the second connection to the only address. Its requests move to the other one.
    pub(in crate::client) fn suspend_spare(&mut self, now: Instant) {
        let Some(link) = self.state.links.spare() else { return };
        let now = self.advance(now);
        self.state.links.suspend(link);
        // This failure does not count against the address, whose place in the rotation the client's driver shares.
        self.state.end_session(now, link, Failure::Replaced);
        self.state.dispatch(now);
    }

    /// Opens the connection that [`suspend_spare`](Self::suspend_spare) has closed. Returns whether there was one.
    pub(in crate::client) fn resume_spare(&mut self, now: Instant) -> bool {
        let now = self.advance(now);
        self.state.links.resume(now)
    }

    /// Returns the secret that new connections use.
    #[doc(hidden)]
    #[must_use]
    pub const fn secret(&self) -> &Secret {
        &self.state.links.secret
    }
}
