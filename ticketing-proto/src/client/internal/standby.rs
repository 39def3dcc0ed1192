//! Renews and releases a client's holds through a second broker, which has its own connections.

use alloc::collections::BTreeMap;
use core::time::Duration;

use super::hold_tracker::HoldTracker;
use crate::client::calls::{Op, renewal_retry_after};
use crate::client::event::TicketId;
use crate::client::releases::HEDGE_DELAY;
use crate::client::{Broker, CallId, Event, ReleaseId};
use crate::time::Instant;

/// The requests that a standby has in its own broker. That broker must be extended, and use the client's clock.
#[derive(Default, Debug)]
pub struct Standby {
    renewals: BTreeMap<TicketId, Request<CallId>>,
    releases: BTreeMap<TicketId, Request<ReleaseId>>,
}

/// An unanswered request.
#[derive(Debug)]
struct Request<Id> {
    id: Id,
    /// The time from which it needs a second connection.
    needs_spare_at: Instant,
}

impl<Id> Request<Id> {
    /// The broker repeats a request on another connection after `retry_after`. Half of that time is for opening it.
    fn new(now: Instant, id: Id, retry_after: Duration) -> Self {
        Self { id, needs_spare_at: now + retry_after / 2 }
    }
}

impl Standby {
    /// Begins in `own` the releases and renewals that the `holds` of `client` need. Returns whether there were any.
    pub fn begin(
        &mut self,
        now: Instant,
        own: &mut Broker,
        client: &Broker,
        holds: &mut HoldTracker,
    ) -> bool {
        let before = self.len();
        for (id, key) in holds.late_releases.take_unsent() {
            let release = own.release(now, &key, id.0);
            self.releases.insert(id, Request::new(now, release, HEDGE_DELAY));
        }
        for id in holds.due_for_standby(now) {
            if !self.renewals.contains_key(&id)
                && let Some(Op::Renew { request, token, lease, key }) = client.due_renewal(now, id)
            {
                let call = own.renew_by_id(now, &key, token, request, lease.duration());
                self.renewals.insert(id, Request::new(now, call, renewal_retry_after(lease)));
            }
        }
        self.len() > before
    }

    /// Passes the results in `own` to `client`, whose events the caller then handles. Returns whether a request ended, or a
    /// connection was opened.
    ///
    /// This also decides how many connections `own` has, so call it before the first events of `own` are handled.
    pub fn collect(
        &mut self,
        now: Instant,
        own: &mut Broker,
        client: &mut Broker,
        holds: &mut HoldTracker,
    ) -> bool {
        let before = self.len();
        self.renewals.retain(|&id, &mut Request { id: call, .. }| {
            if let Some(result) = own.claim_renew(call) {
                client.handle_due_renewal(now, id, result);
                return false;
            }
            // The renewal must not be repeated once its hold has ended, or the driver has renewed it (`XR-5`).
            let is_due = holds.get(id).is_some_and(|hold| hold.is_due(now));
            if !is_due {
                own.abandon(now, Event::RenewEnded(call));
            }
            is_due
        });
        self.releases.retain(|&id, &mut Request { id: release, .. }| {
            let Some(result) = own.claim_release(release) else { return true };
            holds.end_late_release(id, result);
            false
        });
        let has_ended = self.len() < before;
        if self.needs_spare(now, own, client) {
            let has_opened = own.resume_spare(now);
            return has_ended || has_opened;
        }
        own.suspend_spare(now);
        has_ended
    }

    /// Returns whether `own` needs both of its connections to one address.
    ///
    /// Behind the address of a cluster, each connection may reach another node. A standalone server gains nothing from
    /// the second, which counts towards its limit. But the standby may be the only renewer, so a connection that is
    /// silently dead, or stalled in its handshake, must not hold up a request.
    fn needs_spare(&self, now: Instant, own: &Broker, client: &Broker) -> bool {
        let is_standalone = own.is_standalone().or(client.is_standalone()) == Some(true);
        let renewals = self.renewals.values().map(|request| request.needs_spare_at);
        let releases = self.releases.values().map(|request| request.needs_spare_at);
        !is_standalone || renewals.chain(releases).any(|at| at <= now)
    }

    /// Returns whether no request is unanswered.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.len() == 0
    }

    fn len(&self) -> usize {
        self.renewals.len() + self.releases.len()
    }
}
