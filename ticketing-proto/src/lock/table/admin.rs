//! The table's side of the admin API.

use alloc::vec::Vec;
use core::time::Duration;

use super::Table;
use super::checkpoint::Storage;
use super::release::End;
use crate::checkpoint::Checkpoint;
use crate::id::Token;
use crate::key::{Key, KeyRef};
use crate::label::Label;
use crate::lock::record::{KeyId, Record};
use crate::lock::{
    CheckpointError, Checkpoints, Durability, Grant, HoldCheck, HoldView, Journal, Listing, LockAdmin,
    Receipt, ReservedView, WaiterView,
};
use crate::sharing::{Blocker, Holder, Limit};
use crate::time::Instant;

/// The most overdue holds of one key that a view skips. Further ones are shown until they are swept.
const MAX_SKIPPED: usize = 16;

impl<J: Journal> Table<J> {
    /// Returns the holds on `key` after `after` that are not overdue. The entry of a group's member has none.
    fn live_holds(&self, now: Instant, key: KeyId, after: u64) -> impl Iterator<Item = Record> {
        let holds = &self.leases.holds;
        let mut overdue = 0;
        holds.holders_after(key, Token::new(after)).filter(move |&hold| {
            let is_live = self.leases.deadline(hold) > now;
            overdue += usize::from(!is_live);
            (is_live || overdue > MAX_SKIPPED) && holds.keys(&hold).contains(&key)
        })
    }

    /// Returns the oldest hold on `key` that is not overdue.
    fn view(&self, now: Instant, key: KeyId) -> Option<HoldView> {
        Some(self.view_hold(now, key, self.live_holds(now, key, 0).next()?))
    }

    fn view_hold(&self, now: Instant, key: KeyId, hold: Record) -> HoldView {
        let holds = &self.leases.holds;
        let others = holds.keys(&hold).iter().filter(|&&other| other != key);
        HoldView {
            place: key.0,
            key: holds.key(key).clone(),
            token: hold.token,
            others: others.map(|&other| holds.key(other).clone()).collect(),
            held_for: Duration::from_nanos(self.leases.held_for(now, hold)),
            lease_left: self.leases.deadline(hold).saturating_since(now),
            waiters: self.leases.queue(key).len(),
            oldest_wait: self.first_wait(now, key),
            connection: self.connections.as_ref().and_then(|connections| connections.get(hold.id.0)),
        }
    }

    fn view_waiter(&self, now: Instant, waiter: u32) -> WaiterView {
        let deadline = match self.waiting.is_postponed(waiter) {
            true => self.reserved_until,
            false => self.waiting.deadline_at(waiter),
        };
        WaiterView {
            connection: self.waiting.origin(waiter).0,
            waited: Duration::from_nanos(self.waiting.waited_in_all(now, waiter)),
            wait_left: deadline.map(|deadline| deadline.saturating_since(now)),
            lease: self.waiting.lease_of(waiter),
        }
    }

    fn first_wait(&self, now: Instant, key: KeyId) -> Option<Duration> {
        self.waiters_for(key).next().map(|first| self.view_waiter(now, first).waited)
    }

    fn waiters_for(&self, key: KeyId) -> impl Iterator<Item = u32> {
        self.waiting.in_queue(self.leases.queue(key).first())
    }

    fn clamped(&self, now: Instant) -> Instant {
        now.max(self.leases.now())
    }
}

impl<J: Journal> Table<J> {
    /// Like [`LockAdmin::break_hold`], for a leader, which calls [`count_break`](Self::count_break) at the commit.
    pub(in crate::lock) fn break_uncounted(&mut self, now: Instant, key: KeyRef<'_>, token: Token) -> bool {
        let now = self.leases.advance_clock(now);
        let hold =
            self.leases.holds.look_up(key).id().and_then(|key| self.live_hold(now, key, token.value()));
        let Some(hold) = hold else { return false };
        self.end_hold(now, hold, End::Broken, None);
        true
    }

    pub(in crate::lock) const fn count_break(&mut self) {
        self.statistics.broken += 1;
    }
}

impl<J: Journal> LockAdmin for Table<J> {
    fn remember_holders(&mut self) {
        self.connections.get_or_insert_default();
    }

    fn list(&self, now: Instant, from: u32, prefix: &[u8], out: &mut Vec<HoldView>) -> Option<u32> {
        let now = self.clamped(now);
        let entries = &self.leases.holds.entries;
        let wanted = entries.iter_chunk(from).filter(|(_, entry)| entry.key.as_bytes().starts_with(prefix));
        out.extend(wanted.filter_map(|(index, _)| self.view(now, KeyId(index))));
        entries.next_chunk(from)
    }

    fn inspect(&self, now: Instant, key: KeyRef<'_>, at_most: usize) -> Option<(HoldView, Vec<WaiterView>)> {
        let now = self.clamped(now);
        let key = self.leases.holds.look_up(key).id()?;
        let waiters = self.waiters_for(key).take(at_most).map(|waiter| self.view_waiter(now, waiter));
        Some((self.view(now, key)?, waiters.collect()))
    }

