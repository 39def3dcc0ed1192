//! Keys that one token holds together, and who waits for them.
//!
//! Who waits for several keys enters all their queues in one step, and has the keys once it is first in each and all are
//! free. So the order of arrival is the same in all queues, and nobody waits for somebody who came later: there is no deadlock
//! and no starvation, and nothing is held in part. A key that is free meanwhile is kept: newcomers queue behind.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use super::{BUDGET, Table};
use crate::id::Token;
use crate::key::KeyRef;
use crate::lock::command::Command;
use crate::lock::holds::Site;
use crate::lock::waiting::{Kind, Left, Seats};
use crate::lock::{Acquire, Journal, Keys, Locks as _, Outcome, Release};
use crate::time::Instant;

impl<J: Journal> Table<J> {
    pub(super) fn judge_set(&mut self, now: Instant, acquire: Acquire, keys: &Keys<'_>) -> Option<Outcome> {
        let now = self.begin(now);
        if !self.admit(acquire.lease) {
            return Some(self.refuse_base(acquire.lease));
        }
        let sites = self.look_up(now, keys.as_slice());
        if sites.iter().any(|&site| self.is_used(site)) {
            return self.queue_for_all(now, acquire, &sites, Kind::Set);
        }
        if !self.has_room_for_keys(now, sites.len() as u64) || self.tokens_left() == 0 {
            return Some(self.refuse_base(acquire.lease));
        }
        let slots: Vec<u32> = sites.iter().map(|&site| self.use_slot(site)).collect();
        let grant = self.leases.grant_all(now, &slots, acquire.lease).expect("there is a token");
        self.granted_at_once(now, acquire, keys.as_slice()[0], true, grant)
    }

