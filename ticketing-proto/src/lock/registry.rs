//! Lookup of holds and waiters by request id.

use core::num::NonZeroU32;

use super::column::Column;
use super::index::Index;
use super::siphash::siphash_1_3;
use super::slab::Slab;
use crate::id::RequestId;

/// A keyed hash of request ids, which clients choose.
///
/// Each acquire hashes its id several times, so this uses two folded multiplications instead of SipHash. The
/// secrets are derived from the seed and reveal nothing about the hash of keys.
#[derive(Clone, Debug)]
pub(super) struct RequestHasher([u64; 3]);

impl RequestHasher {
    pub(super) fn new(seed: [u64; 2]) -> Self {
        // No key contains a space.
        Self([0, 1, 2].map(|index| siphash_1_3(seed, &[b' ', index])))
    }

    #[inline(always)]
    pub(super) fn hash(&self, request: RequestId) -> u32 {
        let fold = |left: u64, right: u64| {
            let product = u128::from(left) * u128::from(right);
            product as u64 ^ (product >> 64) as u64
        };
        let bits = u128::from_le_bytes(request.expose());
        let [low, high, last] = self.0;
        fold(fold(bits as u64 ^ low, (bits >> 64) as u64 ^ high), last | 1) as u32
    }
}

/// Associates a request id and a `T` with some entries of another slab. Several entries may share one record.
#[derive(Debug)]
pub(super) struct Registry<T> {
    records: Slab<(RequestId, T)>,
    /// Each entry's index in `records`, plus 1.
    by_entry: Column<Option<NonZeroU32>>,
    /// The first entry of each request.
    by_request: Index,
    hasher: RequestHasher,
}

impl<T> Registry<T> {
    pub(super) fn new(seed: [u64; 2]) -> Self {
        let hasher = RequestHasher::new(seed);
        Self { records: Slab::new(), by_entry: Column::default(), by_request: Index::new(), hasher }
    }

    #[inline(always)]
    pub(super) const fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    #[inline(always)]
    pub(super) fn get(&self, entry: u32) -> Option<&(RequestId, T)> {
        Some(&self.records[self.record_of(entry)?])
    }

    #[inline]
    pub(super) fn get_mut(&mut self, entry: u32) -> Option<&mut T> {
        let record = self.record_of(entry)?;
        Some(&mut self.records[record].1)
    }

    /// Returns the first entry of `request`.
    #[inline(always)]
    pub(super) fn find(&self, request: RequestId) -> Option<u32> {
        if self.is_empty() {
            return None;
        }
        let is_match = |entry| self.get(entry).is_some_and(|(other, _)| *other == request);
        Some(self.by_request.find(self.hasher.hash(request), is_match)?.slot)
    }

    #[inline(always)]
    pub(super) fn insert(&mut self, entries: &[u32], request: RequestId, value: T) {
        let record = self.records.insert((request, value));
        self.by_entry.set_all(entries, NonZeroU32::new(record + 1));
        self.by_request.insert(self.hasher.hash(request), entries[0]);
    }

    /// Removes the record that was inserted for `entries`, if any, after passing it to `inspect`.
    #[inline(always)]
    pub(super) fn remove(&mut self, entries: &[u32], inspect: impl FnOnce(&T)) {
        let Some(record) = self.record_of(entries[0]) else { return };
        let (request, value) = &self.records[record];
        inspect(value);
        self.by_request.remove_slot(self.hasher.hash(*request), entries[0]);
        self.by_entry.set_all(entries, None);
        self.records.remove(record);
    }

    /// Frees excess memory, given the other slab's number of chunks. Returns whether `shard` shrank.
    pub(super) fn shrink(&mut self, shard: usize, chunks: usize) -> bool {
        self.by_entry.shrink(chunks);
        self.by_request.shrink(shard)
    }

    pub(super) fn is_small(&self) -> bool {
        self.by_request.is_small()
    }

    #[inline(always)]
    fn record_of(&self, entry: u32) -> Option<u32> {
        if self.is_empty() { None } else { Some(self.by_entry.get(entry)?.get() - 1) }
    }
}
