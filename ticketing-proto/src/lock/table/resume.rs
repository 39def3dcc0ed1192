//! Resumable acquires (`XA-2`).

use alloc::vec::Vec;
use core::time::Duration;

use super::Table;
use crate::id::{Position, RequestId, Token};
use crate::lock::holds::{Holder, Site};
use crate::lock::operation::Pending;
use crate::lock::waiting::{Kind, Left};
use crate::lock::{
    Acquire, Caller, Completion, Event, Journal, Keys, Locks as _, OperationKind, Resumable, Status,
};
use crate::time::Instant;

/// What a request id currently has.
#[derive(Clone, Copy, Debug)]
pub(super) enum Live {
    Hold { slot: u32, token: Token },
    Waiter(u32),
}

impl<J: Journal> Table<J> {
    #[inline(always)]
    pub(super) fn acquire_resumable(
        &mut self,
        now: Instant,
        caller: Caller<'_>,
        copy: &Resumable<'_>,
    ) -> Status {
        let Caller { connection, id, .. } = caller;
        let acquire = Acquire { connection, id, wait: Some(copy.wait), lease: copy.lease };
        let is_admitted = self.admit(copy.lease) && !copy.is_over_limit;
        // Look up the id before processing deadlines, which could evict it after its stamp was checked.
        let status = match self.live(now, copy.request) {
            Some(Live::Hold { slot, token }) => self.resume_hold(now, acquire, copy, slot, token),
            Some(Live::Waiter(waiter)) => self.resume_waiter(now, acquire, copy, waiter),
            None if self.finished.contains(copy.request)
                || self.leases.holds().tombstones.contains(copy.request) =>
            {
                Status::Finished
            }
            None if is_admitted => self.acquire_new(now, acquire, copy),
            None => Status::Busy,
        };
        let status = if status == Status::Busy { self.refusal(copy.lease, status) } else { status };
        if self.notices.are_wanted() {
            self.note_resumable(connection, copy, status);
        }
        let is_shared = copy.attempt == Resumable::SHARED_ATTEMPT;
        match status {
            Status::TimedOut | Status::Busy | Status::StorageFailed => {
                self.finish(copy.request, status, is_shared)
            }
            Status::Finished => self.replicate_finish(copy.request, status, is_shared),
            _ => status,
        }
    }

    /// Returns the hold or waiter of `request`, after processing the deadlines that affect it.
    #[inline(always)]
    pub(super) fn live(&mut self, now: Instant, request: RequestId) -> Option<Live> {
        self.leases.holds().slot_of_request(request).or_else(|| self.waiting.find_request(request))?;
        self.live_after_deadlines(now, request)
    }

    #[inline(never)]
    fn live_after_deadlines(&mut self, now: Instant, request: RequestId) -> Option<Live> {
        self.catch_up(now);
        let Some(slot) = self.leases.holds().slot_of_request(request) else {
            return self.waiting.find_request(request).map(Live::Waiter);
        };
        // Catching up is bounded, so the hold may still be overdue.
        let token = self.leases.slot(slot).token?;
        self.current(now, slot, token.value()).map(|token| Live::Hold { slot, token })
    }

    #[inline(always)]
    fn acquire_new(&mut self, now: Instant, acquire: Acquire, copy: &Resumable<'_>) -> Status {
        self.begin(now);
        match *copy.keys.as_slice() {
            [key] => {
                let hash = self.leases.hash(key);
                let Some(found) = self.leases.find(hash, key) else {
                    return self.grant_unused(now, acquire, copy, &[Site::New { hash, key }]);
                };
                self.token_of(now, found.slot);
                self.acquire_at(now, acquire, copy, &[Site::Slot(found.slot)])
            }
            ref keys => {
                let sites = self.look_up(now, keys);
                self.acquire_at(now, acquire, copy, &sites)
            }
        }
    }

