//! The period after a leader change or restart in which waiters can resume without losing their turn
//! (`XA-7`).
//!
//! If an inherited extended hold ends in this period, its keys are reserved: requests queue for them, but
//! none is granted. A wait that would fail only for that reason lasts until the period ends. A key with
//! shared holds is reserved from the start, because a reader could otherwise overtake a writer that has yet to
//! resume.

use core::time::Duration;

use super::Table;
use crate::lock::record::{KeyId, Record};
use crate::lock::{Acquire, Journal, Status};
use crate::sharing::Limit;
use crate::time::Instant;

/// How long a new leader or a restarted server reserves the keys of inherited extended holds (`XA-7`).
#[doc(hidden)]
pub const RESUME_PERIOD: Duration = Duration::from_secs(1);

impl<J: Journal> Table<J> {
    /// Returns whether `acquire`, which cannot be granted now, must time out instead of queueing.
    pub(super) fn cannot_wait(&self, acquire: Acquire, keys: impl Iterator<Item = KeyId>) -> bool {
        acquire.wait == Some(Duration::ZERO) && !self.awaits_reservation(keys)
    }

    /// Reserves the keys of an extended hold that is ending, if it was inherited and the period is running.
    pub(super) fn reserve_if_inherited(&mut self, now: Instant, hold: Record) {
        if self.reserved_until.is_some_and(|until| now < until) && self.leases.is_inherited(hold) {
            self.leases.reserve(hold);
        }
    }

    /// Takes one step of the work that is due in or at the end of the period. Returns `false` if an ordinary
    /// deadline comes first, or nothing is due.
    #[cold]
    pub(super) fn process_reservation(&mut self, now: Instant, until: Instant) -> bool {
        let expiries = self.leases.deadlines();
        let timeouts = self.waiting.timeouts();
        let earliest = [expiries.earliest(), timeouts.earliest()].into_iter().flatten().min();
        if now < until || earliest.is_some_and(|deadline| deadline < until) {
            let due = timeouts.first_due(now).filter(|_| !expiries.is_first(timeouts));
            let blocked = due.filter(|&waiter| self.awaits_reservation(self.waiting.keys_of(waiter)));
            let Some(waiter) = blocked else { return false };
            self.waiting.postpone(now, waiter);
        } else if let Some(key) = self.leases.pop_reserved() {
            self.promote_or_free(now, key);
        } else if let Some(waiter) = self.waiting.first_postponed() {
            self.fail_waiter(waiter, Status::TimedOut);
        } else {
            self.reserved_until = None;
        }
        true
    }

    /// Returns whether all `keys` may admit a hold and at least one is reserved.
    fn awaits_reservation(&self, mut keys: impl Iterator<Item = KeyId>) -> bool {
        let mut is_reserved = false;
        let are_free = keys.all(|key| {
            is_reserved |= self.leases.is_reserved(key);
            self.leases.holds.admits(key, Limit::SHARED)
        });
        are_free && is_reserved
    }
}
