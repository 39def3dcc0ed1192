//! Expiries and timeouts, in the order of `OP-6`.

use super::release::End;
use super::{BUDGET, Table};
use crate::lock::record::{HoldId, KeyId, Record};
use crate::lock::results::pop;
use crate::lock::{Journal, Status};
use crate::time::Instant;

impl<J: Journal> Table<J> {
    /// Advances the clock before a request. While a linked waiter or a reservation exists, the result can
    /// depend on the deadlines of other keys, so those are processed too.
    #[inline]
    pub(super) fn begin(&mut self, now: Instant) -> Instant {
        let now = self.leases.advance_clock(now);
        if self.waiting.has_linked() || self.reserved_until.is_some() {
            self.catch_up(now);
        }
        now
    }

    /// Ends the holds on `key` that are overdue, so that a late timer cannot change a result.
    #[inline]
    pub(super) fn expire_if_due(&mut self, now: Instant, key: KeyId) {
        if self.leases.holds.is_shared(key) {
            // Any member may be overdue, or the next waiter may fit.
            self.catch_up(now);
        } else if let Some(hold) = self.leases.holds.holder(key)
            && self.leases.deadline(hold) <= now
        {
            self.expire_late(now, key, hold.id);
        }
    }

    /// Returns the hold that `token` has on `key` if its lease is running. Otherwise expires an overdue hold.
    #[cfg_attr(not(ticketing_small), inline(always))]
    pub(super) fn live_hold(&mut self, now: Instant, key: KeyId, token: u64) -> Option<Record> {
        let hold = self.leases.holds.holder_with(key, token);
        if hold.is_some_and(|hold| self.leases.deadline(hold) > now) {
            return hold;
        }
        self.expire_if_due(now, key);
        None
    }

    /// Returns whether the lease of `hold` is still running, and ends the hold if not.
    pub(super) fn is_live(&mut self, now: Instant, hold: Record) -> bool {
        let is_live = self.leases.deadline(hold) > now;
        if !is_live {
            self.expire(now, hold.id);
        }
        is_live
    }

    #[cold]
    fn expire_late(&mut self, now: Instant, key: KeyId, hold: HoldId) {
        let ended = self.leases.deadline(self.leases.holds.record(hold));
        self.time_out_first(key, |deadline| deadline < ended);
        self.expire(now, hold);
    }

    #[inline(never)]
    fn expire(&mut self, now: Instant, hold: HoldId) {
        self.end_hold(now, self.leases.holds.record(hold), End::Expired, None);
    }

    /// Times out the waiters at the head of a queue while their deadlines are due.
    #[inline]
    pub(super) fn time_out_first(&mut self, key: KeyId, is_due: impl Fn(Instant) -> bool) {
        while let Some(entry) = self.leases.queue(key).first() {
            if !self.waiting.deadline_at(entry).is_some_and(&is_due) {
                return;
            }
            self.fail_waiter(self.waiting.waiter_at(entry), Status::TimedOut);
        }
    }

    /// Returns `false` if [`process_due`](Self::process_due) certainly has nothing to do.
    #[inline]
    fn may_be_due(&self, now: Instant) -> bool {
        // Timeouts and draining need waiters.
        self.waiters.used() > 0
            || !self.watchers.is_empty()
            || !self.unblocked.is_empty()
            || self.reserved_until.is_some()
            || self.leases.deadlines().earliest().is_some_and(|deadline| deadline <= now)
    }

    /// Processes due deadlines, then rejects waiters if the tokens are exhausted, then answers watchers.
    /// Takes at most `BUDGET` steps, and returns whether no work remains.
    #[cfg_attr(not(ticketing_small), inline(always))]
    pub(super) fn process_due(&mut self, now: Instant) -> bool {
        !self.may_be_due(now)
            || (0..BUDGET).any(|_| !self.process_first(now) && !self.drain_one() && !self.answer_watcher(now))
    }

    /// Processes at most `BUDGET` due deadlines.
    #[inline(never)]
    pub(super) fn catch_up(&mut self, now: Instant) {
        (0..BUDGET).any(|_| !self.process_first(now));
    }

    /// Promotes the waiters of one unblocked key, or else processes the first due deadline. Returns `false`
    /// if there is neither.
    pub(super) fn process_first(&mut self, now: Instant) -> bool {
        if let Some(key) = pop(&mut self.unblocked) {
            // The entry may have been removed, or reused for another key.
            if self.leases.holds.entries.get(key.0).is_some() {
                self.promote(now, key);
            }
            return true;
        }
        if let Some(until) = self.reserved_until
            && self.process_reservation(now, until)
        {
            return true;
        }
        let expiries = self.leases.deadlines();
        let timeouts = self.waiting.timeouts();
        if expiries.is_first(timeouts) {
            let Some(hold) = expiries.first_due(now) else { return false };
            self.expire(now, HoldId(hold));
        } else {
            let Some(waiter) = timeouts.first_due(now) else { return false };
            self.fail_waiter(waiter, Status::TimedOut);
        }
        true
    }

    /// Rejects one waiter if the tokens are exhausted. Returns whether it did.
    fn drain_one(&mut self) -> bool {
        let Some(waiter) = self.waiting.first().filter(|_| self.is_draining) else { return false };
        let refusal = self.refusal(self.waiting.lease_of(waiter));
        self.fail_waiter(waiter, refusal);
        true
    }
}
