//! A sharded hash index. A resize moves only one of its 64 shards.

use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;

use hashbrown::HashTable;
use siphasher::sip::SipHasher13;

use crate::id::{RequestId, Token};

const SHARD_BITS: u32 = 6;
pub(super) const SHARDS: usize = 1 << SHARD_BITS;
/// `HashTable` selects a bucket by the low bits of a hash and a tag by the top seven. The bits below the tag
/// select the shard.
const SHARD_SHIFT: u32 = 32 - 7 - SHARD_BITS;
/// Shards up to this capacity are not shrunk.
const SMALL: usize = 28;

/// Maps hashes to the indices of values that are stored elsewhere. It keeps the hashes, so a resize does not
/// read the values.
#[derive(Clone, Debug)]
pub(super) struct Index {
    /// Empty until the first insertion, because most tables never use some of their indexes.
    shards: Vec<HashTable<Entry>>,
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    hash: u32,
    index: u32,
}

/// The result of a lookup. It is valid until the index changes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Found {
    pub(super) index: u32,
    pub(super) hash: u32,
    bucket: usize,
}

impl Index {
    pub(super) const fn new() -> Self {
        Self { shards: Vec::new() }
    }

    /// Returns the entry with `hash` whose index `is_match` accepts.
    #[inline]
    pub(super) fn find(&self, hash: u32, is_match: impl Fn(u32) -> bool) -> Option<Found> {
        let shard = self.shards.get(shard_of(hash))?;
        let bucket =
            shard.find_bucket_index(spread(hash), |entry| entry.hash == hash && is_match(entry.index))?;
        let index = shard.get_bucket(bucket)?.index;
        Some(Found { index, hash, bucket })
    }

    /// Adds an index that is not present.
    #[inline]
    pub(super) fn insert(&mut self, hash: u32, index: u32) {
        let shard = match self.shards.get_mut(shard_of(hash)) {
            Some(shard) => shard,
            None => self.allocate(hash),
        };
        shard.insert_unique(spread(hash), Entry { hash, index }, |entry| spread(entry.hash));
    }

    /// Creates the shards, and returns that of `hash`.
    #[cold]
    fn allocate(&mut self, hash: u32) -> &mut HashTable<Entry> {
        self.shards.resize_with(SHARDS, HashTable::new);
        &mut self.shards[shard_of(hash)]
    }

    /// Removes an entry.
    ///
    /// # Panics
    /// If `found` is no longer valid.
    #[inline]
    pub(super) fn remove(&mut self, found: Found) {
        let Found { index, hash, bucket } = found;
        match self.shards[shard_of(hash)].get_bucket_entry(bucket) {
            Ok(entry) if entry.get().index == index => drop(entry.remove()),
            _ => panic!("the index has not changed since the lookup"),
        }
    }

    /// Removes `index` if it is stored under `hash`.
    #[inline]
    pub(super) fn remove_index(&mut self, hash: u32, index: u32) {
        if let Some(shard) = self.shards.get_mut(shard_of(hash))
            && let Ok(entry) = shard.find_entry(spread(hash), |entry| entry.index == index)
        {
            entry.remove();
        }
    }

    /// Frees excess memory in one shard, and returns whether there was any.
    pub(super) fn shrink(&mut self, shard: usize) -> bool {
        let Some(shard) = self.shards.get_mut(shard) else { return false };
        let is_sparse = shard.capacity() > SMALL && shard.len() * 4 < shard.capacity();
        if is_sparse {
            shard.shrink_to(shard.len() * 2, |entry| spread(entry.hash));
        }
        is_sparse
    }

    /// Returns whether all shards are too small to shrink.
    pub(super) fn is_small(&self) -> bool {
        self.shards.iter().all(|shard| shard.capacity() <= SMALL)
    }
}

#[inline]
const fn shard_of(hash: u32) -> usize {
    (hash >> SHARD_SHIFT) as usize % SHARDS
}

/// Repeats the hash, because `HashTable` uses both ends of its 64 bits.
#[inline]
const fn spread(hash: u32) -> u64 {
    (hash as u64) << 32 | hash as u64
}

/// The hashes of the keys of recent tokens, which save most releases from hashing their key.
///
/// A hint can be wrong, so a lookup that fails with it must be repeated with the real hash.
#[derive(Debug)]
pub(super) struct HashHints {
    /// Allocated on first use.
    hashes: Option<Box<[u32; Self::LEN]>>,
    is_enabled: bool,
}

