//! The holds of one node: what is replicated, and until when each hold lasts by this node's clock.

mod extended;
mod inheritance;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::mem::swap;

use super::Grant;
use super::command::{Command, Effect};
use super::encoding::Millis;
use super::expiry::{Deadlines, ListId, Timed};
use super::holds::{Done, Holder, Holds, Site, Slot};
use super::index::Found;
use super::journal::Journal;
use super::list::{Links, List};
use super::slab::NONE;
use super::tombstones::Retention;
use super::waiting::Queue;
use crate::id::{ConnectionId, Token};
use crate::key::{KeyRef, Keys};
use crate::limits::LeaseSecs;
use crate::time::Instant;

use extended::change_for;
pub use inheritance::Inheritance;

/// Holds and their deadlines. What it does to holds is a [`Command`], which the journal is told and which is carried out
/// at once.
#[derive(Debug)]
pub(super) struct Leases<J> {
    now: Instant,
    holds: Holds<Attached>,
    deadlines: Deadlines,
    /// Slots that are neither held nor waited for, until [`reclaim`](Self::reclaim).
    idle: List,
    idle_len: usize,
    /// The tokens of the holds with which this began, by their slots then: they rise.
    inherited: Vec<Token>,
    /// Of holds whose clients may [ask again](super::Locks::acquire_once): by which id they have asked, and over which connection.
    asked: Askers,
    /// Free slots that must not be granted yet (`XA-7`).
    reserved: BTreeSet<u32>,
    retention: Retention,
    journal: J,
}

type Askers = BTreeMap<Token, (u64, ConnectionId)>;

/// What this node knows of a key beside the replicated state. Packed, so that both fill a cache line.
#[derive(Clone, Copy, Debug)]
#[repr(Rust, packed(2))]
pub(super) struct Attached {
    pub(super) deadline: Instant,
    pub(super) queue: Queue,
    /// In the list of its lease, or among the idle slots.
    links: Links,
    list: ListId,
}

impl Default for Attached {
    fn default() -> Self {
        Self { deadline: Instant::ORIGIN, queue: Queue::EMPTY, links: Links::NONE, list: ListId::NONE }
    }
}

impl Timed for Slot<Attached> {
    fn deadline(&self) -> Instant {
        self.attached.deadline
    }

    fn links(&mut self) -> &mut Links {
        &mut self.attached.links
    }
}

impl<J: Journal> Leases<J> {
    pub(super) fn new(now: Instant, next: Token, hash_seed: [u64; 2], journal: J) -> Self {
        Self {
            now,
            holds: Holds::new(next, hash_seed),
            deadlines: Deadlines::new(hash_seed[0]),
            idle: List::EMPTY,
            idle_len: 0,
            inherited: Vec::new(),
            asked: Askers::new(),
            reserved: BTreeSet::new(),
            retention: Retention::default(),
            journal,
        }
    }

    /// Goes on with these holds, and leaves there what it had.
    pub(super) fn restart(&mut self, with: &mut Inheritance) {
        swap(&mut self.holds, &mut with.holds);
        swap(&mut self.deadlines, &mut with.deadlines);
        swap(&mut self.inherited, &mut with.tokens);
        (self.idle, self.idle_len) = (List::EMPTY, 0);
        swap(&mut self.asked, &mut with.asked);
        self.reserved.clear();
        self.retention = Retention::new(self.now, self.holds.finished_len());
    }

    /// The latest time seen: `now`, unless that goes back.
    #[inline]
    pub(super) fn advance_clock(&mut self, now: Instant) -> Instant {
        self.now = self.now.max(now);
        self.now
    }

    /// The latest time seen.
    pub(super) const fn now(&self) -> Instant {
        self.now
    }

    pub(super) const fn journal(&self) -> &J {
        &self.journal
    }

    pub(super) const fn journal_mut(&mut self) -> &mut J {
        &mut self.journal
    }

    /// The last token given, or the one before the first.
    pub(super) const fn last_given(&self) -> u64 {
        self.holds.last_given()
    }

    /// How many keys are held.
    pub(super) const fn len(&self) -> usize {
        self.holds.len()
    }

    pub(super) const fn deadlines(&self) -> &Deadlines {
        &self.deadlines
    }

    /// All holds that last in their written form, each with what its lease has left, in whole seconds and no less.
    pub(super) fn written(&self, now: Instant) -> Vec<u8> {
        let mut written = Vec::new();
        self.holds.write_with(|slot| slot.attached.deadline.saturating_since(now), &mut written);
        written
    }

