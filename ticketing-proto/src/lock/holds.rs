//! Storage for the replicated state: keys, holds and the token counter.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::slice;
use core::time::Duration;

use siphasher::sip::SipHasher13;

use super::Checkpoints;
use super::encoding::Millis;
use super::group::Groups;
use super::index::{Found, HashHints, Index, RequestHasher};
use super::record::{Extension, HoldId, KeyId, Owner, Record, Terms};
use super::slab::{NONE, Slab};
use super::tombstones::Tombstones;
use crate::id::{RequestId, Token};
use crate::key::{Key, KeyRef};
use crate::label::Label;
use crate::limits::LeaseSecs;
use crate::sharing::{Limit, Version};

/// In place of the details in a key's entry: the key's holds form a [group](Groups).
const GROUP: u32 = NONE - 1;

/// A lock that is held.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Hold {
    /// The hold's fencing token.
    pub token: Token,
    /// The granted lease.
    pub lease: LeaseSecs,
}

/// The replicated state machine: each hold's keys, token and lease, the token counter, finished request ids
/// and checkpoints.
///
/// Only a [`Change`](super::Change) modifies the holds. The same commands produce the same effects and
/// [encoding](Self::write), regardless of the hash seed. There is no clock, and no limit except token
/// overflow. Only encoding and decoding visit every hold.
///
/// `X` is per-key data attached by the lock table. It is not part of the replicated state.
#[derive(Debug)]
pub struct Holds<X = ()> {
    key_hasher: SipHasher13,
    pub(super) entries: Slab<KeyEntry<X>>,
    by_key: Index,
    pub(super) hints: HashHints,
    details: Slab<Details>,
    key_sets: Slab<Box<[KeyId]>>,
    labels: Slab<Label>,
    pub(super) groups: Groups,
    /// The extended holds.
    by_request: Index,
    request_hasher: RequestHasher,
    pub(super) tombstones: Tombstones,
    pub(super) checkpoints: Checkpoints,
    held_len: usize,
    extended_len: usize,
    /// The last token issued, or one less than the first.
    last_token: u64,
}

/// A key and its hold, in one cache line. The hold of a key set is stored with its first key. A member
/// of a [group](Groups) is stored in a further entry, which is not indexed.
#[derive(Debug)]
#[repr(align(64))]
pub(super) struct KeyEntry<X> {
    pub(super) key: Key,
    hold: Option<Stored>,
    pub(super) local: X,
}

/// The part of a hold that fits in a [`KeyEntry`].
#[derive(Clone, Copy, Debug)]
#[repr(Rust, packed(2))]
struct Stored {
    token: Token,
    lease: LeaseSecs,
    details: u32,
}

/// The rest of a hold that has an owner or several keys.
#[derive(Debug)]
struct Details {
    owner: Owner,
    /// An index into `key_sets`, or `NONE` if the hold has one key and is stored in that key's entry.
    keys: u32,
    /// An index into `labels`, or `NONE`.
    label: u32,
}

/// The result of looking up a key. It is valid until an entry is removed or this key is added.
#[derive(Clone, Copy, Debug)]
pub(super) enum KeyLookup<'a> {
    Known(KeyId),
    New { hash: u32, key: KeyRef<'a> },
}

impl KeyLookup<'_> {
    pub(super) const fn id(self) -> Option<KeyId> {
        match self {
            Self::Known(id) => Some(id),
            Self::New { .. } => None,
        }
    }
}

impl<X: Default> Holds<X> {
    /// Creates an empty state whose first token is `next`. `hash_seed` must be random and secret, because
    /// clients choose the keys.
    #[must_use]
    pub fn new(next: Token, hash_seed: [u64; 2]) -> Self {
        Self::counting_from(next.value() - 1, hash_seed)
    }

    pub(super) fn counting_from(last_token: u64, hash_seed: [u64; 2]) -> Self {
        Self {
            key_hasher: SipHasher13::new_with_keys(hash_seed[0], hash_seed[1]),
            entries: Slab::new(),
            by_key: Index::new(),
            hints: HashHints::new(u32::MAX),
            details: Slab::new(),
            key_sets: Slab::new(),
            labels: Slab::new(),
            groups: Groups::new(hash_seed),
            by_request: Index::new(),
            request_hasher: RequestHasher::new(hash_seed),
            tombstones: Tombstones::new(hash_seed),
            checkpoints: Checkpoints::default(),
            held_len: 0,
            extended_len: 0,
            last_token,
        }
    }

    /// Advances the counter so that no token below `next` is issued.
    pub fn skip_to(&mut self, next: Token) {
        self.skip_past(next.value() - 1);
    }