    #[inline(never)]
    fn acquire_at(
        &mut self,
        now: Instant,
        acquire: Acquire,
        copy: &Resumable<'_>,
        sites: &[Site<'_>],
    ) -> Status {
        if sites.iter().any(|&site| self.is_used(site)) {
            return self.queue_resumable(now, acquire, copy, sites);
        }
        self.grant_unused(now, acquire, copy, sites)
    }

    #[inline(always)]
    fn grant_unused(
        &mut self,
        now: Instant,
        acquire: Acquire,
        copy: &Resumable<'_>,
        sites: &[Site<'_>],
    ) -> Status {
        if !self.has_room_for_keys(now, sites.len() as u64) || self.tokens_left() == 0 {
            return Status::Busy;
        }
        let holder =
            Some(Holder { request: copy.request, label: copy.label.as_ref(), is_resumed: copy.attempt > 0 });
        let grant = match *sites {
            [site @ Site::New { .. }] => {
                self.keys.raise();
                self.leases.grant(now, site, copy.lease, holder)
            }
            [site] => {
                let slot = self.use_slot(site);
                self.leases.grant_all_to(now, &[slot], copy.lease, holder)
            }
            _ => {
                let slots: Vec<u32> = sites.iter().map(|&site| self.use_slot(site)).collect();
                self.leases.grant_all_to(now, &slots, copy.lease, holder)
            }
        };
        let grant = grant.expect("there is a token");
        self.track_grant(now, acquire.connection, grant);
        Status::Granted { grant, queued: Duration::ZERO }
    }

    fn queue_resumable(
        &mut self,
        now: Instant,
        acquire: Acquire,
        copy: &Resumable<'_>,
        sites: &[Site<'_>],
    ) -> Status {
        if self.cannot_wait(acquire, sites) {
            return Status::TimedOut;
        }
        if !self.admits_waiter(now, sites) {
            return Status::Busy;
        }
        let Some((waiter, position)) = self.enqueue(now, acquire, copy, sites, copy.position) else {
            return Status::Busy;
        };
        self.waiters.raise();
        self.statistics.resumed_waiters += u64::from(copy.position == Some(position));
        // It may have moved to the front of keys that are kept for a later waiter.
        if self.waiting.slot_of(waiter).is_none() {
            self.promote_seated(now, waiter);
        }
        Status::Queued(position)
    }

    /// Adds a waiter to all its queues, at `position` if that precedes new arrivals.
    fn enqueue(
        &mut self,
        now: Instant,
        acquire: Acquire,
        copy: &Resumable<'_>,
        sites: &[Site<'_>],
        position: Option<Position>,
    ) -> Option<(u32, Position)> {
        self.waiting.start_numbering();
        let waiter = match *sites {
            [Site::Slot(slot)] if !self.leases.is_free(slot) => {
                self.waiting.join(now, self.leases.queue_mut(slot), slot, acquire)?
            }
            _ => self.seat(now, acquire, sites, Kind::Set)?,
        };
        let last = self.waiting.position_of(waiter);
        let position = position.map_or(last, |position| position.min(last));
        self.waiting.register(waiter, copy, position);
        if position < last {
            for slot in sites.iter().filter_map(|site| site.slot()) {
                self.waiting.rejoin(self.leases.queue_mut(slot));
            }
        }
        Some((waiter, position))
    }

    #[inline(never)]
    fn resume_hold(
        &mut self,
        now: Instant,
        acquire: Acquire,
        copy: &Resumable<'_>,
        slot: u32,
        token: Token,
    ) -> Status {
        if !self.has_keys(self.leases.holds().slots_of(token, &slot).iter().copied(), &copy.keys) {
            return Status::Mismatch;
        }
        if copy.attempt > 0 {
            self.leases.set_resumed(slot, true);
        }
        self.extend_lease(now, acquire.connection, (slot, token), copy.lease, Status::Found(token))
    }

    /// Replaces `waiter` with a new copy. This passes no admission limit, because usage does not grow.
    #[inline(never)]
    fn resume_waiter(&mut self, now: Instant, acquire: Acquire, copy: &Resumable<'_>, waiter: u32) -> Status {
        if !self.has_keys(self.waiting.slots_of(waiter), &copy.keys) {
            return Status::Mismatch;
        }
        if self.waiting.request_of(waiter).is_some_and(|(_, request)| request.attempt > copy.attempt) {
            return Status::Superseded;
        }
        let sites: Vec<_> = self.waiting.slots_of(waiter).map(Site::Slot).collect();
        if self.cannot_wait(acquire, &sites) {
            self.complete_waiter(waiter, Status::Superseded, false);
            return Status::TimedOut;
        }
        let queued = self.enqueue(now, acquire, copy, &sites, Some(self.waiting.position_of(waiter)));
        // The waiter count dips here, which must neither open the gate nor stop a drain.
        let unchanged = (self.waiters.clone(), self.is_draining);
        self.complete_waiter(waiter, Status::Superseded, false);
        let Some((_, position)) = queued else { return Status::Busy };
        (self.waiters, self.is_draining) = unchanged;
        self.statistics.resumed_waiters += 1;
        Status::Queued(position)
    }

    fn has_keys(&self, slots: impl Iterator<Item = u32>, keys: &Keys<'_>) -> bool {
        slots.map(|slot| self.leases.slot(slot).key.as_key_ref()).eq(keys.as_slice().iter().copied())
    }

    /// Grants the free `slots` to a resumable waiter, if a token is available.
    #[inline(never)]
    pub(super) fn promote_resumable(&mut self, now: Instant, waiter: u32, slots: &[u32]) {
        if self.tokens_left() == 0 {
            return;
        }
        let (request, state) = self.waiting.request_of(waiter).expect("the waiter is resumable");
        let is_shared = state.attempt == Resumable::SHARED_ATTEMPT;
        let (request, lease) = (*request, self.waiting.lease_of(waiter));
        let holder = Some(Holder { request, label: state.label.as_ref(), is_resumed: state.attempt > 0 });
        let grant = match *slots {
            [slot] => self.leases.grant(now, Site::Slot(slot), lease, holder),
            _ => self.leases.grant_all_to(now, slots, lease, holder),
        };
        let grant = grant.expect("there is a token");
        let waited = self.waiting.waited(now, waiter);
        self.statistics.waits.record(waited);
        let completion =
            self.remove_waiter(waiter, Status::Granted { grant, queued: Duration::from_nanos(waited) });
        self.track_grant(now, completion.connection, grant);
        let pending = Pending { completion, hold: Some((request, grant.token.value())), is_shared };
        match self.record.covers(lease) {
            true => self.completions.push_back(pending),
            false => self.record.withhold(lease, pending),
        }
    }

    /// Fails a resumable waiter with `status`, and finishes its request.
    #[inline(never)]
    pub(super) fn fail_waiter(&mut self, waiter: u32, request: RequestId, status: Status) {
        let is_shared = self
            .waiting
            .request_of(waiter)
            .is_some_and(|(_, state)| state.attempt == Resumable::SHARED_ATTEMPT);
        let status = self.finish(request, status, is_shared);
        self.complete_waiter(waiter, status, is_shared);
    }

    /// Removes a resumable waiter that was not granted, and reports `status` to its connection.
    pub(super) fn complete_waiter(&mut self, waiter: u32, status: Status, is_shared: bool) {
        let completion = self.remove_waiter(waiter, status);
        self.completions.push_back(Pending { completion, hold: None, is_shared });
    }

    #[inline(always)]
    fn remove_waiter(&mut self, waiter: u32, status: Status) -> Completion {
        if self.notices.are_wanted() {
            let lease = self.waiting.lease_of(waiter);
            self.note_departure(waiter, |waited| match status {
                Status::Granted { grant, .. } => Event::Granted { token: grant.token, lease, waited },
                Status::TimedOut => Event::TimedOut { waited },
                Status::Superseded => Event::TakenOver { waited },
                Status::Finished => Event::Cancelled { waited },
                _ => Event::Busy,
            });
        }
        let Left { connection, id } = self.leave(waiter);
        Completion { connection, id, kind: OperationKind::Waiter, status }
    }
}
