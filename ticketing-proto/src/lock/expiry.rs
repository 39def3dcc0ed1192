//! Timers for leases and waits (`OP-6`, `EX-1`). Setting or cancelling one takes constant time, unless it is
//! the first of its duration.

use alloc::vec;
use alloc::vec::Vec;
use core::time::Duration;

use hashbrown::HashTable;

use super::list::{Links, List};
use super::slab::Slab;
use crate::time::{Instant, saturating_nanos};

/// Durations of whole seconds below this have preallocated lists, because nearly all requests use them.
const PREALLOCATED: u16 = 256;
/// The number of lists for other durations that are kept for reuse when they become empty.
const MAX_SPARE_LISTS: usize = 64;
/// The span of an unused list. Real spans are capped one nanosecond below it.
const VACANT: u64 = u64::MAX;

/// A value with a deadline.
pub(super) trait Timed {
    fn deadline(&self) -> Instant;
    fn set_timer(&mut self, list: ListId, deadline: Instant);
    fn links(&mut self) -> &mut Links;
}

/// Identifies the list of one duration. It is valid while the list is not empty.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct ListId(u16);

impl ListId {
    /// No list. Using 0 leaves an id for every lease from 1 to 65,535 s.
    pub(super) const NONE: Self = Self(0);
}

/// The deadlines of a slab's values.
///
/// Each duration in use has a FIFO list, which is sorted because time is monotonic. A heap orders the heads
/// of the lists. On a tie, the longer duration comes first, because it was set earlier. There are at most
/// 65,535 lists.
#[derive(Debug)]
pub(super) struct Deadlines {
    lists: Vec<List>,
    /// Each list's duration and position in the heap.
    infos: Vec<ListInfo>,
    /// A binary heap of the heads of the non-empty lists.
    heads: Vec<Head>,
    /// The lists that are not preallocated, by duration.
    by_span: HashTable<u16>,
    /// The ids of the unused lists.
    vacant: Vec<u16>,
    /// The odd, secret multiplier for hashing durations, which clients choose.
    mixer: u64,
}

#[derive(Debug)]
struct ListInfo {
    /// The duration in nanoseconds, or `VACANT`.
    span: u64,
    /// The index of the list's head in the heap. It is valid only while the list is not empty.
    head_at: u16,
}

#[derive(Clone, Copy, Debug)]
struct Head {
    deadline: Instant,
    span: u64,
    list: u16,
}

impl Head {
    /// Orders by deadline, then by arrival.
    #[inline]
    fn is_before(&self, other: &Self) -> bool {
        self.deadline < other.deadline || self.deadline == other.deadline && self.span > other.span
    }
}

/// Returns the nanoseconds since a timer was started, given its duration `span` and its deadline.
pub(super) const fn elapsed(span: u64, deadline: Instant, now: Instant) -> u64 {
    span.saturating_sub(deadline.nanos_since(now)) + now.nanos_since(deadline)
}

impl Deadlines {
    /// Creates an empty set of timers. `seed` is for hashing durations.
    pub(super) fn new(seed: u64) -> Self {
        Self {
            lists: vec![List::EMPTY; usize::from(PREALLOCATED)],
            // List 0 is `ListId::NONE` and stays empty.
            infos: (0..PREALLOCATED).map(|secs| ListInfo { span: nanos_of(secs), head_at: 0 }).collect(),
            heads: Vec::new(),
            by_span: HashTable::new(),
            vacant: Vec::new(),
            mixer: seed | 1,
        }
    }

    #[inline]
    pub(super) fn earliest(&self) -> Option<Instant> {
        self.heads.first().map(|head| head.deadline)
    }

    /// Returns the latest deadline. Visits the tail of each list.
    pub(super) fn latest<T: Timed>(&self, slab: &Slab<T>) -> Option<Instant> {
        let last = |head: &Head| self.lists[usize::from(head.list)].last();
        self.heads.iter().filter_map(last).map(|index| slab[index].deadline()).max()
    }

    /// Returns the value with the earliest deadline, if that is due.
    #[inline]
    pub(super) fn first_due(&self, now: Instant) -> Option<u32> {
        let head = self.heads.first().filter(|head| head.deadline <= now)?;
        self.lists[usize::from(head.list)].first()
    }

