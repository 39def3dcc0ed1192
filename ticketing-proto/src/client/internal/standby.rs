//! Renews and releases a client's holds through a second broker, which has its own connections.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::hold_tracker::HoldTracker;
use crate::client::calls::Op;
use crate::client::event::TicketId;
use crate::client::{Broker, CallId, Event, ReleaseId};
use crate::time::Instant;

/// The requests that a standby has in its own broker. That broker must be extended, and use the client's clock.
#[derive(Default, Debug)]
pub struct Standby {
    renewals: BTreeMap<TicketId, CallId>,
    releases: Vec<ReleaseId>,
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
        for (key, token) in holds.take_late_releases() {
            self.releases.push(own.release(now, &key, token));
        }
        for id in holds.due_for_standby(now) {
            if !self.renewals.contains_key(&id)
                && let Some(Op::Renew { request, token, lease, key }) = client.due_renewal(now, id)
            {
                self.renewals.insert(id, own.renew_by_id(now, &key, token, request, lease.duration()));
            }
        }
        self.len() > before
    }

    /// Passes the results in `own` to `client`, whose events the caller then handles. Returns whether a request ended.
    pub fn collect(
        &mut self,
        now: Instant,
        own: &mut Broker,
        client: &mut Broker,
        holds: &mut HoldTracker,
    ) -> bool {
        let before = self.len();
        self.renewals.retain(|&id, &mut call| {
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
        for _ in self.releases.extract_if(.., |release| own.claim_release(*release).is_some()) {
            holds.end_late_release();
        }
        self.len() < before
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
