//! A table, as an operator sees it.

use alloc::vec::Vec;
use core::time::Duration;

use super::Table;
use crate::id::Token;
use crate::key::{Key, KeyRef};
use crate::label::Label;
use crate::lock::{Grant, HoldView, Journal, Oversight, WaiterView};
use crate::time::Instant;

impl<J: Journal> Table<J> {
    /// `None` if nobody holds it, or its lease is over and that is still to be noticed.
    fn view(&self, now: Instant, slot: u32) -> Option<HoldView> {
        let held = self.leases.slot(slot);
        let (token, deadline) = (held.token?, held.attached.deadline);
        let queue = self.leases.queue(slot);
        (deadline > now).then(|| HoldView {
            place: slot,
            key: held.key.clone(),
            token,
            others: self.others(slot, token),
            held_for: Duration::from_nanos(self.leases.held_for(now, slot)),
            lease_left: deadline.saturating_since(now),
            waiters: queue.len(),
            oldest_wait: queue.first().map(|first| self.waited(now, first)),
            connection: self.holders.as_ref().and_then(|holders| holders.get(slot)),
        })
    }

    /// What the token of a slot holds beside it.
    fn others(&self, slot: u32, token: Token) -> Vec<Key> {
        let slots = self.leases.holds().slots_of(token, &slot).iter();
        slots.filter(|&&other| other != slot).map(|&other| self.leases.slot(other).key.clone()).collect()
    }

    /// How long somebody has waited who stands at this place of a queue.
    fn waited(&self, now: Instant, place: u32) -> Duration {
        Duration::from_nanos(self.waiting.waited(now, self.waiting.who(place)))
    }

    fn view_waiter(&self, now: Instant, place: u32) -> WaiterView {
        let waiter = self.waiting.who(place);
        let deadline = match self.waiting.is_postponed(waiter) {
            true => self.reserved_until,
            false => self.waiting.deadline_of(waiter),
        };
        WaiterView {
            connection: self.waiting.connection_of(waiter),
            waited: self.waited(now, place),
            wait_left: deadline.map(|deadline| deadline.saturating_since(now)),
            lease: self.waiting.lease_of(waiter),
        }
    }

    fn latest(&self, now: Instant) -> Instant {
        now.max(self.leases.now())
    }
}

impl<J: Journal> Oversight for Table<J> {
    fn remember_holders(&mut self) {
        self.holders.get_or_insert_default();
    }

    fn list(&self, now: Instant, from: u32, prefix: &[u8], out: &mut Vec<HoldView>) -> Option<u32> {
        let now = self.latest(now);
        let (slots, next) = self.leases.chunk(from);
        let wanted = slots.filter(|(_, slot)| slot.key.as_bytes().starts_with(prefix));
        out.extend(wanted.filter_map(|(slot, _)| self.view(now, slot)));
        next
    }

    fn inspect(&self, now: Instant, key: KeyRef<'_>, at_most: usize) -> Option<(HoldView, Vec<WaiterView>)> {
        let now = self.latest(now);
        let slot = self.leases.find(self.leases.hash(key), key)?.slot;
        let hold = self.view(now, slot)?;
        let first = self.leases.queue(slot).first();
        let waiters = core::iter::successors(first, |&waiter| self.waiting.behind(waiter));
        Some((hold, waiters.take(at_most).map(|waiter| self.view_waiter(now, waiter)).collect()))
    }

    fn hold_label(&self, hold: &HoldView) -> Option<Label> {
        let slot = self.leases.held_by(Grant { token: hold.token, place: hold.place })?;
        self.leases.holds().holder(slot)?.label.cloned()
    }

    fn waiter_labels(&self, key: KeyRef<'_>, at_most: usize) -> Vec<Option<Label>> {
        let first = self.leases.site(key).slot().and_then(|slot| self.leases.queue(slot).first());
        let places = core::iter::successors(first, |&place| self.waiting.behind(place)).take(at_most);
        places.map(|place| self.waiting.request_of(self.waiting.who(place))?.1.label.clone()).collect()
    }

    fn kept_for(&self, key: KeyRef<'_>) -> u32 {
        let found = self.leases.find(self.leases.hash(key), key).map(|found| found.slot);
        found.filter(|&slot| self.leases.is_free(slot)).map_or(0, |slot| self.leases.queue(slot).len())
    }

    fn break_hold(&mut self, now: Instant, key: KeyRef<'_>, token: Token) -> bool {
        let now = self.leases.advance_clock(now);
        let Some(found) = self.leases.find(self.leases.hash(key), key) else { return false };
        let is_broken = self.end_any(now, found.slot, token.value());
        self.statistics.broken += u64::from(is_broken);
        is_broken
    }

    fn last_token(&self) -> u64 {
        self.leases.last_given()
    }

    fn oldest_wait(&self, now: Instant) -> Option<Duration> {
        self.waiting.longest(self.latest(now)).map(Duration::from_nanos)
    }
}