    /// Returns whether `self` has a deadline, and `other` has none that is earlier.
    #[inline]
    pub(super) fn is_first(&self, other: &Self) -> bool {
        match (self.earliest(), other.earliest()) {
            (Some(here), Some(there)) => here <= there,
            (here, _) => here.is_some(),
        }
    }

    /// Returns the nanoseconds since the oldest timer was started. Visits the head of each list.
    pub(super) fn longest_elapsed(&self, now: Instant) -> Option<u64> {
        self.heads.iter().map(|head| elapsed(head.span, head.deadline, now)).max()
    }

    /// Returns the value with the earliest deadline.
    pub(super) fn first(&self) -> Option<u32> {
        self.lists[usize::from(self.heads.first()?.list)].first()
    }

    /// Returns the list for a timer that is about to be set, or `None` if all lists are taken by other
    /// durations.
    #[inline]
    pub(super) fn list_for(&mut self, span: Duration) -> Option<ListId> {
        if span.subsec_nanos() == 0 && (1..u64::from(PREALLOCATED)).contains(&span.as_secs()) {
            return Some(ListId(span.as_secs() as u16));
        }
        self.find_or_make(saturating_nanos(span).min(VACANT - 1))
    }

    /// Returns the duration of a list in nanoseconds.
    pub(super) fn span(&self, list: ListId) -> u64 {
        self.infos[usize::from(list.0)].span
    }

    /// Starts the timer of a value that is in no list.
    #[cfg_attr(not(ticketing_small), inline(always))]
    pub(super) fn set<T: Timed>(&mut self, slab: &mut Slab<T>, index: u32, list: ListId, deadline: Instant) {
        let values = &mut self.lists[usize::from(list.0)];
        let was_empty = values.is_empty();
        debug_assert!(values.last().is_none_or(|last| slab[last].deadline() <= deadline));
        values.push_with(slab, index, T::links, |value| value.set_timer(list, deadline));
        if was_empty {
            self.add_head(list, deadline);
        }
    }

    /// Cancels the timer of the value that has `links` in `list`.
    #[cfg_attr(not(ticketing_small), inline(always))]
    pub(super) fn cancel<T: Timed>(&mut self, slab: &mut Slab<T>, list: ListId, links: Links) {
        let values = &mut self.lists[usize::from(list.0)];
        values.remove(slab, links, T::links);
        if links.is_first() {
            let next = values.first().map(|first| slab[first].deadline());
            self.change_head(list, next);
        }
    }

    fn find_or_make(&mut self, span: u64) -> Option<ListId> {
        let hash = hash(self.mixer, span);
        let found = self.by_span.find(hash, |&list| self.infos[usize::from(list)].span == span);
        found.copied().or_else(|| self.make(span, hash)).map(ListId)
    }

    fn make(&mut self, span: u64, hash: u64) -> Option<u16> {
        let number = match self.vacant.pop() {
            Some(number) => number,
            None => {
                let number = u16::try_from(self.lists.len()).ok()?;
                self.lists.push(List::EMPTY);
                self.infos.push(ListInfo { span: VACANT, head_at: 0 });
                number
            }
        };
        self.infos[usize::from(number)].span = span;
        let Self { infos, by_span, mixer, .. } = self;
        by_span.insert_unique(hash, number, |&list| self::hash(*mixer, infos[usize::from(list)].span));
        Some(number)
    }

    /// Adds a list that has received its first value to the heap.
    #[inline(never)]
    fn add_head(&mut self, list: ListId, deadline: Instant) {
        let at = self.heads.len();
        let head = Head { deadline, span: self.infos[usize::from(list.0)].span, list: list.0 };
        self.heads.push(head);
        self.sift_up(at, head);
    }

    /// Updates the heap after the first value of a list was removed.
    #[inline(never)]
    fn change_head(&mut self, list: ListId, next: Option<Instant>) {
        let at = usize::from(self.infos[usize::from(list.0)].head_at);
        match next {
            Some(deadline) => {
                let head = &mut self.heads[at];
                if head.deadline < deadline {
                    let head = Head { deadline, ..*head };
                    self.sift_down(at, head);
                }
            }
            None => {
                self.remove_head(at);
                self.retire(list);
            }
        }
    }

