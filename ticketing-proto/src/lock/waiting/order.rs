//! Queue positions, and the request ids of resumable waiters (`XA-7`).

use alloc::collections::{BTreeMap, BTreeSet};

use super::{ListId, Queue, Timed as _, Waiter, Waiting};
use crate::id::{Position, RequestId};
use crate::label::Label;
use crate::lock::Resumable;
use crate::lock::column::Column;
use crate::lock::registry::Registry;
use crate::time::Instant;

/// The state of a waiter that uses the extended protocol.
#[derive(Debug)]
pub(in crate::lock) struct Request {
    pub(in crate::lock) attempt: u16,
    pub(in crate::lock) label: Option<Label>,
    position: Position,
}

/// The total order by which every queue is sorted. Equal positions sort by arrival.
#[derive(Debug)]
pub(super) struct Order {
    epoch: u64,
    /// The next sequence number. It stays 0, and waiters are not numbered, until the extension is first used.
    next: u64,
    sequences: Column<u64>,
    requests: Registry<Request>,
    /// The places of the waiters that rejoined a queue, by slot and position. Searches start from these.
    rejoined: BTreeMap<(u32, Position), u32>,
    /// The waiters whose timeouts are postponed.
    postponed: BTreeSet<(Position, u32)>,
}

impl Order {
    pub(super) fn new(epoch: u64, seed: [u64; 2]) -> Self {
        Self {
            epoch,
            next: 0,
            sequences: Column::default(),
            requests: Registry::new(seed),
            rejoined: BTreeMap::new(),
            postponed: BTreeSet::new(),
        }
    }

    /// Assigns the next position to a new waiter.
    #[inline(always)]
    pub(super) fn number(&mut self, waiter: u32) {
        if self.next != 0 {
            self.sequences.set(waiter, self.next);
            self.next += 1;
        }
    }

    /// Gives the position of `waiter` to its replacement.
    pub(super) fn transfer(&mut self, waiter: u32, replacement: u32) {
        if self.next != 0 {
            self.sequences.set(replacement, self.sequences.get(waiter));
        }
    }

    pub(super) fn shrink(&mut self, shard: usize, chunks: usize) -> bool {
        self.sequences.shrink(chunks);
        self.requests.shrink(shard, chunks)
    }

    pub(super) fn is_small(&self) -> bool {
        self.requests.is_small()
    }
}

impl Waiting {
    /// Sets the epoch of new positions. There must be no waiters.
    pub(in crate::lock) const fn set_epoch(&mut self, epoch: u64) {
        self.order.epoch = epoch;
    }

    /// Gives distinct positions to all later waiters.
    pub(in crate::lock) fn start_numbering(&mut self) {
        self.order.next = self.order.next.max(1);
    }

    #[inline(always)]
    pub(in crate::lock) fn request_of(&self, waiter: u32) -> Option<&(RequestId, Request)> {
        self.order.requests.get(waiter)
    }

    #[inline(always)]
    pub(in crate::lock) fn find_request(&self, request: RequestId) -> Option<u32> {
        self.order.requests.find(request)
    }

    pub(in crate::lock) fn position_of(&self, waiter: u32) -> Position {
        match self.request_of(waiter) {
            Some((_, request)) => request.position,
            None => Position::new(self.order.epoch, self.order.sequences.get(waiter)),
        }
    }

    /// Makes a new waiter resumable. If `position` is not its own, it must then [rejoin](Self::rejoin) its queues.
    pub(in crate::lock) fn register(&mut self, waiter: u32, copy: &Resumable<'_>, position: Position) {
        let request = Request {
            attempt: copy.attempt,
            label: copy.label.clone().filter(|label| !label.is_empty()),
            position,
        };
        self.order.requests.insert(&[waiter], copy.request, request);
    }

    /// Moves the last entry of `queue` forward to its position.
    ///
    /// The search runs inwards from the nearest rejoined waiters on both sides. It costs the smaller part of the
    /// gap that it splits, so rebuilding a queue in any order takes O(n log n) steps.
    pub(in crate::lock) fn rejoin(&mut self, queue: &mut Queue) {
        let place = queue.list.last().expect("the waiter has just joined");
        let Waiter { slot, in_queue, .. } = self.waiters[place];
        queue.list.remove(&mut self.waiters, in_queue, |waiter| &mut waiter.in_queue);
        let position = self.position_of(self.who(place));
        let key = (slot, position);
        let in_this_queue =
            |(&(other, _), &place): (&(u32, Position), &u32)| (other == slot).then_some(place);
        let rejoined = &self.order.rejoined;
        let mut front = rejoined.range(..=key).next_back().and_then(in_this_queue);
        let later = rejoined.range(key..).find(|&(&other, _)| other != key).and_then(in_this_queue);
        let mut back = later.or(queue.list.last());
        let is_later = |&place: &u32| self.position_of(self.who(place)) > position;
        let previous = loop {
            let Some(later) = back.filter(is_later) else { break back };
            back = self.waiters[later].in_queue.prev();
            match front.map_or(queue.list.first(), |front| self.behind(front)) {
                Some(next) if !is_later(&next) => front = Some(next),
                _ => break front,
            }
        };
        queue.list.insert_after(&mut self.waiters, previous, place, |waiter| &mut waiter.in_queue);
        self.order.rejoined.insert(key, place);
    }

    /// Cancels a waiter's timer, and lists the waiter in [`first_postponed`](Self::first_postponed) instead.
    pub(in crate::lock) fn postpone(&mut self, now: Instant, waiter: u32) {
        let waited = core::time::Duration::from_nanos(self.waited(now, waiter));
        let arrival = Instant::from_origin(now.since_origin().saturating_sub(waited));
        let Waiter { list, in_timeouts, .. } = self.waiters[waiter];
        self.timeouts.cancel(&mut self.waiters, list, in_timeouts);
        self.endless.push(&mut self.waiters, waiter, Waiter::links);
        let seats = self.seated.get(&waiter).map_or(&[][..], |seats| &seats.places);
        for &place in seats.iter().chain([&waiter]) {
            let entry = &mut self.waiters[place];
            (entry.deadline, entry.list) = (arrival, ListId::NONE);
        }
        self.order.postponed.insert((self.position_of(waiter), waiter));
    }

    pub(in crate::lock) fn is_postponed(&self, waiter: u32) -> bool {
        self.order.postponed.contains(&(self.position_of(waiter), waiter))
    }

    pub(in crate::lock) fn first_postponed(&self) -> Option<u32> {
        self.order.postponed.first().map(|&(_, waiter)| waiter)
    }

    /// Removes a waiter that is about to leave `places` from the order.
    #[inline(always)]
    pub(super) fn unregister(&mut self, waiter: u32, places: &[u32]) {
        if self.order.next != 0 {
            self.unregister_numbered(waiter, places);
        }
    }

    #[inline(never)]
    fn unregister_numbered(&mut self, waiter: u32, places: &[u32]) {
        if !self.order.rejoined.is_empty() || !self.order.postponed.is_empty() {
            let position = self.position_of(waiter);
            self.order.postponed.remove(&(position, waiter));
            for place in places {
                let key = (self.waiters[*place].slot, position);
                if self.order.rejoined.get(&key) == Some(place) {
                    self.order.rejoined.remove(&key);
                }
            }
        }
        self.order.requests.remove(&[waiter], |_| ());
    }
}
