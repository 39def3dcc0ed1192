//! Deadlines that have come.

use super::{BUDGET, Table};
use crate::id::Token;
use crate::lock::command::Command;
use crate::lock::holds::Site;
use crate::lock::{Journal, Outcome, Status};
use crate::time::Instant;

impl<J: Journal> Table<J> {
    /// The token that holds a slot, after its due deadlines were done, as far as anything that comes next depends on them:
    /// the end of its hold, and the timeouts of those who would else be granted.
    #[inline(always)]
    pub(super) fn token_of(&mut self, now: Instant, slot: u32) -> Option<Token> {
        let held = self.leases.slot(slot);
        let deadline = held.attached.deadline;
        if deadline > now || held.token.is_none() {
            return held.token;
        }
        self.expire_late(now, slot, deadline)
    }

    #[cold]
    fn expire_late(&mut self, now: Instant, slot: u32, deadline: Instant) -> Option<Token> {
        self.time_out_first(slot, |waiter| waiter < deadline);
        self.expire(now, slot);
        self.leases.slot(slot).token
    }

    /// Times out those at the head of a queue whose deadlines have come.
    #[inline(always)]
    pub(super) fn time_out_first(&mut self, slot: u32, has_come: impl Fn(Instant) -> bool) {
        while let Some(place) = self.leases.queue(slot).first() {
            if !self.waiting.deadline_of(place).is_some_and(&has_come) {
                return;
            }
            self.answer(self.waiting.who(place), Outcome::TimedOut);
        }
    }

    /// Returns `false` if [`process_due`](Self::process_due) certainly has nothing to do.
    #[inline(always)]
    fn may_be_due(&self, now: Instant) -> bool {
        // Timeouts and draining need waiters.
        self.waiters.used() > 0
            || !self.unblocked.is_empty()
            || self.reserved_until.is_some()
            || self.leases.deadlines().earliest().is_some_and(|deadline| deadline <= now)
    }

    /// Does the due deadlines in the order of `OP-6`, then answers those for whom no token is left: `BUDGET`
    /// in all. Whether that was all.
    #[inline(always)]
    pub(super) fn process_due(&mut self, now: Instant) -> bool {
        !self.may_be_due(now) || (0..BUDGET).any(|_| !self.process_first(now) && !self.drain_one())
    }

    /// The same before a request, but for the tokens.
    #[inline(never)]
    pub(super) fn catch_up(&mut self, now: Instant) {
        (0..BUDGET).any(|_| !self.process_first(now));
    }

    /// Does the first due deadline. Whether there was one. Before it comes who can have a key that somebody has left to it.
    pub(super) fn process_first(&mut self, now: Instant) -> bool {
        if !self.unblocked.is_empty() {
            self.serve_unblocked(now);
            return true;
        }
        if let Some(until) = self.reserved_until
            && self.process_reservation(now, until)
        {
            return true;
        }
        let (expiries, timeouts) = (self.leases.deadlines(), self.waiting.timeouts());
        if expiries.is_first(timeouts) {
            let Some(slot) = expiries.first_due(now) else { return false };
            self.expire(now, slot);
        } else {
            let Some(waiter) = timeouts.first_due(now) else { return false };
            self.answer(waiter, Outcome::TimedOut);
        }
        true
    }

    /// Answers one waiter with `B` if the tokens are used up. Whether there was one.
    fn drain_one(&mut self) -> bool {
        let waiter = self.waiting.first().filter(|_| self.is_draining);
        if let Some(waiter) = waiter {
            let status = self.refusal(self.waiting.lease_of(waiter), Status::Busy);
            match self.waiting.request_of(waiter) {
                Some(&(request, _)) => self.fail_waiter(waiter, request, status),
                None => self.answer(waiter, Outcome::Busy),
            }
        }
        waiter.is_some()
    }

    /// A lease has run out.
    fn expire(&mut self, now: Instant, slot: u32) {
        let Some(token) = self.leases.slot(slot).token else { return };
        if self.leases.holds().is_set(token) || self.leases.holds().extension(slot).is_some() {
            return self.expire_set(now, slot, token);
        }
        if self.notices.are_wanted() {
            self.note_expiry(slot);
        }
        self.statistics.expired += 1;
        // Whenever that is noticed, it was held to its deadline and no longer (`OP-6`).
        self.statistics.holds.record(self.leases.slot(slot).lease.nanos());
        self.leases.end_hold(Command::Expire { keys: Site::Slot(slot), token });
        match self.leases.queue(slot).first() {
            Some(place) => self.promote(now, slot, place),
            None => {
                self.leases.make_idle(slot);
                self.keys.lower(1);
            }
        }
    }
}
