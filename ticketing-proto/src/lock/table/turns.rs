//! Who waits, and whose turn it is.

use core::time::Duration;

use super::Table;
use crate::limits::LeaseSecs;
use crate::lock::waiting::Left;
use crate::lock::{Acquire, Answer, Asked, Grant, Journal, Locks as _, Outcome, Status};
use crate::time::Instant;

impl<J: Journal> Table<J> {
    /// An acquire of a held key (`OP-2`, `OP-3`).
    pub(super) fn queue(&mut self, now: Instant, slot: u32, acquire: Acquire) -> Option<Outcome> {
        if acquire.wait == Some(Duration::ZERO) {
            return Some(Outcome::TimedOut);
        }
        // What makes room may take the last token.
        if self.is_draining || !self.has_room_for_waiter(now, slot) || self.tokens_left() == 0 {
            return Some(self.refuse_base(acquire.lease));
        }
        if self.waiting.join(now, self.leases.queue_mut(slot), slot, acquire).is_none() {
            return Some(Outcome::Busy);
        }
        self.waiters.raise();
        None
    }

    /// Judges the gate for waiters and the bound on the key's queue (`AD-1`, `AD-3`), likewise.
    pub(super) fn has_room_for_waiter(&mut self, now: Instant, slot: u32) -> bool {
        let is_full = |table: &Self| table.leases.queue(slot).len() >= table.waiters_per_key;
        while (self.waiters.is_tight_for(1) || is_full(self)) && self.process_first(now) {}
        !self.waiters.is_closed() && !is_full(self)
    }

    /// Grants a key that is free to who is first in its queue, at this place. It passes no gate. Who waits for others as well
    /// only has it with them.
    pub(super) fn promote(&mut self, now: Instant, slot: u32, place: u32) {
        let Some(lease) = self.waiting.lease_at(place) else {
            return self.promote_seated(now, self.waiting.who(place));
        };
        if self.waiting.request_of(place).is_some() {
            return self.promote_resumable(now, place, &[slot]);
        }
        let has_token = self.tokens_left() > 0;
        // Without a token all who wait are being answered: the slot stays until they are.
        if let Some(grant) = has_token.then(|| self.leases.grant_ended(now, slot, lease)).flatten() {
            self.promoted(now, place, lease, grant);
        }
    }

    /// What follows from a grant to a waiter.
    #[inline(always)]
    pub(super) fn promoted(&mut self, now: Instant, waiter: u32, lease: LeaseSecs, grant: Grant) {
        self.statistics.waits.record(self.waiting.waited(now, waiter));
        if let Some(holders) = &mut self.holders {
            holders.set_all(self.leases.slots_of(&grant), Some(self.waiting.connection_of(waiter)));
        }
        self.answer_base(waiter, Outcome::Granted(grant));
        if lease.secs() > self.record.longest
            && let Some(answer) = self.answers.pop_back()
        {
            self.answers.extend(self.record.judge(lease, answer));
        }
        self.token_given();
    }

    /// Removes a waiter that was not granted, and reports `outcome` to its connection.
    pub(super) fn answer(&mut self, waiter: u32, outcome: Outcome) {
        match self.waiting.request_of(waiter) {
            Some(&(request, _)) if outcome == Outcome::TimedOut => {
                self.fail_waiter(waiter, request, Status::TimedOut);
            }
            Some(&(request, _)) => self.fail_waiter(waiter, request, Status::Busy),
            None => self.answer_base(waiter, outcome),
        }
    }

    #[inline(always)]
    fn answer_base(&mut self, waiter: u32, outcome: Outcome) {
        if self.notices.are_wanted() {
            self.note_waiter(waiter, outcome);
        }
        let own = self.waiting.slot_of(waiter);
        let (slot, is_set) = match own {
            Some(slot) => (slot, false),
            None => self.first_of(waiter),
        };
        let key = self.leases.slot(slot).key.clone();
        let Left { connection, id } = self.leave_from(own, waiter, matches!(outcome, Outcome::Granted(_)));
        self.answers.push_back(Answer { connection, asked: Asked::Waiter, id, key, is_set, outcome });
    }

    pub(super) fn leave(&mut self, waiter: u32) -> Left {
        self.leave_from(self.waiting.slot_of(waiter), waiter, false)
    }

    /// Removes a waiter from the queue of `slot`, or from its seats if that is `None`.
    #[inline(always)]
    fn leave_from(&mut self, slot: Option<u32>, waiter: u32, is_granted: bool) -> Left {
        let left = match slot {
            Some(slot) => {
                let left = self.waiting.leave(self.leases.queue_mut(slot), waiter);
                if !is_granted {
                    self.free_if_unused(slot);
                }
                left
            }
            None => self.leave_seats(waiter),
        };
        self.waiters.lower(1);
        self.is_draining &= self.waiters.used() > 0;
        left
    }

    /// Somebody has left a slot's queue.
    #[inline(always)]
    pub(super) fn free_if_unused(&mut self, slot: u32) {
        if !self.leases.is_used(slot) {
            self.leases.make_idle(slot);
            self.keys.lower(1);
        }
    }
}
