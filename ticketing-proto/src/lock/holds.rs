//! Storage for the replicated state: keys, holds and the token counter.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::slice;
use core::time::Duration;

use super::encoding::Millis;
use super::index::{Found, Index, RequestHasher};
use super::record::{Extension, HoldId, KeyId, Owner, Record, Terms};
use super::siphash::SipHasher;
use super::slab::{NONE, Slab};
use super::tombstones::Tombstones;
use crate::id::{RequestId, Token};
use crate::key::{Key, KeyRef};
use crate::label::Label;
use crate::limits::LeaseSecs;

/// A lock that is held.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Hold {
    /// The hold's fencing token.
    pub token: Token,
    /// The granted lease.
    pub lease: LeaseSecs,
}

/// The replicated state machine: each hold's keys, token and lease, the token counter, and finished request
/// ids.
///
/// Only a [`Change`](super::Change) modifies the holds. The same commands produce the same effects and
/// [encoding](Self::write), regardless of the hash seed. There is no clock, and no limit except token
/// overflow. Only encoding and decoding visit every hold.
///
/// `X` is per-key data attached by the lock table. It is not part of the replicated state.
#[derive(Debug)]
pub struct Holds<X = ()> {
    key_hasher: SipHasher,
    pub(super) entries: Slab<KeyEntry<X>>,
    by_key: Index,
    details: Slab<Details>,
    key_sets: Slab<Box<[KeyId]>>,
    labels: Slab<Label>,
    /// The extended holds.
    by_request: Index,
    request_hasher: RequestHasher,
    pub(super) tombstones: Tombstones,
    held_len: usize,
    extended_len: usize,
    /// The last token issued, or one less than the first.
    last_token: u64,
}

