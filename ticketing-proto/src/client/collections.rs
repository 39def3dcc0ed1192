//! Collections for the state of requests, most of which start and end within a round trip.

use alloc::collections::{BTreeSet, VecDeque};
use alloc::vec::Vec;
use core::hash::Hash;

use hashbrown::HashMap;

/// A map with at most this capacity is not shrunk.
const SHRINK_ABOVE: usize = 4096;
/// The maximum length of a [`RisingSet`]'s queue, which bounds the cost of a removal from its middle.
const QUEUE_LEN: usize = 1024;

/// Returns whether a hash table should shrink, because a burst has passed.
pub(super) fn is_sparse(len: usize, capacity: usize) -> bool {
    capacity > SHRINK_ABOVE && capacity > 8 * len
}

/// A hash map that frees its memory after a burst, and returns keys only in ascending order. The client's
/// behavior therefore never depends on the hash.
#[derive(Debug)]
pub(super) struct IdMap<K, V>(HashMap<K, V>);

impl<K, V> Default for IdMap<K, V> {
    fn default() -> Self {
        Self(HashMap::default())
    }
}

impl<K: Copy + Ord + Hash, V> IdMap<K, V> {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn contains_key(&self, key: &K) -> bool {
        self.0.contains_key(key)
    }

    #[inline]
    pub(super) fn get(&self, key: &K) -> Option<&V> {
        self.0.get(key)
    }

    #[inline]
    pub(super) fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        self.0.get_mut(key)
    }

    #[inline]
    pub(super) fn insert(&mut self, key: K, value: V) -> Option<V> {
        self.0.insert(key, value)
    }

    #[inline]
    pub(super) fn remove(&mut self, key: &K) -> Option<V> {
        if is_sparse(self.len(), self.0.capacity()) {
            self.shrink();
        }
        self.0.remove(key)
    }

    #[cold]
    fn shrink(&mut self) {
        self.0.shrink_to(2 * self.len());
    }

    pub(super) fn any(&self, test: impl FnMut(&V) -> bool) -> bool {
        self.0.values().any(test)
    }

    pub(super) fn all(&self, test: impl FnMut(&V) -> bool) -> bool {
        self.0.values().all(test)
    }

    pub(super) fn count(&self, mut filter: impl FnMut(&V) -> bool) -> usize {
        self.0.values().filter(|value| filter(value)).count()
    }

    /// Returns the keys of the values that match, in ascending order.
    pub(super) fn select(&self, mut filter: impl FnMut(&V) -> bool) -> Vec<K> {
        let mut keys: Vec<K> =
            self.0.iter().filter(|(_, value)| filter(value)).map(|(&key, _)| key).collect();
        keys.sort_unstable();
        keys
    }
}

/// An ordered set that takes constant time if values are inserted and removed in ascending order, as request
/// numbers and deadlines mostly are.
#[derive(Debug)]
pub(super) struct RisingSet<T> {
    /// Ascending.
    queue: VecDeque<T>,
    /// The values that could not be appended to `queue`.
    others: BTreeSet<T>,
}

impl<T> Default for RisingSet<T> {
    fn default() -> Self {
        Self { queue: VecDeque::new(), others: BTreeSet::new() }
    }
}

impl<T: Copy + Ord> RisingSet<T> {
    pub(super) fn len(&self) -> usize {
        self.queue.len() + self.others.len()
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty() && self.others.is_empty()
    }

    #[inline]
    pub(super) fn first(&self) -> Option<T> {
        if self.others.is_empty() { self.queue.front().copied() } else { self.first_of_both() }
    }

    fn first_of_both(&self) -> Option<T> {
        self.queue.front().into_iter().chain(self.others.first()).min().copied()
    }

    #[inline]
    pub(super) fn insert(&mut self, value: T) {
        if self.others.is_empty() && self.can_append(value) {
            self.queue.push_back(value);
        } else {
            self.insert_anywhere(value);
        }
    }

    #[inline]
    fn can_append(&self, value: T) -> bool {
        self.queue.len() < QUEUE_LEN && self.queue.back().is_none_or(|&last| last < value)
    }

    fn insert_anywhere(&mut self, value: T) {
        if self.can_append(value) && !self.others.contains(&value) {
            self.queue.push_back(value);
        } else if self.queue.binary_search(&value).is_err() {
            self.others.insert(value);
        }
    }

    #[inline]
    pub(super) fn remove(&mut self, value: T) {
        if self.queue.front() == Some(&value) {
            self.queue.pop_front();
        } else if !self.is_empty() {
            self.remove_anywhere(value);
        }
    }

    fn remove_anywhere(&mut self, value: T) {
        match self.queue.binary_search(&value) {
            Ok(at) => _ = self.queue.remove(at),
            Err(_) => _ = self.others.remove(&value),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_rising_set_behaves_like_a_btree_set(
            filled in prop_oneof![Just(0), Just(QUEUE_LEN - 3)],
            steps in prop::collection::vec((any::<bool>(), 0..24_usize), 0..200),
        ) {
            let (mut set, mut model) = (RisingSet::default(), BTreeSet::new());
            let fill = (0..filled).map(|value| (true, value));
            let steps = steps.into_iter().map(|(is_insert, value)| (is_insert, value + filled.saturating_sub(8)));
            for (is_insert, value) in fill.chain(steps) {
                if is_insert {
                    set.insert(value);
                    model.insert(value);
                } else {
                    set.remove(value);
                    model.remove(&value);
                }
                prop_assert_eq!((set.first(), set.len()), (model.first().copied(), model.len()));
            }
            for value in model {
                prop_assert_eq!(set.first(), Some(value));
                set.remove(value);
            }
            prop_assert!(set.is_empty());
        }
    }

    #[test]
    fn a_map_lists_keys_in_order_and_shrinks_after_a_burst() {
        let mut map = IdMap::default();
        (0..100_000).for_each(|key| _ = map.insert(key, key));
        (10..100_000).for_each(|key| _ = map.remove(&key));
        assert_eq!(map.select(|value| value % 2 == 1), [1, 3, 5, 7, 9]);
        assert!(map.0.capacity() <= SHRINK_ABOVE);
    }
}
