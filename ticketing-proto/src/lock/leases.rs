//! One node's holds: the replicated state, plus deadlines on the local clock.

mod inheritance;

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::mem::swap;
use core::time::Duration;

use super::encoding::rounded_up;
use super::expiry::{Deadlines, ListId, Timed};
use super::holds::{Holds, KeyEntry};
use super::journal::Journal;
use super::list::{Links, List, Queue};
use super::record::{Extension, HoldId, KeyId, Owner, Record, Terms};
use super::slab::Slab;
use super::stream::{Spill, Writer};
use super::tombstones::{MAX_REPLICATED_FINISHED, Retention};
use super::{Change, Checkpoints, Command, Grant};
use crate::id::{RequestId, Token};
use crate::key::Keys;
use crate::limits::LeaseSecs;
use crate::sharing::Limit;
use crate::time::Instant;

pub use inheritance::Inheritance;

/// Holds and their deadlines. Each change to the replicated state goes to the journal before it is applied.
#[derive(Debug)]
pub(super) struct Leases<J> {
    now: Instant,
    pub(super) holds: Holds<Local>,
    deadlines: Deadlines,
    /// The entries of unused keys. An expiry cannot remove an entry, because its caller may have looked it
    /// up.
    idle: List,
    idle_len: usize,
    /// The token of each entry when the leadership began, in ascending order. A restarted server has no earlier
    /// grants to find, and keeps only the last token.
    inherited: Vec<Token>,
    /// Keys that must not be granted yet (`XA-7`).
    reserved: BTreeSet<KeyId>,
    retention: Retention,
    /// The limit on finished ids that this node adds to. Those that it inherits are all kept.
    pub(super) max_finished: usize,
    pub(super) journal: J,
}

pub(super) type KeyEntries = Slab<KeyEntry<Local>>;

/// The unreplicated part of a [`KeyEntry`]. Packed, so that the entry fits in a cache line.
#[derive(Clone, Copy, Debug)]
#[repr(Rust, packed(2))]
pub(super) struct Local {
    pub(super) queue: Queue,
    /// The deadline of the hold that the entry stores.
    deadline: Instant,
    /// The links in that deadline's list, or in the idle list.
    links: Links,
    list: ListId,
}

impl Default for Local {
    fn default() -> Self {
        Self { queue: Queue::EMPTY, deadline: Instant::ORIGIN, links: Links::NONE, list: ListId::NONE }
    }
}

impl Timed for KeyEntry<Local> {
    fn deadline(&self) -> Instant {
        self.local.deadline
    }

    fn set_timer(&mut self, list: ListId, deadline: Instant) {
        self.local.list = list;
        self.local.deadline = deadline;
    }