impl HashHints {
    const LEN: usize = 4096;

    /// Fewer keys than this take less memory than the hints would.
    const MIN_KEYS: u32 = 256;

    /// Creates the hints for a table of up to `keys` keys.
    pub(super) const fn new(keys: u32) -> Self {
        Self { hashes: None, is_enabled: keys >= Self::MIN_KEYS }
    }

    #[inline]
    pub(super) fn get(&self, token: u64) -> Option<u32> {
        Some(self.hashes.as_ref()?[token as usize % Self::LEN])
    }

    #[inline]
    pub(super) fn set(&mut self, token: u64, hash: u32) {
        match &mut self.hashes {
            Some(hashes) => hashes[token as usize % Self::LEN] = hash,
            None => self.allocate(hash),
        }
    }

    #[cold]
    fn allocate(&mut self, hash: u32) {
        if self.is_enabled {
            self.hashes = vec![hash; Self::LEN].try_into().ok();
        }
    }
}

/// A keyed hash of request ids, which clients choose.
///
/// Each acquire hashes its id several times, so this uses two folded multiplications instead of SipHash. The
/// secrets are derived from the seed and reveal nothing about the hash of keys.
#[derive(Clone, Debug)]
pub(super) struct RequestHasher([u64; 3]);

impl RequestHasher {
    pub(super) fn new(seed: [u64; 2]) -> Self {
        // No key contains a space.
        Self([0, 1, 2].map(|index| SipHasher13::new_with_keys(seed[0], seed[1]).hash(&[b' ', index])))
    }

    #[inline]
    pub(super) fn hash(&self, request: RequestId) -> u32 {
        self.hash_bits(u128::from_le_bytes(request.expose()))
    }

    /// Hashes a token. Clients cannot choose tokens, but they choose which ones to keep.
    #[inline]
    pub(super) fn hash_token(&self, token: Token) -> u32 {
        self.hash_bits(token.value().into())
    }

    #[inline]
    fn hash_bits(&self, bits: u128) -> u32 {
        let fold = |left: u64, right: u64| {
            let product = u128::from(left) * u128::from(right);
            product as u64 ^ (product >> 64) as u64
        };
        let [low, high, last] = self.0;
        fold(fold(bits as u64 ^ low, (bits >> 64) as u64 ^ high), last | 1) as u32
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Stands in for the keyed hash.
    fn hash_of(value: u32) -> u32 {
        let mixed = u64::from(value).wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        ((mixed ^ mixed >> 29).wrapping_mul(0xbf58_476d_1ce4_e5b9) >> 32) as u32
    }

    fn find(index: &Index, hash: u32, value: u32) -> Option<u32> {
        index.find(hash, |found| found == value).map(|found| found.index)
    }

    fn remove(index: &mut Index, hash: u32, value: u32) {
        let found = index.find(hash, |found| found == value).unwrap();
        index.remove(found);
    }

    #[test]
    fn entries_with_equal_hashes_are_distinguished() {
        let mut index = Index::new();
        index.insert(7, 1);
        index.insert(7, 2);
        assert_eq!(find(&index, 7, 2), Some(2));
        remove(&mut index, 7, 2);
        assert_eq!(find(&index, 7, 2), None);
        assert_eq!(find(&index, 7, 1), Some(1));
        assert!(index.find(8, |_| true).is_none());
    }

    #[test]
    fn shards_share_the_load_and_shrink_one_by_one() {
        let mut index = Index::new();
        let count = 64_000;
        for value in 0..count {
            index.insert(hash_of(value), value);
        }
        let fullest = index.shards.iter().map(HashTable::len).max();
        assert!(fullest < Some(1250), "{fullest:?} of 64 000 in one of 64 shards");
        for value in 0..count {
            assert_eq!(find(&index, hash_of(value), value), Some(value));
        }
        for value in 100..count {
            remove(&mut index, hash_of(value), value);
        }
        assert!(!index.is_small());
        assert_eq!((0..SHARDS).filter(|&shard| index.shrink(shard)).count(), SHARDS);
        assert!(index.is_small());
        assert!((0..100).all(|value| find(&index, hash_of(value), value).is_some()));
    }
}
