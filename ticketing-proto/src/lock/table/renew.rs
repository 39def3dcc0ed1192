//! Renewals (`XR-1`, `XR-2`).

use super::Table;
use super::release::Live;
use crate::id::{ConnectionId, RequestId};
use crate::key::KeyRef;
use crate::limits::LeaseSecs;
use crate::lock::record::Record;
use crate::lock::{Backend as _, Caller, Event, Journal, Status};
use crate::time::Instant;

impl<J: Journal> Table<J> {
    /// Renews the hold on `key` if both its request id and its token match.
    #[inline(never)]
    pub(super) fn renew(
        &mut self,
        now: Instant,
        caller: Caller<'_>,
        (request, token): (RequestId, u64),
        lease: LeaseSecs,
        key: KeyRef<'_>,
    ) -> Status {
        self.begin(now);
        let hold = self.leases.holds.look_up(key).id().and_then(|key| self.live_hold(now, key, token));
        let is_own =
            |&hold: &Record| self.leases.holds.extension(hold).is_some_and(|it| it.request == request);
        let Some(hold) = hold.filter(is_own) else {
            self.statistics.renewals_refused += 1;
            return Status::NotHeld;
        };
        if !self.permits(caller, Live::Hold(hold)) {
            return Status::Forbidden;
        }
        self.extend_lease(now, caller.connection, hold, lease, Status::Renewed)
    }

    /// Renews a live extended hold and returns `confirmation`, which is `Renewed` or `Found`, or else the
    /// failure.
    ///
    /// A lease that is not persisted yet changes nothing, because the write may fail. The caller withholds
    /// the confirmation, and [`handle_recorded`](Self::handle_recorded) applies the renewal.
    #[inline]
    pub(super) fn extend_lease(
        &mut self,
        now: Instant,
        connection: ConnectionId,
        hold: Record,
        lease: LeaseSecs,
        confirmation: Status,
    ) -> Status {
        let is_renewal = matches!(confirmation, Status::Renewed);
        if self.bound.refuses(lease) || self.tokens_left() == 0 {
            let refusal = self.refusal(lease);
            // To an acquire, a definite failure would claim that the request holds nothing.
            return if is_renewal { refusal } else { Status::Unknown };
        }
        if !self.bound.covers(lease) {
            return confirmation;
        }
        self.leases.renew(now, hold, lease);
        self.track_lease(connection, hold);
        if self.events.is_some() {
            self.note_hold(hold, Some(connection), Event::Renewed { token: hold.token, lease });
        }
        self.statistics.renewals += u64::from(is_renewal);
        self.statistics.resumed_holds += u64::from(!is_renewal);
        confirmation
    }
}