    /// When the last hold ends.
    pub(super) fn latest_deadline(&self) -> Option<Instant> {
        self.deadlines.latest(self.holds.slots())
    }

    #[inline]
    pub(super) fn hash(&self, key: KeyRef<'_>) -> u32 {
        self.holds.hash(key)
    }

    #[inline(always)]
    pub(super) fn find(&self, hash: u32, key: KeyRef<'_>) -> Option<Found> {
        self.holds.find(hash, key)
    }

    #[inline]
    pub(super) fn slot(&self, slot: u32) -> &Slot<Attached> {
        &self.holds.slots()[slot]
    }

    /// The slots of one chunk, from this one on, and where to go on behind them.
    pub(super) fn chunk(&self, from: u32) -> (impl Iterator<Item = (u32, &Slot<Attached>)>, Option<u32>) {
        let slots = self.holds.slots();
        (slots.iter_chunk(from), slots.next_chunk(from))
    }

    /// So many chunks of slots there are.
    pub(super) const fn chunks(&self) -> usize {
        self.holds.slots().chunks()
    }

    /// Looks a key up.
    pub(super) fn site<'a>(&self, key: KeyRef<'a>) -> Site<'a> {
        self.holds.site(key)
    }

    /// What each token holds.
    pub(super) const fn holds(&self) -> &Holds<Attached> {
        &self.holds
    }

    /// All slots of a grant, in the order of their keys.
    pub(super) fn slots_of<'a>(&'a self, grant: &'a Grant) -> &'a [u32] {
        self.holds.slots_of(grant.token, &grant.place)
    }

    /// Whether a slot's key is held, waited for or reserved.
    #[inline]
    pub(super) fn is_used(&self, slot: u32) -> bool {
        self.slot(slot).token.is_some() || !self.queue(slot).is_empty() || self.is_reserved(slot)
    }

    /// Whether there is a slot here that nobody holds.
    pub(super) fn is_free(&self, slot: u32) -> bool {
        self.holds.slots().get(slot).is_some_and(|slot| slot.token.is_none())
    }

    /// The slot of a grant whose hold lasts.
    pub(super) fn held_by(&self, grant: Grant) -> Option<u32> {
        let is_held =
            |place| self.holds.slots().get(place).is_some_and(|slot| slot.token == Some(grant.token));
        if is_held(grant.place) {
            return Some(grant.place);
        }
        // It may be of an earlier time as the leader, and elsewhere since.
        let place = self.inherited.partition_point(|&token| token < grant.token);
        u32::try_from(place).ok().filter(|&place| is_held(place))
    }

    /// Whether the hold of a grant lasts at the latest time seen.
    pub(super) fn lasts(&self, grant: Grant) -> bool {
        self.held_by(grant).is_some_and(|slot| {
            let deadline = self.slot(slot).attached.deadline;
            deadline > self.now
        })
    }

    #[inline(always)]
    pub(super) fn queue(&self, slot: u32) -> Queue {
        self.slot(slot).attached.queue
    }

    #[inline]
    pub(super) fn queue_mut(&mut self, slot: u32) -> &mut Queue {
        &mut self.holds.slots_mut()[slot].attached.queue
    }

    /// Grants a key that has no slot. `None`: nothing has changed.
    #[inline]
    pub(super) fn grant_new(
        &mut self,
        now: Instant,
        hash: u32,
        key: KeyRef<'_>,
        lease: LeaseSecs,
    ) -> Option<Grant> {
        self.grant(now, Site::New { hash, key }, lease, None)
    }

    /// Grants the key of a slot whose hold has just ended. `None`: nothing has changed.
    pub(super) fn grant_ended(&mut self, now: Instant, slot: u32, lease: LeaseSecs) -> Option<Grant> {
        self.grant(now, Site::Slot(slot), lease, None)
    }

    /// Grants one key that is not idle. `holder` makes the hold extended.
    #[inline(always)]
    pub(super) fn grant(
        &mut self,
        now: Instant,
        site: Site<'_>,
        lease: LeaseSecs,
        holder: Option<Holder<'_>>,
    ) -> Option<Grant> {
        let list = self.deadlines.list_for(lease.duration()).expect("there are no more leases than lists");
        let done = self.commit(Command::Grant { keys: site, lease }, holder, |attached| {
            attached.deadline = now + lease.duration();
            attached.list = list;
        });
        let Done { effect: Effect::Granted(token), slot } = done else { return None };
        self.deadlines.set(self.holds.slots_mut(), slot, list);
        if let Some(holder) = holder {
            self.holds.extend(token, slot, holder, None, Millis::new(lease.duration()));
        }
        Some(Grant { token, place: slot })
    }

    /// The slot of a key that is to be held or waited for from now on, and was neither.
    pub(super) fn take_up(&mut self, site: Site<'_>) -> u32 {
        if let Site::Slot(slot) = site {
            self.take_idle(slot);
        }
        self.holds.slot_for(site)
    }

    /// Grants slots that are not idle to one token. `None`: nothing has changed.
    pub(super) fn grant_all(&mut self, now: Instant, slots: &[u32], lease: LeaseSecs) -> Option<Grant> {
        self.grant_all_to(now, slots, lease, None)
    }

    /// Like [`grant_all`](Self::grant_all). `holder` makes the hold extended.
    pub(super) fn grant_all_to(
        &mut self,
        now: Instant,
        slots: &[u32],
        lease: LeaseSecs,
        holder: Option<Holder<'_>>,
    ) -> Option<Grant> {
        let (deadline, list) = deadline_in(&mut self.deadlines, now, lease);
        let effect = self.commit_all(Command::Grant { keys: slots, lease }, holder, |attached| {
            (attached.deadline, attached.list) = (deadline, list);
        });
        let Effect::Granted(token) = effect else { return None };
        set_deadlines(&mut self.deadlines, &mut self.holds, slots, list);
        if let Some(holder) = holder {
            self.holds.extend(token, slots[0], holder, None, Millis::new(lease.duration()));
        }
        Some(Grant { token, place: slots[0] })
    }

    /// Ends the hold of all these slots, which one token has. Each is then as [after a single hold](Self::end_hold).
    pub(super) fn end_all(&mut self, command: Command<&[u32]>) {
        let slots = *command.keys();
        if self.commit_all(command, None, |_| ()) == Effect::Ended {
            self.forget_asker(&command);
            for &slot in slots {
                let Attached { list, links, .. } = self.slot(slot).attached;
                self.deadlines.cancel(self.holds.slots_mut(), list, links);
            }
        }
    }

    /// A hold of one key was granted to who may ask again by this id.
    pub(super) fn note_asker(&mut self, token: Token, id: u64, connection: ConnectionId) {
        self.asked.insert(token, (id, connection));
    }

    #[inline]
    fn forget_asker<K>(&mut self, command: &Command<K>) {
        if let Command::Release { token, .. } | Command::Expire { token, .. } = command
            && !self.asked.is_empty()
        {
            self.asked.remove(token);
        }
    }

    /// Over which connection a hold was granted to who has asked by this id.
    pub(super) fn asked_over(&self, token: Token, id: u64) -> Option<ConnectionId> {
        self.asked.get(&token).filter(|(by, _)| *by == id).map(|&(_, over)| over)
    }

    /// Grants the key of an idle slot. `None`: nothing has changed but that it is idle no more.
    pub(super) fn grant_idle(&mut self, now: Instant, slot: u32, lease: LeaseSecs) -> Option<Grant> {
        self.take_idle(slot);
        self.grant_ended(now, slot, lease)
    }

    /// For how long a key is held at `now`, which is not behind its deadline, in nanoseconds.
    #[inline(always)]
    pub(super) fn held_for(&self, now: Instant, slot: u32) -> u64 {
        let Slot { lease, attached, .. } = self.slot(slot);
        let total = match self.holds.extension(slot) {
            Some(extension) => extension.total.nanos(),
            None => lease.nanos(),
        };
        total.saturating_sub(attached.deadline.nanos_since(now))
    }

    /// Ends a hold. Its slot is then to be granted again, kept for its waiters, or made idle.
    #[inline(always)]
    pub(super) fn end_hold(&mut self, command: Command<Site<'_>>) {
        self.forget_asker(&command);
        let mut timer = None;
        self.commit(command, None, |attached| timer = Some((attached.list, attached.links)));
        if let Some((list, links)) = timer {
            self.deadlines.cancel(self.holds.slots_mut(), list, links);
        }
    }

    /// A slot's hold has ended and nobody waits for it: it is kept for a while.
    pub(super) fn make_idle(&mut self, slot: u32) {
        self.idle.push(self.holds.slots_mut(), slot, Slot::links);
        self.idle_len += 1;
    }

    /// Removes a slot that is in no list, where its key was just looked up.
    #[inline]
    pub(super) fn remove(&mut self, found: Found) {
        self.holds.remove(found);
    }

    /// The same where it was not.
    pub(super) fn remove_slot(&mut self, slot: u32) {
        self.holds.remove_slot(slot);
    }

    /// How many slots are idle.
    pub(super) const fn idle_len(&self) -> usize {
        self.idle_len
    }

    /// Removes up to so many of the idle slots, the oldest first.
    pub(super) fn reclaim(&mut self, at_most: usize) {
        for _ in 0..at_most {
            let Some(slot) = self.idle.first() else { return };
            self.take_idle(slot);
            self.holds.remove_slot(slot);
        }
    }

    /// Gives back what one shard of the index has too much of. Whether there was anything.
    pub(super) fn shrink(&mut self, shard: usize) -> bool {
        self.holds.shrink(shard)
    }

    /// Whether nothing is held or idle, and little memory kept.
    pub(super) fn is_small(&self) -> bool {
        self.holds.is_small()
    }

    /// The one way in which holds change.
    #[inline(always)]
    fn commit(
        &mut self,
        command: Command<Site<'_>>,
        holder: Option<Holder<'_>>,
        attached: impl FnOnce(&mut Attached),
    ) -> Done {
        let Self { holds, journal, .. } = self;
        journal.append(|entry| {
            let key = match *command.keys() {
                Site::Slot(slot) => holds.slots()[slot].key.as_key_ref(),
                Site::New { key, .. } => key,
            };
            let slot = command.keys().slot().unwrap_or(NONE);
            change_for(holds, command.with_keys(Keys::one(key)), slot, holder).write(entry);
        });
        holds.execute(command, attached)
    }

    /// The same for several keys.
    fn commit_all(
        &mut self,
        command: Command<&[u32]>,
        holder: Option<Holder<'_>>,
        attached: impl FnMut(&mut Attached),
    ) -> Effect {
        let Self { holds, journal, .. } = self;
        journal.append(|entry| {
            let keys = command.keys().iter().map(|&slot| holds.slots()[slot].key.as_key_ref());
            let keys = Keys::set(keys.collect()).expect("slots are in the order of their keys");
            change_for(holds, command.with_keys(keys), command.keys()[0], holder).write(entry);
        });
        holds.execute_all(command, attached)
    }

    fn take_idle(&mut self, slot: u32) {
        let Attached { links, .. } = self.slot(slot).attached;
        self.idle.remove(self.holds.slots_mut(), links, Slot::links);
        self.idle_len -= 1;
    }
}