    /// An acquire of keys of which some are held or kept for others: it waits until it can have them together.
    #[inline(never)]
    pub(super) fn queue_for_all(
        &mut self,
        now: Instant,
        acquire: Acquire,
        sites: &[Site<'_>],
        kind: Kind,
    ) -> Option<Outcome> {
        if self.cannot_wait(acquire, sites) {
            return Some(Outcome::TimedOut);
        }
        if !self.admits_waiter(now, sites) {
            return Some(self.refuse_base(acquire.lease));
        }
        let Some(waiter) = self.seat(now, acquire, sites, kind) else { return Some(Outcome::Busy) };
        self.waiters.raise();
        // All may have become free while room was made.
        self.promote_seated(now, waiter);
        None
    }

    /// Appends a waiter to the queues of all `sites`. Returns `None` if too many distinct waits are in use.
    pub(super) fn seat(
        &mut self,
        now: Instant,
        acquire: Acquire,
        sites: &[Site<'_>],
        kind: Kind,
    ) -> Option<u32> {
        let waiter = self.waiting.arrive_seated(now, acquire)?;
        let take_seat = |&site: &Site<'_>| {
            let slot = self.use_slot(site);
            self.waiting.take_seat(self.leases.queue_mut(slot), slot, waiter)
        };
        let places = sites.iter().map(take_seat).collect();
        self.waiting.sit(waiter, Seats { kind, places });
        Some(waiter)
    }

    pub(super) fn admits_waiter(&mut self, now: Instant, sites: &[Site<'_>]) -> bool {
        // What makes room may take the last token.
        !self.is_draining && self.has_room_for_all(now, sites) && self.tokens_left() > 0
    }

    /// Judges the gate for waiters, the bound on each queue, and the gate for keys as to those that would be kept (`AD-1`,
    /// `AD-3`). What is overdue never counts.
    fn has_room_for_all(&mut self, now: Instant, sites: &[Site<'_>]) -> bool {
        loop {
            let is_full = sites.iter().any(|&site| match site {
                Site::Slot(slot) => self.leases.queue(slot).len() >= self.waiters_per_key,
                Site::New { .. } => false,
            });
            let kept = sites.iter().filter(|&&site| !self.is_used(site)).count() as u64;
            let is_tight = kept > 0 && self.keys.is_tight_for(kept);
            if !(is_full || is_tight || self.waiters.is_tight_for(1)) || !self.process_first(now) {
                let has_keys = kept == 0 || self.keys.has_room_for(kept);
                return !is_full && has_keys && !self.waiters.is_closed();
            }
        }
    }

    /// Grants a waiter all that it waits for, if it is its turn: all is free, and it is first everywhere.
    pub(super) fn promote_seated(&mut self, now: Instant, waiter: u32) {
        let Seats { kind, places } = self.waiting.seats_of(waiter);
        let is_its_turn = places.iter().all(|&place| {
            let slot = self.waiting.slot_of_seat(place);
            self.leases.slot(slot).token.is_none()
                && self.leases.queue(slot).first() == Some(place)
                && !self.leases.is_reserved(slot)
        });
        if !is_its_turn || self.tokens_left() == 0 {
            return;
        }
        let asker =
            (*kind == Kind::Once).then(|| (self.waiting.id_of(waiter), self.waiting.connection_of(waiter)));
        let slots: Vec<u32> = self.waiting.slots_of(waiter).collect();
        if self.waiting.request_of(waiter).is_some() {
            return self.promote_resumable(now, waiter, &slots);
        }
        let lease = self.waiting.lease_of(waiter);
        let grant = self.leases.grant_all(now, &slots, lease).expect("there is a token");
        if let Some((id, connection)) = asker {
            self.leases.note_asker(grant.token, id, connection);
        }
        self.promoted(now, waiter, lease, grant);
    }

    /// The slot of a waiter's first key, and whether it asks for a set.
    pub(super) fn first_of(&self, waiter: u32) -> (u32, bool) {
        let Seats { kind, places } = self.waiting.seats_of(waiter);
        (self.waiting.slot_of_seat(places[0]), *kind == Kind::Set)
    }

    /// A waiter leaves all its queues. Who is behind it may be able to have a key that is free, which
    /// [is seen to](Self::serve_unblocked) later: a connection that ends takes others along.
    pub(super) fn leave_seats(&mut self, waiter: u32) -> Left {
        let (left, seats) = self.waiting.rise(waiter);
        for place in seats.places {
            let slot = self.waiting.slot_of_seat(place);
            self.waiting.leave_seat(self.leases.queue_mut(slot), place);
            self.free_if_unused(slot);
            if self.leases.slot(slot).token.is_none() && !self.leases.queue(slot).is_empty() {
                self.unblocked.push_back(slot);
            }
        }
        left
    }

    /// Grants one key that somebody has left, if it is somebody's turn.
    pub(super) fn serve_unblocked(&mut self, now: Instant) {
        let slot = self.unblocked.pop_front();
        if self.unblocked.is_empty() && self.unblocked.capacity() > BUDGET {
            self.unblocked = VecDeque::new();
        }
        // The slot may be gone since, or another key's.
        let slot = slot.filter(|&slot| self.leases.is_free(slot) && !self.leases.is_reserved(slot));
        if let Some(slot) = slot
            && let Some(place) = self.leases.queue(slot).first()
        {
            self.promote(now, slot, place);
        }
    }

    /// Ends a hold if the token holds exactly these keys.
    pub(super) fn end_exactly(&mut self, now: Instant, release: Release, keys: &Keys<'_>) -> Outcome {
        let now = self.begin(now);
        let sites = self.look_up(now, keys.as_slice());
        let slots: Vec<u32> = sites.iter().filter_map(|site| site.slot()).collect();
        let is_current =
            |slot: &&u32| self.leases.slot(**slot).token.is_some_and(|token| token.value() == release.token);
        let held = slots.iter().find(is_current).copied();
        let token = held.and_then(|slot| self.leases.slot(slot).token);
        let is_exact = slots.len() == sites.len()
            && token.is_some_and(|token| self.leases.holds().holds_exactly(token, &slots));
        if self.notices.are_wanted() {
            for &key in keys.as_slice() {
                self.note_release(release, key, held.filter(|_| is_exact));
            }
        }
        match (held, token) {
            (Some(slot), Some(token)) if is_exact => {
                self.end_set(now, slot, token);
                Outcome::Released
            }
            (Some(_), _) => Outcome::OtherKeys,
            _ => Outcome::NotHeld,
        }
    }

    /// Ends all that a token holds, of which this is one slot, before its time.
    pub(super) fn end_set(&mut self, now: Instant, slot: u32, token: Token) {
        let slots = self.leases.holds().slots_of(token, &slot).to_vec();
        slots.iter().for_each(|&slot| self.time_out_first(slot, |deadline| deadline <= now));
        self.statistics.holds.record(self.leases.held_for(now, slot));
        self.hand_on(now, Command::Release { keys: &slots, token });
    }

    /// Expires the set or extended hold that has `slot`.
    #[inline(never)]
    pub(super) fn expire_set(&mut self, now: Instant, slot: u32, token: Token) {
        let slots = self.leases.holds().slots_of(token, &slot).to_vec();
        let deadline = self.leases.slot(slot).attached.deadline;
        for &slot in &slots {
            self.time_out_first(slot, |waiter| waiter < deadline);
            if self.notices.are_wanted() {
                self.note_expiry(slot);
            }
        }
        self.statistics.expired += 1;
        self.statistics.holds.record(self.leases.held_for(deadline, slot));
        self.hand_on(now, Command::Expire { keys: &slots, token });
    }

    /// Ends the hold of several keys, and grants each to who is first in its queue.
    fn hand_on(&mut self, now: Instant, command: Command<&[u32]>) {
        self.retire(now, command.keys());
        self.leases.end_all(command);
        command.keys().iter().for_each(|&slot| self.pass_on(now, slot));
    }

    /// Offers a slot whose hold or reservation has ended to its first waiter, or makes it idle.
    #[inline(always)]
    pub(super) fn pass_on(&mut self, now: Instant, slot: u32) {
        match self.leases.queue(slot).first() {
            None => self.free_if_unused(slot),
            // A set may already have taken it together with an earlier slot.
            Some(_) if !self.leases.is_free(slot) || self.leases.is_reserved(slot) => {}
            Some(place) => self.promote(now, slot, place),
        }
    }

    /// Looks keys up, and brings them up to date.
    pub(super) fn look_up<'a>(&mut self, now: Instant, keys: &[KeyRef<'a>]) -> Vec<Site<'a>> {
        let sites: Vec<_> = keys.iter().map(|&key| self.leases.site(key)).collect();
        for &site in &sites {
            if let Site::Slot(slot) = site {
                self.token_of(now, slot);
            }
        }
        sites
    }

    /// Whether a key is held or waited for.
    #[inline(always)]
    pub(super) fn is_used(&self, site: Site<'_>) -> bool {
        matches!(site, Site::Slot(slot) if self.leases.is_used(slot))
    }

    /// The slot of a key that is held or waited for from now on, if it was not before.
    pub(super) fn use_slot(&mut self, site: Site<'_>) -> u32 {
        match site {
            Site::Slot(slot) if self.leases.is_used(slot) => slot,
            _ => {
                self.keys.raise();
                self.leases.take_up(site)
            }
        }
    }
}