    fn links(&mut self) -> &mut Links {
        &mut self.local.links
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
            reserved: BTreeSet::new(),
            retention: Retention::default(),
            max_finished: MAX_REPLICATED_FINISHED,
            journal,
        }
    }

    /// Swaps the current holds with those in `with`.
    pub(super) fn restart(&mut self, with: &mut Inheritance) {
        swap(&mut self.holds, &mut with.holds);
        swap(&mut self.deadlines, &mut with.deadlines);
        swap(&mut self.inherited, &mut with.tokens);
        self.idle = List::EMPTY;
        self.idle_len = 0;
        swap(&mut self.reserved, &mut with.shared);
        self.retention = Retention::new(self.now, self.holds.finished_len());
    }

    /// Returns `now`, clamped so that time never goes backwards.
    #[inline]
    pub(super) fn advance_clock(&mut self, now: Instant) -> Instant {
        self.now = self.now.max(now);
        self.now
    }

    /// Returns the latest time seen.
    pub(super) const fn now(&self) -> Instant {
        self.now
    }

    pub(super) const fn deadlines(&self) -> &Deadlines {
        &self.deadlines
    }

    /// Encodes the live holds, each with its remaining lease rounded up to whole seconds. Omits the
    /// checkpoints, which have their own store.
    pub(super) fn snapshot(&self, now: Instant, spill: Option<Spill<'_>>) -> Vec<u8> {
        let mut bytes = Vec::new();
        let left = |hold| self.deadline(hold).saturating_since(now);
        self.holds.write_with(&Checkpoints::default(), left, Writer::new(&mut bytes, spill));
        bytes
    }

    #[inline]
    pub(super) fn queue(&self, key: KeyId) -> Queue {
        self.holds.entries[key.0].local.queue
    }

    /// Returns whether `key` is held, waited for or reserved.
    #[inline]
    pub(super) fn is_used(&self, key: KeyId) -> bool {
        !self.fits(key, Limit::EXCLUSIVE) || !self.queue(key).is_empty()
    }

    /// Returns whether `key` can be granted to the head of its queue, if that has this limit (`SH-2`).
    #[inline]
    pub(super) fn fits(&self, key: KeyId, limit: Limit) -> bool {
        self.holds.admits(key, limit) && !self.is_reserved(key)
    }

    #[inline]
    pub(super) fn deadline(&self, hold: Record) -> Instant {
        self.holds.entries[hold.id.0].local.deadline
    }

    /// Returns the nanoseconds from the grant to `now`, which must not be after the deadline.
    #[cfg_attr(not(ticketing_small), inline(always))]
    pub(super) fn held_for(&self, now: Instant, hold: Record) -> u64 {
        let total =
            self.holds.extension(hold).map_or(hold.lease.nanos(), |extension| extension.total.nanos());
        total.saturating_sub(self.deadline(hold).nanos_since(now))
    }

    /// Returns the hold of `grant`, unless it has been ended.
    pub(super) fn find_grant(&self, grant: Grant) -> Option<Record> {
        let at = |index| {
            self.holds.entries.get(index)?;
            self.holds.holder_with(KeyId(index), grant.token.value())
        };
        // A grant from an earlier leader epoch has moved.
        at(grant.place).or_else(|| at(self.inherited.partition_point(|&token| token < grant.token) as u32))
    }

    /// Returns whether `hold` was granted by an earlier leader or before a restart.
    pub(super) fn is_inherited(&self, hold: Record) -> bool {
        self.inherited.last().is_some_and(|&last| hold.token <= last)
    }

    /// Returns whether the original grant is the only reply that can have confirmed `hold` (`XA-5`).
    pub(super) fn is_revocable(&self, hold: Record) -> bool {
        self.holds.extension(hold).is_none_or(|it| it.renewal.is_none() && !self.is_inherited(hold))
    }

    /// Grants `keys`, which admit the hold and are not idle. A token must be available.
    #[cfg_attr(not(ticketing_small), inline(always))]
    pub(super) fn grant(&mut self, now: Instant, keys: &[KeyId], terms: Terms) -> Record {
        self.journal.append(|entry| {
            let keys = names(&self.holds, keys);
            let lease = terms.lease;
            match terms.owner {
                Owner::Extended(Extension { request, .. }) if !terms.limit.is_exclusive() => {
                    let key = keys.as_slice()[0];
                    let label = terms.label.clone();
                    Change::Share { key, lease, request, label, limit: terms.limit }.write(entry);
                }
                Owner::Extended(Extension { request, .. }) => {
                    Change::Grant { keys, lease, request, label: terms.label.clone() }.write(entry);
                }
                _ => Command::Grant { keys, lease }.write(entry),
            }
        });
        let token = self.holds.next_token().expect("a token is available");
        let hold = self.holds.insert(keys, token, terms);
        let deadline = now + hold.lease.duration();
        set_deadline(&mut self.deadlines, &mut self.holds.entries, hold.id, hold.lease, deadline);
        hold
    }

    /// Ends a hold, given its `keys`. The caller must then grant each key, leave it to its waiters, or free
    /// it.
    #[cfg_attr(not(ticketing_small), inline(always))]
    pub(super) fn end(&mut self, hold: Record, keys: &[KeyId], is_expired: bool) {
        self.journal.append(|entry| {
            let keys = names(&self.holds, keys);
            let token = hold.token;
            match (is_expired, self.holds.renewal(hold)) {
                (false, _) => Command::Release { keys, token }.write(entry),
                (true, None) => Command::Expire { keys, token }.write(entry),
                (true, Some(renewal)) => Change::Expire { keys, token, renewal }.write(entry),
            }
        });
        let Local { list, links, .. } = self.holds.entries[hold.id.0].local;
        self.holds.remove(hold, keys);
        self.deadlines.cancel(&mut self.holds.entries, list, links);
    }

    /// Tells the replicas that the release of `hold`, which must come next, is a break.
    pub(super) fn mark_broken(&mut self, hold: Record) {
        self.journal.append(|entry| {
            Change::break_marker(names(&self.holds, self.holds.keys(&hold)), hold.token).write(entry);
        });
    }

    /// Extends a live extended hold to at least `lease` from `now`. A token must be available.
    pub(super) fn renew(&mut self, now: Instant, hold: Record, lease: LeaseSecs) {
        let Local { deadline: previous, list, links, .. } = self.holds.entries[hold.id.0].local;
        let deadline = previous.max(now + lease.duration());
        // Truncating both deadlines keeps rounding errors from accumulating.
        let millis = |at: Instant| at.nanos_since(Instant::ORIGIN) / 1_000_000;
        let total = self.holds.extension(hold).expect("the hold is extended").total.duration()
            + Duration::from_millis(millis(deadline) - millis(previous));
        // A renewal that leaves the deadline unchanged is logged too: an inherited deadline is only an upper
        // bound, and the next leader may compute an earlier one.
        let logged = rounded_up(deadline.saturating_since(now)).unwrap_or(lease);
        self.journal.append(|entry| {
            let key = self.holds.key(hold.key).as_key_ref();
            Change::Renew { key, token: hold.token, lease: logged, total }.write(entry);
        });
        self.holds.renew(hold, logged, total).expect("a token is available");
        if deadline > previous {
            self.deadlines.cancel(&mut self.holds.entries, list, links);
            set_deadline(
                &mut self.deadlines,
                &mut self.holds.entries,
                hold.id,
                lease,
                now + lease.duration(),
            );
        }
    }

    /// Records `request` as finished in the replicated state. Returns `false` if there is no room for it.
    pub(super) fn finish(&mut self, request: RequestId) -> bool {
        if self.holds.tombstones.contains(request) {
            return true;
        }
        let len = self.holds.finished_len();
        let Some(evict) = self.retention.admit(self.now, len, self.max_finished) else { return false };
        self.journal.append(|entry| Change::Finish { request, evict }.write(entry));
        self.holds.tombstones.push(request, evict)
    }

    /// Returns how many more request ids can be recorded as finished now.
    pub(super) fn room_to_finish(&mut self) -> usize {
        self.max_finished.saturating_sub(self.retention.kept(self.now, self.holds.finished_len()))
    }

    /// Keeps the keys of `hold` in use, but not available, after it ends.
    pub(super) fn reserve(&mut self, hold: Record) {
        self.reserved.extend(self.holds.keys(&hold));
    }

    #[inline]
    pub(super) fn is_reserved(&self, key: KeyId) -> bool {
        !self.reserved.is_empty() && self.reserved.contains(&key)
    }

    /// Ends the reservation of one key and returns the key.
    pub(super) fn pop_reserved(&mut self) -> Option<KeyId> {
        self.reserved.pop_first()
    }

    /// Keeps the entry of a key that has become unused, until [`reclaim`](Self::reclaim).
    pub(super) fn make_idle(&mut self, key: KeyId) {
        self.idle.push(&mut self.holds.entries, key.0, KeyEntry::links);
        self.idle_len += 1;
    }

    /// Removes a key from the idle list.
    pub(super) fn take_idle(&mut self, key: KeyId) {
        let Local { links, .. } = self.holds.entries[key.0].local;
        self.idle.remove(&mut self.holds.entries, links, KeyEntry::links);
        self.idle_len -= 1;
    }

    pub(super) const fn idle_len(&self) -> usize {
        self.idle_len
    }

    /// Removes up to `limit` idle entries, oldest first.
    pub(super) fn reclaim(&mut self, limit: usize) {
        for _ in 0..limit {
            let Some(key) = self.idle.first().map(KeyId) else { return };
            self.take_idle(key);
            self.holds.remove_key(key);
        }
    }
}

