//! Renewing, releasing, cancelling and revoking in the extended protocol.

use core::time::Duration;

use super::Table;
use super::resume::Live;
use crate::id::{ConnectionId, RequestId, Token};
use crate::key::KeyRef;
use crate::limits::LeaseSecs;
use crate::lock::operation::Pending;
use crate::lock::{
    Caller, Cancelled, Completion, Event, Format, Grant, Journal, Locks as _, Release, Status,
};
use crate::time::Instant;

impl<J: Journal> Table<J> {
    /// Releases the whole hold that `token` has on `key` (`XA-8`).
    #[inline(always)]
    pub(super) fn release_hold(
        &mut self,
        now: Instant,
        caller: Caller<'_>,
        token: u64,
        key: KeyRef<'_>,
    ) -> Status {
        self.begin(now);
        let found = self.leases.find(self.leases.hash(key), key);
        let current = if let Some(found) = found { self.current(now, found.slot, token) } else { None };
        let (Some(found), Some(token)) = (found, current) else {
            if self.notices.are_wanted() {
                self.note_release(Release { connection: caller.connection, id: caller.id, token }, key, None);
            }
            return Status::NotHeld;
        };
        let slot = found.slot;
        if !self.permits(caller, Live::Hold { slot, token }) {
            return Status::Forbidden;
        }
        self.note_released(caller.connection, slot, token);
        match self.leases.holds().is_set(token) {
            true => self.end_set(now, slot, token),
            false => self.end(now, slot, token, |leases| leases.remove(found)),
        }
        Status::Released
    }