    fn holders(&self, now: Instant, key: KeyRef<'_>, after: u64, at_most: usize) -> Vec<(HoldView, Holder)> {
        let now = self.clamped(now);
        let Some(key) = self.leases.holds.look_up(key).id() else { return Vec::new() };
        let view = |hold| (self.view_hold(now, key, hold), self.describe(now).holder(hold));
        self.live_holds(now, key, after).take(at_most).map(view).collect()
    }

    fn queue(
        &self,
        now: Instant,
        key: KeyRef<'_>,
        at_most: usize,
    ) -> Option<(Blocker, Vec<(WaiterView, Limit)>)> {
        let now = self.clamped(now);
        let key = self.leases.holds.look_up(key).id().filter(|&key| self.leases.is_used(key))?;
        let limit = |waiter| self.waiting.copy_of(waiter).map_or(Limit::EXCLUSIVE, |copy| copy.limit);
        let waiters =
            self.waiters_for(key).take(at_most).map(|waiter| (self.view_waiter(now, waiter), limit(waiter)));
        Some((self.describe(now).blocker([key].into_iter(), None)?, waiters.collect()))
    }

    fn needs(&self, key: KeyRef<'_>) -> Vec<Key> {
        let key = self.leases.holds.look_up(key).id();
        key.map_or_default(|key| self.describe(self.leases.now()).needs(key))
    }

    fn list_reserved(&self, now: Instant, from: u32, prefix: &[u8], out: &mut Vec<ReservedView>) {
        let now = self.clamped(now);
        let holds = &self.leases.holds;
        let reserved = holds.entries.iter_chunk(from).filter(|&(index, entry)| {
            let is_awaited = !self.leases.queue(KeyId(index)).is_empty();
            is_awaited && !holds.is_held(KeyId(index)) && entry.key.as_bytes().starts_with(prefix)
        });
        out.extend(reserved.map(|(place, entry)| ReservedView {
            place,
            key: entry.key.clone(),
            waiters: self.leases.queue(KeyId(place)).len(),
            oldest_wait: self.first_wait(now, KeyId(place)),
        }));
    }

    fn holder_count(&self, key: KeyRef<'_>) -> u16 {
        let holds = &self.leases.holds;
        holds.look_up(key).id().map_or(0, |key| holds.holder_count(key))
    }

    fn check_holds(&self, check: HoldCheck<'_>) -> bool {
        check.passes(&self.leases.holds)
    }

    fn hold_label(&self, hold: &HoldView) -> Option<Label> {
        let hold = self.leases.find_grant(Grant { token: hold.token, place: hold.place })?;
        self.leases.holds.label(hold).cloned()
    }

    fn waiter_labels(&self, key: KeyRef<'_>, at_most: usize) -> Vec<Option<Label>> {
        let waiters = self.leases.holds.look_up(key).id().into_iter().flat_map(|key| self.waiters_for(key));
        waiters.take(at_most).map(|waiter| self.waiting.copy_of(waiter)?.label.clone()).collect()
    }

    fn kept_for(&self, key: KeyRef<'_>) -> u32 {
        let free = self.leases.holds.look_up(key).id().filter(|&key| !self.leases.holds.is_held(key));
        free.map_or(0, |key| self.leases.queue(key).len())
    }

    fn break_hold(&mut self, now: Instant, key: KeyRef<'_>, token: Token) -> bool {
        let is_broken = self.break_uncounted(now, key, token);
        self.statistics.broken += u64::from(is_broken);
        is_broken
    }

    fn confirm_holds(&mut self) -> Option<Receipt> {
        None
    }

    fn checkpoints(&self) -> Result<&Checkpoints, CheckpointError> {
        self.usable_checkpoints()
    }

    fn list_checkpoints(
        &mut self,
        prefix: &[u8],
        after: Option<KeyRef<'_>>,
        at_most: usize,
    ) -> Result<Listing, CheckpointError> {
        self.listing(prefix, after, at_most)
    }

    fn clear_checkpoint(
        &mut self,
        now: Instant,
        key: KeyRef<'_>,
    ) -> Result<(Option<Checkpoint>, Receipt), CheckpointError> {
        Ok((self.clear(now, key)?, self.receipt()))
    }

    fn max_checkpoints(&self) -> u32 {
        self.max_checkpoints
    }

    fn forget_checkpoint(
        &mut self,
        now: Instant,
        key: KeyRef<'_>,
    ) -> Result<(Option<Checkpoint>, Receipt), CheckpointError> {
        Ok((self.forget(now, key)?, self.receipt()))
    }

    fn import_checkpoints(
        &mut self,
        now: Instant,
        from: &Checkpoints,
    ) -> Result<(usize, Receipt), CheckpointError> {
        Ok((self.import(now, from)?, self.receipt()))
    }

    fn durability(&self, receipt: Receipt) -> Durability {
        if let Storage::Host(unsaved) = &self.storage {
            unsaved.durability(receipt)
        } else {
            Durability::Unknown
        }
    }

    fn last_token(&self) -> u64 {
        self.leases.holds.last_given()
    }

    fn oldest_wait(&self, now: Instant) -> Option<Duration> {
        self.waiting.longest(self.clamped(now)).map(Duration::from_nanos)
    }
}