/// Starts a hold's timer. `deadline` must not precede any other that was set for the same `lease`.
#[cfg_attr(not(ticketing_small), inline(always))]
fn set_deadline(
    deadlines: &mut Deadlines,
    entries: &mut KeyEntries,
    id: HoldId,
    lease: LeaseSecs,
    deadline: Instant,
) {
    let list = deadlines.list_for(lease.duration()).expect("there are no more lease durations than lists");
    deadlines.set(entries, id.0, list, deadline);
}

#[inline]
fn names<'a>(holds: &'a Holds<Local>, keys: &[KeyId]) -> Keys<'a> {
    let name = |&key: &KeyId| holds.key(key).as_key_ref();
    match keys {
        [key] => Keys::one(name(key)),
        _ => Keys::set(keys.iter().map(name).collect()).expect("a hold's keys are in ascending order"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::KeyRef;

    #[test]
    fn a_key_entry_takes_64_bytes() {
        assert_eq!(KeyEntries::ENTRY_LEN, 64);
    }

    #[test]
    fn an_inherited_hold_may_be_older_than_the_clock() {
        let at = |secs| Instant::from_origin(Duration::from_secs(secs));
        let keys = Keys::one(KeyRef::new(b"k").unwrap());
        let mut holds = Holds::new(Token::new(1).unwrap(), [1, 2]);
        holds.apply(&Command::Grant { keys, lease: LeaseSecs::new(10).unwrap() });
        for (age, expected) in [(1, 11), (7, 5), (60, 0)] {
            let inherited = Inheritance::new(at(2), &holds, |_| Duration::from_secs(age), [3, 4]);
            assert_eq!(inherited.deadlines.earliest(), Some(at(expected)));
        }
    }
}