    pub(super) fn skip_past(&mut self, last: u64) {
        self.last_token = self.last_token.max(last);
    }

    /// Moves the holds into a state with other per-key data, one chunk of entries at a time.
    pub(super) fn with_local<Y: Default>(self) -> Holds<Y> {
        Holds {
            key_hasher: self.key_hasher,
            entries: self.entries.map(|KeyEntry { key, hold, .. }| KeyEntry {
                key,
                hold,
                local: Y::default(),
            }),
            by_key: self.by_key,
            hints: self.hints,
            details: self.details,
            key_sets: self.key_sets,
            labels: self.labels,
            groups: self.groups,
            by_request: self.by_request,
            request_hasher: self.request_hasher,
            tombstones: self.tombstones,
            checkpoints: self.checkpoints,
            held_len: self.held_len,
            extended_len: self.extended_len,
            last_token: self.last_token,
        }
    }

    pub(super) fn hash_seed(&self) -> [u64; 2] {
        self.key_hasher.keys().into()
    }

    /// Returns the number of held keys, counting a key once for each of its holds.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.held_len
    }

    /// Returns the number of [finished](super::Change::Finish) request ids.
    #[must_use]
    pub const fn finished_len(&self) -> usize {
        self.tombstones.len()
    }

    /// Returns the checkpoints.
    #[must_use]
    pub const fn checkpoints(&self) -> &Checkpoints {
        &self.checkpoints
    }

    /// Returns whether no key is held.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.held_len == 0
    }

    /// Returns whether any hold was acquired with the extended protocol. Releases without the extension
    /// cannot decode such a state.
    #[must_use]
    pub const fn has_extended(&self) -> bool {
        self.extended_len > 0
    }

    /// Returns the last token issued, or one less than the first if none was.
    #[must_use]
    pub const fn last_given(&self) -> u64 {
        self.last_token
    }

    #[inline]
    pub(super) fn next_token(&mut self) -> Option<Token> {
        self.last_token = self.last_token.checked_add(1)?;
        Token::new(self.last_token)
    }

    /// Finds the entry of `key`. That is fastest if `token` was recently issued for this key alone.
    #[cfg_attr(not(ticketing_small), inline(always))]
    pub(super) fn find(&self, key: KeyRef<'_>, token: Option<u64>) -> Option<Found> {
        let hinted = token.and_then(|token| self.find_hashed(self.hints.get(token)?, key));
        hinted.or_else(|| self.find_without_hint(key))
    }

    #[inline(never)]
    fn find_without_hint(&self, key: KeyRef<'_>) -> Option<Found> {
        self.find_hashed(self.hash(key), key)
    }

    /// Notes that the next token will probably be issued for the key with this hash.
    #[inline]
    pub(super) fn expect_grant(&mut self, hash: u32) {
        self.hints.set(self.last_token.wrapping_add(1), hash);
    }

    #[cfg_attr(not(ticketing_small), inline(always))]
    pub(super) fn look_up<'a>(&self, key: KeyRef<'a>) -> KeyLookup<'a> {
        let hash = self.hash(key);
        let found = self.find_hashed(hash, key);
        found.map_or(KeyLookup::New { hash, key }, |found| KeyLookup::Known(KeyId(found.index)))
    }

    /// Returns the id of a key, and adds an entry if it has none.
    #[cfg_attr(not(ticketing_small), inline(always))]
    pub(super) fn add_key(&mut self, lookup: KeyLookup<'_>) -> KeyId {
        match lookup {
            KeyLookup::Known(id) => id,
            KeyLookup::New { hash, key } => {
                let index =
                    self.entries.insert(KeyEntry { key: key.to_key(), hold: None, local: X::default() });
                self.by_key.insert(hash, index);
                self.expect_grant(hash);
                KeyId(index)
            }
        }
    }

    /// Like [`add_key`](Self::add_key) for several keys. Returns their ids in `buffer`.
    #[cfg_attr(not(ticketing_small), inline(always))]
    pub(super) fn add_keys<'a>(&mut self, lookups: &[KeyLookup<'_>], buffer: &'a mut [KeyId]) -> &'a [KeyId] {
        for (&lookup, id) in lookups.iter().zip(&mut *buffer) {
            *id = self.add_key(lookup);
        }
        &buffer[..lookups.len()]
    }

    /// Removes the entry of a free key.
    pub(super) fn remove_key(&mut self, key: KeyId) {
        let found = self.by_key.find(self.hash(self.key(key).as_key_ref()), |index| index == key.0);
        self.remove_found(found.expect("every entry is indexed"));
    }

    /// Like [`remove_key`](Self::remove_key), without a second lookup.
    #[inline]
    pub(super) fn remove_found(&mut self, found: Found) {
        debug_assert!(!self.is_held(KeyId(found.index)));
        self.by_key.remove(found);
        self.entries.remove(found.index);
    }

    #[inline]
    pub(super) fn key(&self, key: KeyId) -> &Key {
        &self.entries[key.0].key
    }

    #[inline]
    pub(super) fn is_held(&self, key: KeyId) -> bool {
        self.entries[key.0].hold.is_some()
    }

    /// Returns whether `key` is held by a [group](Groups).
    #[inline]
    pub(super) fn is_shared(&self, key: KeyId) -> bool {
        self.entries[key.0].hold.is_some_and(|hold| hold.details == GROUP)
    }

    /// Returns whether a further hold of `key` with this limit would exceed no limit (`SH-2`).
    #[inline]
    pub(super) fn admits(&self, key: KeyId, limit: Limit) -> bool {
        !self.is_held(key) || !limit.is_exclusive() && self.is_shared(key) && self.groups.admits(key, limit)
    }

    /// Returns the oldest hold on `key`.
    #[inline]
    pub(super) fn holder(&self, key: KeyId) -> Option<Record> {
        let hold = self.stored_at(key)?;
        if hold.details == GROUP { Some(self.record(self.member(key, None)?)) } else { self.resolve(hold) }
    }

    /// Follows the entry of a set's later key to its hold.
    #[inline]
    fn resolve(&self, hold: Record) -> Option<Record> {
        if let Some(&[first, _, ..]) = self.key_set(hold) { self.stored_at(first) } else { Some(hold) }
    }

    /// Returns the member of a key's group that has this token, or with `None` the oldest.
    #[inline(never)]
    fn member(&self, key: KeyId, token: Option<u64>) -> Option<HoldId> {
        let oldest = || self.groups.after(key, None).next();
        Some(token.map_or_else(oldest, |token| self.groups.get(key, Token::new(token)?))?.id)
    }

    /// Returns the holds on `key`, oldest first.
    pub(super) fn holders(&self, key: KeyId) -> impl Iterator<Item = Record> {
        self.holders_after(key, None)
    }

    /// Returns the holds on `key` that are newer than `after`, oldest first.
    pub(super) fn holders_after(&self, key: KeyId, after: Option<Token>) -> impl Iterator<Item = Record> {
        let exclusive = self.holder(key).filter(|hold| !self.is_shared(key) && Some(hold.token) > after);
        exclusive.into_iter().chain(self.groups.after(key, after).map(|member| self.record(member.id)))
    }

    pub(super) fn holder_count(&self, key: KeyId) -> u16 {
        self.groups.len(key).unwrap_or(self.is_held(key).into())
    }

    /// Returns the hold on `key` to name as the cause of a wait (`SH-13`).
    pub(super) fn blocking_holder(&self, key: KeyId) -> Option<Record> {
        self.groups.blocker(key).map(|member| self.record(member.id)).or_else(|| self.holder(key))
    }

    /// Returns the name of the set of holds on `key` (`WA-5`).
    pub(super) fn version(&self, key: KeyId) -> Version {
        let member = self.groups.newest(key).map(|member| member.token);
        let newest = member.or_else(|| Some(self.holder(key)?.token));
        newest.map_or_default(|token| Version::of(token, self.holder_count(key)))
    }

    /// Returns the key of a hold that is a member of a [group](Groups).
    #[cfg_attr(not(ticketing_small), inline(always))]
    pub(super) fn shared_key(&self, hold: Record) -> Option<KeyId> {
        if let &[key] = self.key_set(hold)? { Some(key) } else { None }
    }

    /// Returns the slot and limit of a hold.
    pub(super) fn share(&self, hold: Record) -> (u16, Limit) {
        let member = self.shared_key(hold).and_then(|key| self.groups.get(key, hold.token));
        member.map_or((0, Limit::EXCLUSIVE), |member| (member.slot, member.limit))
    }

    /// Returns the hold that `token` has on `key`.
    #[cfg_attr(not(ticketing_small), inline(always))]
    pub(super) fn holder_with(&self, key: KeyId, token: u64) -> Option<Record> {
        let hold = self.stored_at(key)?;
        let hold = match hold.details {
            NONE => hold,
            GROUP => self.record(self.member(key, Some(token))?),
            _ => self.resolve(hold)?,
        };
        (hold.token.value() == token).then_some(hold)
    }

    /// Returns the hold with this id, which must exist.
    #[inline]
    pub(super) fn record(&self, id: HoldId) -> Record {
        self.stored_at(KeyId(id.0)).expect("an id does not outlive its hold")
    }

    #[inline]
    pub(super) fn find_request(&self, request: RequestId) -> Option<Record> {
        if !self.has_extended() {
            return None;
        }
        let is_match = |id| self.has_request(HoldId(id), request);
        Some(self.record(HoldId(self.by_request.find(self.request_hasher.hash(request), is_match)?.index)))
    }

    fn has_request(&self, id: HoldId, request: RequestId) -> bool {
        self.extension(self.record(id)).is_some_and(|it| it.request == request)
    }

    /// Returns the hold whose id is the entry `index`, if there is one.
    pub(super) fn hold_at(&self, index: u32) -> Option<Record> {
        self.holder(KeyId(index)).filter(|hold| hold.id.0 == index)
    }

    /// Returns all holds in the order of their entries.
    pub(super) fn unordered(&self) -> impl Iterator<Item = Record> {
        self.entries.iter().filter_map(|(index, _)| self.hold_at(index))
    }

    /// Returns all holds in token order.
    pub(super) fn in_order(&self) -> impl Iterator<Item = Record> {
        /// Packed, because this is all the memory that saving a hold needs.
        #[derive(Clone, Copy)]
        #[repr(Rust, packed(4))]
        struct Sorted(Token, HoldId);

        let mut holds = Vec::with_capacity(self.len());
        holds.extend(self.unordered().map(|hold| Sorted(hold.token, hold.id)));
        holds.sort_unstable_by_key(|&Sorted(token, _)| token);
        holds.into_iter().map(|Sorted(_, id)| self.record(id))
    }

    /// Returns the keys of a hold in ascending order.
    #[cfg_attr(not(ticketing_small), inline(always))]
    pub(super) fn keys<'a>(&'a self, hold: &'a Record) -> &'a [KeyId] {
        self.key_set(*hold).unwrap_or(slice::from_ref(&hold.key))
    }

    /// Returns the keys of a hold that has more than one, or is a member of a [group](Groups).
    #[cfg_attr(not(ticketing_small), inline(always))]
    pub(super) fn key_set(&self, hold: Record) -> Option<&[KeyId]> {
        let keys = self.details(hold)?.keys;
        (keys != NONE).then(|| &*self.key_sets[keys])
    }

    /// Returns whether `ids` are exactly `keys`.
    pub(super) fn are_keys(&self, ids: impl IntoIterator<Item = KeyId>, keys: &[KeyRef<'_>]) -> bool {
        ids.into_iter().map(|id| self.key(id).as_key_ref()).eq(keys.iter().copied())
    }

    #[inline]
    pub(super) fn owner(&self, hold: Record) -> &Owner {
        self.details(hold).map_or(&Owner::Anonymous, |details| &details.owner)
    }

    #[inline]
    pub(super) fn extension(&self, hold: Record) -> Option<&Extension> {
        if let Owner::Extended(extension) = self.owner(hold) { Some(extension) } else { None }
    }

    /// Returns the extension of a hold, which must be extended.
    pub(super) fn extension_mut(&mut self, hold: Record) -> &mut Extension {
        let Owner::Extended(extension) = &mut self.details[hold.details].owner else {
            unreachable!("the hold is extended")
        };
        extension
    }

    #[inline]
    pub(super) fn renewal(&self, hold: Record) -> Option<Token> {
        self.extension(hold)?.renewal
    }

    pub(super) fn label(&self, hold: Record) -> Option<&Label> {
        self.labels.get(self.details(hold)?.label)
    }

    /// Adds a hold on `keys`, which are in ascending order and [admit](Self::admits) it.
    #[cfg_attr(not(ticketing_small), inline(always))]
    pub(super) fn insert(&mut self, keys: &[KeyId], token: Token, terms: Terms) -> Record {
        let Terms { lease, owner, label, limit, slot } = terms;
        let is_member = !limit.is_exclusive();
        let id = if is_member { self.add_member(keys[0], token, limit, slot) } else { HoldId(keys[0].0) };
        let mut details = NONE;
        if keys.len() > 1 || !matches!(owner, Owner::Anonymous) {
            if let Owner::Extended(extension) = owner {
                self.by_request.insert(self.request_hasher.hash(extension.request), id.0);
                self.extended_len += 1;
            }
            let keys = if keys.len() > 1 || is_member { self.key_sets.insert(keys.into()) } else { NONE };
            let label = match label {
                Some(label) if !label.is_empty() => self.labels.insert(label),
                _ => NONE,
            };
            details = self.details.insert(Details { owner, keys, label });
        }
        self.entries[id.0].hold = Some(Stored { token, lease, details });
        for key in &keys[1..] {
            self.entries[key.0].hold = Some(Stored { token, lease, details });
        }
        self.held_len += keys.len();
        Record { id, key: KeyId(id.0), token, lease, details }
    }

    /// Adds a hold to the group of `key`, and returns the entry in which to store it.
    #[inline(never)]
    fn add_member(&mut self, key: KeyId, token: Token, limit: Limit, slot: Option<u16>) -> HoldId {
        let entry = KeyEntry { key: self.key(key).clone(), hold: None, local: X::default() };
        let id = HoldId(self.entries.insert(entry));
        self.entries[key.0].hold = Some(Stored { token, lease: LeaseSecs::MIN, details: GROUP });
        self.groups.insert(key, token, id, limit, slot);
        id
    }

    #[inline(never)]
    fn remove_member(&mut self, key: KeyId, hold: Record) {
        self.entries.remove(hold.id.0);
        if self.groups.remove(key, hold.token) {
            self.entries[key.0].hold = None;
        }
    }

    /// Removes a hold, given its `keys`. Their entries stay.
    #[cfg_attr(not(ticketing_small), inline(always))]
    pub(super) fn remove(&mut self, hold: Record, keys: &[KeyId]) {
        if hold.key == keys[0] {
            for key in keys {
                self.entries[key.0].hold = None;
            }
        } else {
            self.remove_member(keys[0], hold);
        }
        self.held_len -= keys.len();
        if hold.details == NONE {
            return;
        }
        let Details { owner, keys, label } = self.details.remove(hold.details);
        if let Owner::Extended(extension) = owner {
            self.by_request.remove_index(self.request_hasher.hash(extension.request), hold.id.0);
            self.extended_len -= 1;
        }
        if keys != NONE {
            self.key_sets.remove(keys);
        }
        if label != NONE {
            self.labels.remove(label);
        }
    }

    /// Applies [`Change::Renew`](super::Change::Renew) to an extended hold. Returns `None` if the tokens are
    /// exhausted.
    #[inline]
    pub(super) fn renew(&mut self, hold: Record, lease: LeaseSecs, total: Duration) -> Option<Token> {
        let renewal = self.next_token()?;
        let extension = self.extension_mut(hold);
        extension.renewal = Some(renewal);
        extension.total = Millis::new(total);
        self.entries[hold.id.0].hold = Some(Stored { token: hold.token, lease, details: hold.details });
        Some(renewal)
    }

    /// Frees excess memory in one shard of the indexes, and returns whether there was any.
    pub(super) fn shrink(&mut self, shard: usize) -> bool {
        self.by_key.shrink(shard) | self.by_request.shrink(shard) | self.groups.shrink(shard)
    }

    /// Returns whether there are no entries and nothing to shrink.
    pub(super) fn is_small(&self) -> bool {
        self.entries.is_empty()
            && self.by_key.is_small()
            && self.by_request.is_small()
            && self.groups.is_small()
    }

    #[inline]
    fn hash(&self, key: KeyRef<'_>) -> u32 {
        self.key_hasher.hash(key.as_bytes()) as u32
    }

    #[cfg_attr(not(ticketing_small), inline(always))]
    fn find_hashed(&self, hash: u32, key: KeyRef<'_>) -> Option<Found> {
        self.by_key.find(hash, |index| self.entries[index].key.as_bytes() == key.as_bytes())
    }

    /// Reads the hold in the entry of `key`. For a later key of a set, only the token and details are valid,
    /// and for a group only the details.
    #[inline]
    fn stored_at(&self, key: KeyId) -> Option<Record> {
        let Stored { token, lease, details } = self.entries[key.0].hold?;
        Some(Record { id: HoldId(key.0), key, token, lease, details })
    }

    #[inline]
    fn details(&self, hold: Record) -> Option<&Details> {
        (hold.details != NONE).then(|| &self.details[hold.details])
    }
}

#[cfg(test)]
#[test]
fn details_take_40_bytes() {
    assert_eq!(Slab::<Details>::ENTRY_LEN, 40);
}

#[cfg(test)]
#[test]
fn both_halves_of_the_seed_affect_the_hash() {
    let hash = |seed| Holds::<()>::new(Token::new(1).unwrap(), seed).hash(KeyRef::new(b"k").unwrap());
    assert_ne!(hash([1, 2]), hash([0, 2]));
    assert_ne!(hash([1, 2]), hash([1, 0]));
}