/// The deadline of a lease that begins then, and the list for it.
fn deadline_in(deadlines: &mut Deadlines, now: Instant, lease: LeaseSecs) -> (Instant, ListId) {
    let list = deadlines.list_for(lease.duration()).expect("there are no more leases than lists");
    (now + lease.duration(), list)
}

fn set_deadlines(deadlines: &mut Deadlines, holds: &mut Holds<Attached>, slots: &[u32], list: ListId) {
    for &slot in slots {
        deadlines.set(holds.slots_mut(), slot, list);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lock::slab::Slab;
    use core::time::Duration;

    #[test]
    fn a_slot_has_64_bytes_in_its_slab() {
        assert_eq!(Slab::<Slot<Attached>>::ENTRY_LEN, 64);
    }

    #[test]
    fn an_inherited_hold_may_be_older_than_the_clock() {
        let at = |secs| Instant::from_origin(Duration::from_secs(secs));
        let keys = Keys::one(KeyRef::new(b"k").unwrap());
        let mut holds = Holds::new(Token::new(1).unwrap(), [1, 2]);
        holds.apply(&Command::Grant { keys, lease: LeaseSecs::new(10).unwrap() });
        for (age, expected) in [(1, 11), (7, 5), (60, 0)] {
            let inherited = Inheritance::new(at(2), &holds, |_| Duration::from_secs(age), [3, 4]);
            assert_eq!({ inherited.holds.slots()[0].attached.deadline }, at(expected));
        }
    }

    /// One key may also be given back as a set of one.
    #[test]
    fn nothing_is_kept_of_who_has_asked_when_the_hold_is_over() {
        let mut leases = Leases::new(Instant::ORIGIN, Token::new(1).unwrap(), [1, 2], ());
        let slot = leases.take_up(leases.site(KeyRef::new(b"k").unwrap()));
        for is_set in [false, true] {
            let Grant { token, .. } = leases.grant_all(Instant::ORIGIN, &[slot], LeaseSecs::MIN).unwrap();
            leases.note_asker(token, 7, ConnectionId::new(1));
            assert_eq!(leases.asked_over(token, 7), Some(ConnectionId::new(1)));
            match is_set {
                false => leases.end_hold(Command::Release { keys: Site::Slot(slot), token }),
                true => leases.end_all(Command::Release { keys: &[slot], token }),
            }
            assert!(leases.asked.is_empty());
        }
    }
}