    fn remove_head(&mut self, at: usize) {
        let Some(last) = self.heads.pop().filter(|_| at < self.heads.len()) else { return };
        if at > 0 && last.is_before(&self.heads[(at - 1) / 2]) {
            self.sift_up(at, last);
        } else {
            self.sift_down(at, last);
        }
    }

    /// Frees an empty list if too many exist.
    fn retire(&mut self, list: ListId) {
        if self.heads.is_empty() && self.lists.len() > usize::from(PREALLOCATED) + MAX_SPARE_LISTS {
            *self = Self::new(self.mixer);
            return;
        }
        if list.0 < PREALLOCATED || self.by_span.len() <= MAX_SPARE_LISTS {
            return;
        }
        let hash = hash(self.mixer, self.infos[usize::from(list.0)].span);
        if let Ok(entry) = self.by_span.find_entry(hash, |&other| other == list.0) {
            entry.remove();
        }
        self.infos[usize::from(list.0)].span = VACANT;
        self.vacant.push(list.0);
    }

    fn sift_up(&mut self, mut at: usize, head: Head) {
        while at > 0 && head.is_before(&self.heads[(at - 1) / 2]) {
            self.put(at, self.heads[(at - 1) / 2]);
            at = (at - 1) / 2;
        }
        self.put(at, head);
    }

    fn sift_down(&mut self, mut at: usize, head: Head) {
        loop {
            let [left, right] = [2 * at + 1, 2 * at + 2];
            let Some(first) = self.heads.get(left) else { break };
            let child =
                if self.heads.get(right).is_some_and(|other| other.is_before(first)) { right } else { left };
            if !self.heads[child].is_before(&head) {
                break;
            }
            self.put(at, self.heads[child]);
            at = child;
        }
        self.put(at, head);
    }

    /// Stores a head in the heap and records its position.
    #[inline]
    fn put(&mut self, at: usize, head: Head) {
        self.heads[at] = head;
        self.infos[usize::from(head.list)].head_at = at as u16;
    }
}

const fn nanos_of(secs: u16) -> u64 {
    secs as u64 * 1_000_000_000
}

