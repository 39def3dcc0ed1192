//! The period after a leader change or restart in which waiters can resume without losing their turn (`XA-7`).
//!
//! If an inherited extended hold ends in this period, its keys are reserved: requests queue for them, but none
//! is granted. A wait that would fail only for that reason lasts until the period ends.

use core::time::Duration;

use super::Table;
use crate::lock::holds::Site;
use crate::lock::{Acquire, Journal, Outcome};
use crate::time::Instant;

/// How long a new leader or a restarted server reserves the keys of inherited extended holds (`XA-7`).
pub const RESUME_PERIOD: Duration = Duration::from_secs(1);

impl<J: Journal> Table<J> {
    /// Returns whether `acquire`, which cannot be granted now, must time out instead of queueing.
    pub(super) fn cannot_wait(&self, acquire: Acquire, sites: &[Site<'_>]) -> bool {
        acquire.wait == Some(Duration::ZERO)
            && !self.awaits_reservation(sites.iter().filter_map(|site| site.slot()))
    }

    /// Takes one step of the work that is due in or at the end of the period. Returns `false` if an ordinary
    /// deadline comes first, or nothing is due.
    #[cold]
    pub(super) fn process_reservation(&mut self, now: Instant, until: Instant) -> bool {
        let (expiries, timeouts) = (self.leases.deadlines(), self.waiting.timeouts());
        let earliest = [expiries.earliest(), timeouts.earliest()].into_iter().flatten().min();
        if now < until || earliest.is_some_and(|deadline| deadline < until) {
            let due = timeouts.first_due(now).filter(|_| !expiries.is_first(timeouts));
            let blocked = due.filter(|&waiter| self.awaits_reservation(self.waiting.slots_of(waiter)));
            let Some(waiter) = blocked else { return false };
            self.waiting.postpone(now, waiter);
        } else if let Some(slot) = self.leases.pop_reserved() {
            self.pass_on(now, slot);
        } else if let Some(waiter) = self.waiting.first_postponed() {
            self.answer(waiter, Outcome::TimedOut);
        } else {
            self.reserved_until = None;
        }
        true
    }

    /// Returns whether all `slots` are free and at least one is reserved.
    fn awaits_reservation(&self, mut slots: impl Iterator<Item = u32>) -> bool {
        let mut is_reserved = false;
        let are_free = slots.all(|slot| {
            is_reserved |= self.leases.is_reserved(slot);
            self.leases.is_free(slot)
        });
        are_free && is_reserved
    }
}
