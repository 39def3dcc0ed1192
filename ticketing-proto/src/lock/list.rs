//! Intrusive doubly linked lists over the values of a slab.

use super::slab::{NONE, Slab};

/// A value's neighbours in one list. Packed, so that it adds no padding.
#[derive(Clone, Copy, Debug)]
#[repr(Rust, packed(2))]
pub(super) struct Links {
    prev: u32,
    next: u32,
}

impl Links {
    /// The links of a value that is in no list.
    pub(super) const NONE: Self = Self { prev: NONE, next: NONE };

    pub(super) const fn next(self) -> Option<u32> {
        if self.next == NONE { None } else { Some(self.next) }
    }

    /// Returns whether these are the links of the first value of a [`List`].
    pub(super) const fn is_first(self) -> bool {
        self.prev == NONE
    }
}

/// A FIFO list with constant-time removal from any position.
///
/// A value can be in several lists, so each method takes a `links` function that selects this list's links.
#[derive(Clone, Copy, Debug)]
#[repr(Rust, packed(2))]
pub(super) struct List {
    head: u32,
    tail: u32,
}

impl List {
    pub(super) const EMPTY: Self = Self { head: NONE, tail: NONE };

    pub(super) const fn first(&self) -> Option<u32> {
        if self.head == NONE { None } else { Some(self.head) }
    }

    pub(super) const fn last(&self) -> Option<u32> {
        if self.tail == NONE { None } else { Some(self.tail) }
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.head == NONE
    }

    #[inline]
    pub(super) fn push<T>(&mut self, slab: &mut Slab<T>, index: u32, links: impl Fn(&mut T) -> &mut Links) {
        self.push_with(slab, index, links, |_| ());
    }

    /// Like [`push`](Self::push), and passes the value to `update` without looking it up again.
    #[cfg_attr(not(ticketing_small), inline(always))]
    pub(super) fn push_with<T>(
        &mut self,
        slab: &mut Slab<T>,
        index: u32,
        links: impl Fn(&mut T) -> &mut Links,
        update: impl FnOnce(&mut T),
    ) {
        let value = &mut slab[index];
        update(value);
        *links(value) = Links { prev: self.tail, next: NONE };
        match self.last() {
            Some(tail) => links(&mut slab[tail]).next = index,
            None => self.head = index,
        }
        self.tail = index;
    }

    /// Unlinks the value that has the links `gone`.
    #[cfg_attr(not(ticketing_small), inline(always))]
    pub(super) fn remove<T>(
        &mut self,
        slab: &mut Slab<T>,
        gone: Links,
        links: impl Fn(&mut T) -> &mut Links,
    ) {
        let Links { prev, next } = gone;
        if prev == NONE {
            self.head = next;
        } else {
            links(&mut slab[prev]).next = next;
        }
        if next == NONE {
            self.tail = prev;
        } else {
            links(&mut slab[next]).prev = prev;
        }
    }
}

/// A list that knows its length. To fit in 8 bytes, it stores its last index as the `prev` of its first
/// value.
#[derive(Clone, Copy, Debug)]
#[repr(Rust, packed(2))]
pub(super) struct Queue {
    head: u32,
    len: u32,
}

impl Queue {
    pub(super) const EMPTY: Self = Self { head: NONE, len: 0 };

    pub(super) const fn first(self) -> Option<u32> {
        if self.head == NONE { None } else { Some(self.head) }
    }

    pub(super) fn last<T>(self, slab: &mut Slab<T>, links: impl Fn(&mut T) -> &mut Links) -> Option<u32> {
        self.first().map(|first| links(&mut slab[first]).prev)
    }

    /// Returns the predecessor of the value at `index`, which has `links`.
    pub(super) const fn before(self, index: u32, links: Links) -> Option<u32> {
        if index == self.head { None } else { Some(links.prev) }
    }

    pub(super) const fn is_empty(self) -> bool {
        self.head == NONE
    }

    pub(super) const fn len(self) -> u32 {
        self.len
    }

    /// Inserts `index` after `previous`, or at the front if that is `None`.
    pub(super) fn insert_after<T>(
        &mut self,
        slab: &mut Slab<T>,
        previous: Option<u32>,
        index: u32,
        links: impl Fn(&mut T) -> &mut Links,
    ) {
        let prev = previous.or_else(|| self.last(slab, &links)).unwrap_or(index);
        let next = previous.map_or(self.head, |previous| links(&mut slab[previous]).next);
        *links(&mut slab[index]) = Links { prev, next };
        match previous {
            Some(previous) => links(&mut slab[previous]).next = index,
            None => self.head = index,
        }
        links(&mut slab[if next == NONE { self.head } else { next }]).prev = index;
        self.len += 1;
    }

    /// Unlinks the value at `index`, which has the links `gone`.
    #[cfg_attr(not(ticketing_small), inline(always))]
    pub(super) fn remove<T>(
        &mut self,
        slab: &mut Slab<T>,
        index: u32,
        gone: Links,
        links: impl Fn(&mut T) -> &mut Links,
    ) {
        match self.before(index, gone) {
            Some(previous) => links(&mut slab[previous]).next = gone.next,
            None => self.head = gone.next,
        }
        if let Some(next) = gone.next().or(self.first()) {
            links(&mut slab[next]).prev = gone.prev;
        }
        self.len -= 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;

    fn drain(mut list: List, slab: &mut Slab<Links>) -> Vec<u32> {
        let mut order = Vec::new();
        while let Some(first) = list.first() {
            let gone = slab[first];
            list.remove(slab, gone, |links| links);
            order.push(first);
        }
        assert_eq!(list.last(), None);
        order
    }

    #[test]
    fn removal_from_any_position_keeps_the_order() {
        let mut slab = Slab::new();
        let mut list = List::EMPTY;
        let indices: Vec<u32> = (0..5).map(|_| slab.insert(Links::NONE)).collect();
        for &index in &indices {
            list.push(&mut slab, index, |links| links);
        }
        for at in [2, 0, 4] {
            let gone = slab[indices[at]];
            list.remove(&mut slab, gone, |links| links);
        }
        list.push(&mut slab, indices[0], |links| links);
        assert_eq!(drain(list, &mut slab), [indices[1], indices[3], indices[0]]);
    }
}