/// Hashes a duration. The rotation moves well-mixed bits to the low end, which selects the bucket.
#[inline]
const fn hash(mixer: u64, span: u64) -> u64 {
    span.wrapping_mul(mixer).rotate_left(26)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    struct Value {
        deadline: Instant,
        list: ListId,
        links: Links,
    }

    impl Timed for Value {
        fn deadline(&self) -> Instant {
            self.deadline
        }

        fn set_timer(&mut self, list: ListId, deadline: Instant) {
            (self.list, self.deadline) = (list, deadline);
        }

        fn links(&mut self) -> &mut Links {
            &mut self.links
        }
    }

    const fn at(nanos: u64) -> Instant {
        Instant::from_origin(Duration::from_nanos(nanos))
    }

    const fn nanos(instant: Instant) -> u64 {
        instant.since_origin().as_nanos() as u64
    }

    #[derive(Default)]
    struct Model {
        now: u64,
        random: u64,
        order: Vec<(u64, u64, u32)>,
    }

    impl Model {
        fn random(&mut self, below: u64) -> u64 {
            self.random = self.random.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(0x1405_7b7e_f767_814f);
            (self.random >> 33) % below
        }
    }

    fn set(deadlines: &mut Deadlines, slab: &mut Slab<Value>, now: u64, span: u64) -> Option<u32> {
        let list = deadlines.list_for(Duration::from_nanos(span))?;
        let deadline = at(now.saturating_add(span));
        let index = slab.insert(Value { deadline, list, links: Links::NONE });
        deadlines.set(slab, index, list, deadline);
        Some(index)
    }

    fn cancel(deadlines: &mut Deadlines, slab: &mut Slab<Value>, index: u32) {
        let Value { list, links, .. } = slab[index];
        deadlines.cancel(slab, list, links);
        slab.remove(index);
    }

    #[test]
    fn the_earliest_deadline_is_first_after_random_operations() {
        // Covers few durations, all preallocated ones, and many in milliseconds.
        for (durations, unit) in [(3, SECOND), (256, SECOND), (100_000, SECOND / 1000)] {
            let (mut deadlines, mut slab, mut model) =
                (Deadlines::new(durations), Slab::new(), Model::default());
            for arrival in 0..3000 {
                // Coarse steps, so that many deadlines are equal.
                model.now += model.random(3) / 2 * unit;
                let span = model.random(durations) * unit;
                let index = set(&mut deadlines, &mut slab, model.now, span).unwrap();
                model.order.push((model.now + span, arrival, index));
                for _ in 0..model.random(3) {
                    if model.random(2) == 0 && !model.order.is_empty() {
                        let at = model.random(model.order.len() as u64) as usize;
                        let (_, _, index) = model.order.swap_remove(at);
                        cancel(&mut deadlines, &mut slab, index);
                    }
                    let first = model.order.iter().min().copied();
                    assert_eq!(deadlines.first(), first.map(|(_, _, index)| index));
                    assert_eq!(deadlines.earliest().map(nanos), first.map(|(deadline, ..)| deadline));
                }
            }
        }
    }

    #[test]
    fn a_timer_set_after_all_were_cancelled_is_found() {
        let (mut deadlines, mut slab) = (Deadlines::new(1), Slab::new());
        let far = set(&mut deadlines, &mut slab, 0, 65_535 * SECOND).unwrap();
        assert_eq!(deadlines.first(), Some(far));
        let near = set(&mut deadlines, &mut slab, 0, SECOND).unwrap();
        assert_eq!(deadlines.first(), Some(near));
        cancel(&mut deadlines, &mut slab, near);
        cancel(&mut deadlines, &mut slab, far);
        assert_eq!((deadlines.first(), deadlines.earliest()), (None, None));
        assert_eq!(deadlines.first_due(at(u64::MAX)), None);
        let next = set(&mut deadlines, &mut slab, 0, 3 * SECOND).unwrap();
        assert_eq!(deadlines.first(), Some(next));
        assert_eq!(deadlines.first_due(at(3 * SECOND)), Some(next));
        assert_eq!(deadlines.first_due(at(3 * SECOND - 1)), None);
    }

    #[test]
    fn a_saturated_deadline_is_still_due() {
        let (mut deadlines, mut slab) = (Deadlines::new(1), Slab::new());
        let end = at(u64::MAX);
        let index = set(&mut deadlines, &mut slab, u64::MAX, u64::MAX);
        assert_eq!(deadlines.first(), index);
        assert_eq!(deadlines.first_due(end), index);
    }

    #[test]
    fn lists_are_limited_to_65_535_and_freed_when_unused() {
        let (mut deadlines, mut slab) = (Deadlines::new(0x1234_5678_9abc_def1), Slab::new());
        let indices: Vec<u32> = (1..=65_535)
            .map(|span| set(&mut deadlines, &mut slab, 0, span * SECOND).expect("there is room"))
            .collect();
        assert_eq!(set(&mut deadlines, &mut slab, 0, 1), None);
        assert!(set(&mut deadlines, &mut slab, 0, SECOND).is_some(), "a duration in use needs no new list");
        for (span, &index) in indices.iter().enumerate() {
            assert_eq!(deadlines.earliest().map(nanos), Some((span as u64 + 1) * SECOND));
            cancel(&mut deadlines, &mut slab, index);
            if span == 0 {
                let last = deadlines.first().unwrap();
                cancel(&mut deadlines, &mut slab, last);
            }
            assert!(deadlines.by_span.len() <= 65_535 - span + MAX_SPARE_LISTS);
        }
        assert!(deadlines.lists.capacity() <= 256, "the lists are freed");
        for round in 0..10_000 {
            let far = set(&mut deadlines, &mut slab, 0, u64::MAX).unwrap();
            let near = set(&mut deadlines, &mut slab, 0, round % 1000 * SECOND).unwrap();
            assert_eq!(deadlines.first(), Some(near));
            cancel(&mut deadlines, &mut slab, near);
            assert!(deadlines.by_span.len() <= MAX_SPARE_LISTS + 1);
            cancel(&mut deadlines, &mut slab, far);
        }
    }
}
