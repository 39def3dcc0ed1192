//! Acquires whose clients may ask again, as they have lost the answer: whoever does has what the earlier request had.

use super::Table;
use crate::id::Token;
use crate::key::KeyRef;
use crate::lock::command::Command;
use crate::lock::holds::Site;
use crate::lock::waiting::{Kind, Left};
use crate::lock::{Acquire, Answer, Asked, Journal, Locks as _, Outcome};
use crate::time::Instant;

impl<J: Journal> Table<J> {
    pub(super) fn judge_once(&mut self, now: Instant, acquire: Acquire, key: KeyRef<'_>) -> Option<Outcome> {
        let now = self.begin(now);
        if !self.admit(acquire.lease) {
            return Some(self.refuse_base(acquire.lease));
        }
        self.askers.insert(acquire.connection);
        let site = self.leases.site(key);
        if let Site::Slot(slot) = site {
            if let Some(token) = self.token_of(now, slot)
                && let Some(over) = self.leases.asked_over(token, acquire.id)
            {
                // Whoever has it over another connection may be at work.
                return match over != acquire.connection && self.askers.contains(&over) {
                    true => Some(Outcome::Busy),
                    false => self.grant_again(now, acquire, key, slot, token),
                };
            }
            if let Some(waiter) = self.waiting.find_once(slot, acquire.id) {
                return self.take_over(now, acquire, key, waiter);
            }
            if self.leases.is_used(slot) {
                return self.queue_for_all(now, acquire, &[site], Kind::Once);
            }
        }
        if !self.has_room_for_keys(now, 1) || self.tokens_left() == 0 {
            return Some(self.refuse_base(acquire.lease));
        }
        let slot = self.use_slot(site);
        self.grant_once(now, acquire, key, slot)
    }

    /// The hold was granted to the same request, whose client can't know of it: it begins anew.
    fn grant_again(
        &mut self,
        now: Instant,
        acquire: Acquire,
        key: KeyRef<'_>,
        slot: u32,
        token: Token,
    ) -> Option<Outcome> {
        if self.tokens_left() == 0 {
            return Some(self.refuse_base(acquire.lease));
        }
        self.statistics.holds.record(self.leases.held_for(now, slot));
        self.leases.end_hold(Command::Release { keys: Site::Slot(slot), token });
        self.grant_once(now, acquire, key, slot)
    }

    fn grant_once(&mut self, now: Instant, acquire: Acquire, key: KeyRef<'_>, slot: u32) -> Option<Outcome> {
        let grant = self.leases.grant_all(now, &[slot], acquire.lease).expect("there is a token");
        self.leases.note_asker(grant.token, acquire.id, acquire.connection);
        self.granted_at_once(now, acquire, key, false, grant)
    }

    /// The same request waits: this one takes its place.
    fn take_over(&mut self, now: Instant, acquire: Acquire, key: KeyRef<'_>, waiter: u32) -> Option<Outcome> {
        if self.cannot_wait(acquire, &[Site::Slot(self.first_of(waiter).0)]) {
            self.answer(waiter, Outcome::TakenOver);
            return Some(Outcome::TimedOut);
        }
        let Some(next) = self.waiting.arrive_seated(now, acquire) else { return Some(Outcome::Busy) };
        if self.notices.are_wanted() {
            self.note_waiter(waiter, Outcome::TakenOver);
        }
        let Left { connection, id } = self.waiting.take_over(waiter, next);
        let (key, outcome) = (key.to_key(), Outcome::TakenOver);
        self.answers.push_back(Answer { connection, asked: Asked::Waiter, id, key, is_set: false, outcome });
        None
    }
}