    /// Renews the hold on `key` if both its request id and its token match (`XR-1`).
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
        let hold = self.leases.site(key).slot().and_then(|slot| {
            let token = self.current(now, slot, token)?;
            (self.leases.holds().holder(slot)?.request == request).then_some((slot, token))
        });
        let Some((slot, token)) = hold else {
            self.statistics.renewals_refused += 1;
            return Status::NotHeld;
        };
        if !self.permits(caller, Live::Hold { slot, token }) {
            return Status::Forbidden;
        }
        self.extend_lease(now, caller.connection, (slot, token), lease, Status::Renewed)
    }

    /// Renews a live extended hold and returns `confirmation`, which is `Renewed` or `Found`, or else the failure.
    ///
    /// A lease that is not persisted yet changes nothing, because the write may fail (`XR-2`). The caller withholds
    /// the confirmation, and [`confirm_recorded`](Self::confirm_recorded) applies the renewal.
    #[inline(always)]
    pub(super) fn extend_lease(
        &mut self,
        now: Instant,
        connection: ConnectionId,
        (slot, token): (u32, Token),
        lease: LeaseSecs,
        confirmation: Status,
    ) -> Status {
        let is_renewal = matches!(confirmation, Status::Renewed);
        if self.record.refuses(lease) || self.tokens_left() == 0 {
            let refusal = self.refusal(lease, Status::Busy);
            // To an acquire, a definite failure would claim that the request holds nothing.
            return if is_renewal { refusal } else { Status::Unknown };
        }
        if !self.record.covers(lease) {
            return confirmation;
        }
        self.leases.renew(now, slot, token, lease);
        self.track_grant(now, connection, Grant { token, place: slot });
        if self.notices.are_wanted() {
            self.note_hold(connection, slot, token, Event::Renewed { token, lease });
        }
        self.statistics.renewals += u64::from(is_renewal);
        self.statistics.resumed_holds += u64::from(!is_renewal);
        confirmation
    }

    /// Returns the result of a withheld request, now that its `lease` is persisted.
    pub(super) fn confirm_recorded(&mut self, pending: Pending, lease: LeaseSecs) -> Pending {
        if let Some(failure) = self.failure_of(pending) {
            return failure;
        }
        let Completion { connection, status, .. } = pending.completion;
        let renewed = pending.hold.filter(|_| !matches!(status, Status::Granted { .. }));
        let slot = renewed.and_then(|(request, _)| self.leases.holds().slot_of_request(request));
        let Some(hold) = slot.and_then(|slot| Some((slot, self.leases.slot(slot).token?))) else {
            return pending;
        };
        match self.extend_lease(self.leases.now(), connection, hold, lease, status) {
            result if result == status => pending,
            failure => pending.failed(failure),
        }
    }

    #[inline(never)]
    pub(super) fn cancel(&mut self, now: Instant, caller: Caller<'_>, request: RequestId) -> Status {
        let live = self.live(now, request);
        if live.is_some_and(|live| !self.permits(caller, live)) {
            return Status::Forbidden;
        }
        let finished = self.finish(request, Status::Finished, true);
        let cancelled = match live {
            Some(Live::Hold { slot, token }) => {
                self.note_released(caller.connection, slot, token);
                self.end_any(now, slot, token.value());
                Cancelled::Hold
            }
            Some(Live::Waiter(waiter)) => {
                self.complete_waiter(waiter, finished, false);
                Cancelled::Waiter
            }
            None => Cancelled::Nothing,
        };
        if finished == Status::Finished { Status::Cancelled(cancelled) } else { finished }
    }

    #[inline(never)]
    pub(super) fn withdraw(
        &mut self,
        now: Instant,
        caller: Caller<'_>,
        request: RequestId,
        acquire: u64,
        granted: u64,
    ) -> Status {
        Status::Cancelled(match self.live(now, request) {
            Some(live) if !self.permits(caller, live) => return Status::Forbidden,
            Some(Live::Hold { slot, token }) if token.value() == granted && self.revoke(now, slot, token) => {
                Cancelled::Hold
            }
            Some(Live::Waiter(waiter))
                if self.waiting.connection_of(waiter) == caller.connection
                    && self.waiting.id_of(waiter) == acquire =>
            {
                self.complete_waiter(waiter, Status::TimedOut, false);
                Cancelled::Waiter
            }
            _ => Cancelled::Nothing,
        })
    }

    /// Ends a hold whose grant was not delivered, unless another reply may have confirmed it (`OP-7`, `XA-5`).
    /// Returns whether it did.
    pub(super) fn revoke(&mut self, now: Instant, slot: u32, token: Token) -> bool {
        let is_revoked = self.current(now, slot, token.value()).is_some() && self.leases.is_revocable(slot);
        if is_revoked {
            // The request is not finished, so another copy can still be granted.
            self.leases.set_resumed(slot, false);
            self.end_any(now, slot, token.value());
        }
        is_revoked
    }

    /// Finishes the request id (`XA-4`) and reserves the keys (`XA-7`), where required, of a hold that is ending.
    pub(super) fn retire(&mut self, now: Instant, slots: &[u32]) {
        let Some(holder) = self.leases.holds().holder(slots[0]) else { return };
        if holder.is_resumed {
            self.finished.insert(holder.request);
        }
        if self.reserved_until.is_some_and(|until| now < until) && self.leases.is_inherited(slots[0]) {
            self.leases.reserve(slots);
        }
    }

    /// Returns the failure to report instead of a withheld confirmation, if its hold has ended in the meantime.
    pub(in crate::lock) fn failure_of(&mut self, pending: Pending) -> Option<Pending> {
        let (request, token) = pending.hold?;
        let slot = self.leases.holds().slot_of_request(request);
        if slot.is_some_and(|slot| self.current(self.leases.now(), slot, token).is_some()) {
            return None;
        }
        Some(pending.failed(match pending.completion.status {
            Status::Renewed => Status::NotHeld,
            _ => self.fail_copy(request, Status::Finished, pending.is_shared),
        }))
    }

    /// Returns the failure to report instead of a confirmation whose lease cannot be persisted.
    pub(super) fn fail_unrecorded(&mut self, now: Instant, pending: Pending) -> Pending {
        pending.failed(match (pending.completion.status, pending.hold) {
            (Status::Granted { grant, .. }, Some((request, _))) => {
                self.take_back(now, grant);
                self.fail_copy(request, Status::StorageFailed, pending.is_shared)
            }
            (Status::Renewed, _) => Status::StorageFailed,
            // The acquire found a hold, which stays.
            _ => Status::Unknown,
        })
    }

    /// Finishes `request` and returns `status`, unless another copy has a hold or is waiting.
    fn fail_copy(&mut self, request: RequestId, status: Status, is_shared: bool) -> Status {
        if self.live(self.leases.now(), request).is_some() {
            return Status::Superseded;
        }
        self.finish(request, status, is_shared)
    }

    /// Finishes `request` and returns `failure` (`XA-4`). A shared id is also [replicated](Self::replicate_finish).
    pub(super) fn finish(&mut self, request: RequestId, failure: Status, is_shared: bool) -> Status {
        self.finished.insert(request);
        self.replicate_finish(request, failure, is_shared)
    }

    /// Replicates a finished id if it is shared and the format allows it. Returns `failure`, or `Unknown` if there is no
    /// room, because a later leader could then grant another copy.
    pub(super) fn replicate_finish(
        &mut self,
        request: RequestId,
        failure: Status,
        is_shared: bool,
    ) -> Status {
        let is_required = is_shared && self.format >= Format::FinishedIds;
        if is_required && !self.leases.finish(request) { Status::Unknown } else { failure }
    }

    #[inline(always)]
    fn permits(&self, caller: Caller<'_>, live: Live) -> bool {
        let Some(scope) = caller.scope else { return true };
        let is_covered = |slot| scope(self.leases.slot(slot).key.as_key_ref());
        match live {
            Live::Hold { slot, token } => {
                self.leases.holds().slots_of(token, &slot).iter().copied().all(is_covered)
            }
            Live::Waiter(waiter) => self.waiting.slots_of(waiter).all(is_covered),
        }
    }

    #[inline(always)]
    fn note_released(&mut self, connection: ConnectionId, slot: u32, token: Token) {
        if self.notices.are_wanted() {
            let held = Duration::from_nanos(self.leases.held_for(self.leases.now(), slot));
            self.note_hold(connection, slot, token, Event::Released { token: token.value(), held });
        }
    }
}