/// A key and its hold, in one cache line. The hold of a key set is stored with its first key.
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
    /// An index into `key_sets`, or `NONE`.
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
            key_hasher: SipHasher::new(hash_seed),
            entries: Slab::new(),
            by_key: Index::new(),
            details: Slab::new(),
            key_sets: Slab::new(),
            labels: Slab::new(),
            by_request: Index::new(),
            request_hasher: RequestHasher::new(hash_seed),
            tombstones: Tombstones::new(hash_seed),
            held_len: 0,
            extended_len: 0,
            last_token,
        }
    }

    /// Advances the counter so that no token below `next` is issued.
    pub fn skip_to(&mut self, next: Token) {
        self.last_token = self.last_token.max(next.value() - 1);
    }

    /// Returns the number of held keys.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.held_len
    }

    /// Returns the number of [finished](super::Change::Finish) request ids.
    #[must_use]
    pub const fn finished_len(&self) -> usize {
        self.tombstones.len()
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

    #[inline(always)]
    pub(super) fn find(&self, key: KeyRef<'_>) -> Option<Found> {
        self.find_hashed(self.hash(key), key)
    }

    #[inline(always)]
    pub(super) fn look_up<'a>(&self, key: KeyRef<'a>) -> KeyLookup<'a> {
        let hash = self.hash(key);
        let found = self.find_hashed(hash, key);
        found.map_or(KeyLookup::New { hash, key }, |found| KeyLookup::Known(KeyId(found.index)))
    }

    /// Returns the id of a key, and adds an entry if it has none.
    #[inline(always)]
    pub(super) fn add_key(&mut self, lookup: KeyLookup<'_>) -> KeyId {
        match lookup {
            KeyLookup::Known(id) => id,
            KeyLookup::New { hash, key } => {
                let index =
                    self.entries.insert(KeyEntry { key: key.to_key(), hold: None, local: X::default() });
                self.by_key.insert(hash, index);
                KeyId(index)
            }
        }
    }

    /// Like [`add_key`](Self::add_key) for several keys. Returns their ids in `buffer`.
    #[inline(always)]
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
    #[inline(always)]
    pub(super) fn remove_found(&mut self, found: Found) {
        debug_assert!(!self.is_held(KeyId(found.index)));
        self.by_key.remove(found);
        self.entries.remove(found.index);
    }

    #[inline(always)]
    pub(super) fn key(&self, key: KeyId) -> &Key {
        &self.entries[key.0].key
    }

    #[inline(always)]
    pub(super) fn is_held(&self, key: KeyId) -> bool {
        self.entries[key.0].hold.is_some()
    }

    /// Returns the hold on `key`.
    #[inline(always)]
    pub(super) fn holder(&self, key: KeyId) -> Option<Record> {
        let hold = self.stored_at(key)?;
        self.key_set(hold).map_or(Some(hold), |keys| self.stored_at(keys[0]))
    }

    /// Returns the hold that `token` has on `key`.
    #[inline(always)]
    pub(super) fn holder_with(&self, key: KeyId, token: u64) -> Option<Record> {
        self.holder(key).filter(|hold| hold.token.value() == token)
    }

    /// Returns the hold with this id, which must exist.
    #[inline(always)]
    pub(super) fn record(&self, id: HoldId) -> Record {
        self.stored_at(KeyId(id.0)).expect("an id does not outlive its hold")
    }

    #[inline(always)]
    pub(super) fn find_request(&self, request: RequestId) -> Option<Record> {
        if !self.has_extended() {
            return None;
        }
        let is_match = |id| self.extension(self.record(HoldId(id))).is_some_and(|it| it.request == request);
        Some(self.record(HoldId(self.by_request.find(self.request_hasher.hash(request), is_match)?.index)))
    }

    /// Returns all holds in token order.
    pub(super) fn in_order(&self) -> impl Iterator<Item = Record> {
        let holds = self.entries.iter().filter_map(|(index, _)| {
            self.holder(KeyId(index)).filter(|hold| hold.id.0 == index).map(|hold| (hold.token, index))
        });
        let mut holds: Vec<_> = holds.collect();
        holds.sort_unstable();
        holds.into_iter().map(|(_, id)| self.record(HoldId(id)))
    }

    /// Returns the keys of a hold in ascending order.
    #[inline(always)]
    pub(super) fn keys<'a>(&'a self, hold: &'a Record) -> &'a [KeyId] {
        self.key_set(*hold).unwrap_or(slice::from_ref(&hold.key))
    }

    /// Returns the keys of a hold that has more than one.
    #[inline(always)]
    pub(super) fn key_set(&self, hold: Record) -> Option<&[KeyId]> {
        let keys = self.details(hold)?.keys;
        (keys != NONE).then(|| &*self.key_sets[keys])
    }

    /// Returns whether `ids` are exactly `keys`.
    pub(super) fn are_keys(&self, ids: impl IntoIterator<Item = KeyId>, keys: &[KeyRef<'_>]) -> bool {
        ids.into_iter().map(|id| self.key(id).as_key_ref()).eq(keys.iter().copied())
    }

    #[inline(always)]
    pub(super) fn owner(&self, hold: Record) -> &Owner {
        self.details(hold).map_or(&Owner::Anonymous, |details| &details.owner)
    }

    #[inline(always)]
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

    #[inline(always)]
    pub(super) fn renewal(&self, hold: Record) -> Option<Token> {
        self.extension(hold)?.renewal
    }

    pub(super) fn label(&self, hold: Record) -> Option<&Label> {
        self.labels.get(self.details(hold)?.label)
    }

    /// Adds a hold on free `keys`, which are in ascending order.
    #[inline(always)]
    pub(super) fn insert(&mut self, keys: &[KeyId], token: Token, terms: Terms) -> Record {
        let (id, Terms { lease, owner, label }) = (HoldId(keys[0].0), terms);
        let mut details = NONE;
        if keys.len() > 1 || !matches!(owner, Owner::Anonymous) {
            if let Owner::Extended(extension) = owner {
                self.by_request.insert(self.request_hasher.hash(extension.request), id.0);
                self.extended_len += 1;
            }
            let keys = if keys.len() > 1 { self.key_sets.insert(keys.into()) } else { NONE };
            let label = match label {
                Some(label) if !label.is_empty() => self.labels.insert(label),
                _ => NONE,
            };
            details = self.details.insert(Details { owner, keys, label });
        }
        for key in keys {
            self.entries[key.0].hold = Some(Stored { token, lease, details });
        }
        self.held_len += keys.len();
        Record { id, key: keys[0], token, lease, details }
    }

    /// Removes a hold, given its `keys`. Their entries stay.
    #[inline(always)]
    pub(super) fn remove(&mut self, hold: Record, keys: &[KeyId]) {
        for key in keys {
            self.entries[key.0].hold = None;
        }
        self.held_len -= keys.len();
        if hold.details == NONE {
            return;
        }
        let Details { ref owner, keys, label } = self.details[hold.details];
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
        self.details.remove(hold.details);
    }

    /// Applies [`Change::Renew`](super::Change::Renew) to an extended hold. Returns `None` if the tokens are
    /// exhausted.
    #[inline(always)]
    pub(super) fn renew(&mut self, hold: Record, lease: LeaseSecs, total: Duration) -> Option<Token> {
        let renewal = self.next_token()?;
        let extension = self.extension_mut(hold);
        (extension.renewal, extension.total) = (Some(renewal), Millis::new(total));
        self.entries[hold.id.0].hold = Some(Stored { token: hold.token, lease, details: hold.details });
        Some(renewal)
    }

    /// Frees excess memory in one shard of the indexes, and returns whether there was any.
    pub(super) fn shrink(&mut self, shard: usize) -> bool {
        self.by_key.shrink(shard) | self.by_request.shrink(shard)
    }

    /// Returns whether there are no entries and nothing to shrink.
    pub(super) fn is_small(&self) -> bool {
        self.entries.is_empty() && self.by_key.is_small() && self.by_request.is_small()
    }

    #[inline]
    fn hash(&self, key: KeyRef<'_>) -> u32 {
        self.key_hasher.hash(key.as_bytes()) as u32
    }

    #[inline(always)]
    fn find_hashed(&self, hash: u32, key: KeyRef<'_>) -> Option<Found> {
        self.by_key.find(hash, |index| self.entries[index].key.as_bytes() == key.as_bytes())
    }

    /// Reads the hold in the entry of `key`. For a later key of a set, only the token and details are valid.
    #[inline(always)]
    fn stored_at(&self, key: KeyId) -> Option<Record> {
        let Stored { token, lease, details } = self.entries[key.0].hold?;
        Some(Record { id: HoldId(key.0), key, token, lease, details })
    }

    #[inline(always)]
    fn details(&self, hold: Record) -> Option<&Details> {
        (hold.details != NONE).then(|| &self.details[hold.details])
    }
}

#[cfg(test)]
#[test]
fn details_take_40_bytes() {
    assert_eq!(Slab::<Details>::ENTRY_LEN, 40);
}
