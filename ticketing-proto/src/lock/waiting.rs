//! Waiters, their timers, and their places in the keys' FIFO queues (`OP-9`).

mod order;

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use core::time::Duration;

use super::expiry::{Deadlines, ListId, Timed, elapsed};
use super::index::{Found, Index};
use super::leases::KeyEntries;
use super::list::{Links, List};
use super::record::{KeyId, Owner, Terms};
use super::request::{Kind, Request};
use super::slab::{NONE, Slab};
use super::{Acquire, Resumable};
use crate::id::{ConnectionId, RequestId};
use crate::limits::LeaseSecs;
use crate::time::Instant;

use order::Order;
pub(super) use order::QueuedCopy;

/// All waiters. Joining and leaving a queue take constant time.
///
/// A *direct* waiter waits for one held key and is its own queue entry. Any other waiter is *linked* to a
/// separate entry in the queue of each of its keys.
#[derive(Debug)]
pub(super) struct Waiting {
    /// Waiters and queue entries.
    waiters: Slab<Waiter>,
    timeouts: Deadlines,
    /// The waiters without a deadline.
    untimed: List,
    linked: BTreeMap<u32, Linked>,
    /// The waiters of [`acquire_once`](super::Backend::acquire_once), by key and id.
    retryable: BTreeMap<(KeyId, u64), u32>,
    connections: Slab<Connection>,
    by_id: Index,
    order: Order,
}

/// A waiter, or a queue entry of a linked waiter. Packed into 52 bytes.
#[derive(Clone, Copy, Debug)]
#[repr(Rust, packed(4))]
struct Waiter {
    /// The request's id. In a queue entry, the index of its waiter.
    id: u64,
    /// The deadline, or the arrival time of a waiter without one.
    deadline: Instant,
    /// `NONE` in a queue entry.
    connection: u32,
    /// `NONE` in a linked waiter.
    key: KeyId,
    in_queue: Links,
    in_connection: Links,
    /// The links in the deadline's list, or in `untimed`.
    in_timeouts: Links,
    list: ListId,
    lease: LeaseSecs,
}

#[derive(Debug)]
struct Linked {
    /// The queue entries, in key order.
    entries: Box<[u32]>,
    is_set: bool,
    is_retryable: bool,
}

/// The addressee of a waiter's reply.
#[derive(Clone, Copy, Debug)]
pub(super) struct Recipient {
    pub(super) connection: ConnectionId,
    pub(super) id: u64,
    /// The first key.
    pub(super) key: KeyId,
    pub(super) is_set: bool,
    /// `None` in the base protocols.
    pub(super) request: Option<RequestId>,
    pub(super) is_shared: bool,
}

/// A connection that has waiters.
#[derive(Debug)]
struct Connection {
    id: ConnectionId,
    waiters: List,
}

impl Waiter {
    const UNATTACHED: Self = Self {
        id: 0,
        deadline: Instant::ORIGIN,
        connection: NONE,
        key: KeyId::NONE,
        in_queue: Links::NONE,
        in_connection: Links::NONE,
        in_timeouts: Links::NONE,
        list: ListId::NONE,
        lease: LeaseSecs::MIN,
    };

    const fn queue_links(&mut self) -> &mut Links {
        &mut self.in_queue
    }
}

impl Timed for Waiter {
    fn deadline(&self) -> Instant {
        self.deadline
    }

    fn set_timer(&mut self, list: ListId, deadline: Instant) {
        self.list = list;
        self.deadline = deadline;
    }

    fn links(&mut self) -> &mut Links {
        &mut self.in_timeouts
    }
}

impl Waiting {
    /// Creates an empty set of waiters. `seed` is for hashing waits and request ids.
    pub(super) fn new(epoch: u64, seed: [u64; 2]) -> Self {
        Self {
            waiters: Slab::new(),
            timeouts: Deadlines::new(seed[1]),
            untimed: List::EMPTY,
            linked: BTreeMap::new(),
            retryable: BTreeMap::new(),
            connections: Slab::new(),
            by_id: Index::new(),
            order: Order::new(epoch, seed),
        }
    }

    pub(super) const fn timeouts(&self) -> &Deadlines {
        &self.timeouts
    }

    #[inline]
    pub(super) fn has_linked(&self) -> bool {
        !self.linked.is_empty()
    }

    /// Returns the key of a direct waiter.
    #[inline]
    pub(super) fn direct_key(&self, waiter: u32) -> Option<KeyId> {
        Some(self.waiters[waiter].key).filter(|&key| key != KeyId::NONE)
    }

    /// Returns a waiter's keys in ascending order.
    pub(super) fn keys_of(&self, waiter: u32) -> impl Iterator<Item = KeyId> {
        let entries = self.linked.get(&waiter).map_or(&[][..], |linked| &linked.entries);
        self.direct_key(waiter).into_iter().chain(entries.iter().map(|&entry| self.waiters[entry].key))
    }

    /// Returns where to send a waiter's reply. `copy` must be its [copy](Self::copy_of).
    #[cfg_attr(not(ticketing_small), inline(always))]
    pub(super) fn recipient(&self, waiter: u32, copy: Option<&QueuedCopy>) -> Recipient {
        let (connection, id) = self.origin(waiter);
        let (key, is_set) = match self.direct_key(waiter) {
            Some(key) => (key, false),
            None => (self.waiters[self.linked[&waiter].entries[0]].key, self.linked[&waiter].is_set),
        };
        let is_shared = copy.is_some_and(|copy| copy.attempt == Resumable::SHARED_ATTEMPT);
        Recipient { connection, id, key, is_set, request: copy.map(|copy| copy.request), is_shared }
    }

    /// Returns the waiter that a queue entry belongs to.
    #[inline]
    pub(super) fn waiter_at(&self, entry: u32) -> u32 {
        let Waiter { id, connection, .. } = self.waiters[entry];
        if connection == NONE { id as u32 } else { entry }
    }

    /// Returns the waiters in the queue that starts with the entry `first`.
    pub(super) fn in_queue(&self, first: Option<u32>) -> impl Iterator<Item = u32> {
        core::iter::successors(first, |&entry| self.next_entry(entry)).map(|entry| self.waiter_at(entry))
    }

    /// Returns the deadline of a waiter, or of the waiter that a queue entry belongs to.
    #[inline]
    pub(super) fn deadline_at(&self, entry: u32) -> Option<Instant> {
        let mut waiter = &self.waiters[entry];
        if waiter.connection == NONE {
            waiter = &self.waiters[waiter.id as u32];
        }
        let Waiter { deadline, list, .. } = *waiter;
        (list != ListId::NONE).then_some(deadline)
    }

    /// Returns the waiter with the earliest deadline, or else the oldest one without a deadline.
    pub(super) fn first(&self) -> Option<u32> {
        self.timeouts.first().or_else(|| self.untimed.first())
    }

    /// Returns the nanoseconds since a waiter's latest copy arrived.
    #[inline]
    pub(super) fn waited(&self, now: Instant, waiter: u32) -> u64 {
        let Waiter { deadline, list, .. } = self.waiters[waiter];
        let span = if list == ListId::NONE { 0 } else { self.timeouts.span(list) };
        elapsed(span, deadline, now)
    }

    /// Returns all waiters, in no particular order.
    pub(super) fn all(&self) -> impl Iterator<Item = u32> {
        self.waiters.iter().filter(|(_, waiter)| waiter.connection != NONE).map(|(index, _)| index)
    }

    /// Returns the nanoseconds since the oldest waiter arrived.
    pub(super) fn longest(&self, now: Instant) -> Option<u64> {
        let untimed = self.untimed.first().map(|waiter| self.waited(now, waiter));
        self.timeouts.longest_elapsed(now).into_iter().chain(untimed).chain(self.longest_replaced(now)).max()
    }

    /// Returns a waiter's connection, and the id of its request there.
    #[inline]
    pub(super) fn origin(&self, waiter: u32) -> (ConnectionId, u64) {
        let Waiter { id, connection, .. } = self.waiters[waiter];
        (self.connections[connection].id, id)
    }

    #[inline]
    pub(super) fn lease_of(&self, waiter: u32) -> LeaseSecs {
        self.waiters[waiter].lease
    }

    /// Returns the terms of the hold that a waiter asks for. `copy` must be its [copy](Self::copy_of).
    #[cfg_attr(not(ticketing_small), inline(always))]
    pub(super) fn terms_of(&self, waiter: u32, copy: Option<QueuedCopy>) -> Terms {
        let lease = self.lease_of(waiter);
        if let Some(QueuedCopy { request, label, attempt, limit, .. }) = copy {
            return Terms::extended(lease, request, label, attempt).with_limit(limit);
        }
        if self.direct_key(waiter).is_none() && self.linked[&waiter].is_retryable {
            let (connection, id) = self.origin(waiter);
            return Terms::new(lease, Owner::Retryable { id, connection });
        }
        Terms::new(lease, Owner::Anonymous)
    }

    /// Returns the oldest waiter of a connection.
    pub(super) fn waiter_of(&self, connection: ConnectionId) -> Option<u32> {
        self.connections[self.find(connection)?.index].waiters.first()
    }

    pub(super) fn find_retryable(&self, key: KeyId, id: u64) -> Option<u32> {
        self.retryable.get(&(key, id)).copied()
    }

    /// Prepares a timer for the next call to [`join`](Self::join) or [`replace`](Self::replace). Returns
    /// `false` if too many distinct waits are in use.
    pub(super) fn prepare_timer(&mut self, wait: Option<Duration>) -> bool {
        wait.is_none_or(|wait| self.timeouts.list_for(wait).is_some())
    }

    /// Adds a waiter to the queues of `keys`. It is last in each, unless it resumes an earlier position.
    pub(super) fn join(
        &mut self,
        now: Instant,
        queues: &mut KeyEntries,
        request: Request<'_>,
        keys: &[KeyId],
        is_direct: bool,
    ) -> u32 {
        let waiter = self.waiters.insert(Waiter::UNATTACHED);
        self.attach(now, waiter, request.acquire);
        let earlier = self.assign_position(waiter, request.kind);
        let mut link = |this: &mut Self, entry: u32, key: KeyId| {
            this.waiters[entry].key = key;
            let queue = &mut queues[key.0].local.queue;
            let last = queue.last(&mut this.waiters, Waiter::queue_links);
            let previous = earlier.map_or(last, |position| this.rejoin(*queue, last, (key, position), entry));
            queue.insert_after(&mut this.waiters, previous, entry, Waiter::queue_links);
            entry
        };
        if is_direct {
            return link(self, waiter, keys[0]);
        }
        let entries = keys.iter().map(|&key| {
            let entry = self.waiters.insert(Waiter { id: waiter.into(), ..Waiter::UNATTACHED });
            link(self, entry, key)
        });
        let is_set = matches!(request.kind, Kind::Set);
        let is_retryable = matches!(request.kind, Kind::Once);
        let linked = Linked { entries: entries.collect(), is_set, is_retryable };
        self.linked.insert(waiter, linked);
        if is_retryable {
            self.retryable.insert((keys[0], request.acquire.id), waiter);
        }
        waiter
    }

    /// Hands a waiter's place in its queues to a retry of the same request.
    pub(super) fn replace(&mut self, now: Instant, waiter: u32, request: Request<'_>) {
        self.keep_arrival(now, waiter);
        self.detach(self.waiters[waiter]);
        self.attach(now, waiter, request.acquire);
        self.keep_position(waiter, request.kind);
    }

    /// Removes a waiter from all its queues.
    #[cfg_attr(not(ticketing_small), inline(always))]
    pub(super) fn leave(&mut self, queues: &mut KeyEntries, waiter: u32) {
        self.unregister(waiter);
        let left = self.waiters.remove(waiter);
        match left.key {
            KeyId::NONE => self.unlink(queues, waiter, left.id),
            key => queues[key.0].local.queue.remove(
                &mut self.waiters,
                waiter,
                left.in_queue,
                Waiter::queue_links,
            ),
        }
        self.detach(left);
    }

    /// Frees excess memory in one shard of the indexes, and returns whether there was any.
    pub(super) fn shrink(&mut self, shard: usize) -> bool {
        self.by_id.shrink(shard) | self.order.shrink(shard, self.waiters.chunks())
    }

    /// Returns whether there are no waiters and nothing to shrink.
    pub(super) fn is_small(&self) -> bool {
        self.waiters.is_empty() && self.by_id.is_small() && self.order.is_small()
    }

    /// Removes the queue entries of a linked waiter.
    fn unlink(&mut self, queues: &mut KeyEntries, waiter: u32, id: u64) {
        let Linked { entries, is_retryable, .. } = self.linked.remove(&waiter).expect("the waiter is linked");
        if is_retryable {
            self.retryable.remove(&(self.waiters[entries[0]].key, id));
        }
        for entry in entries {
            let Waiter { key, in_queue, .. } = self.waiters.remove(entry);
            queues[key.0].local.queue.remove(&mut self.waiters, entry, in_queue, Waiter::queue_links);
        }
    }

    /// Starts a waiter's timer and adds it to its connection.
    fn attach(&mut self, now: Instant, waiter: u32, acquire: Acquire) {
        let Acquire { connection: id, wait, lease, .. } = acquire;
        let (deadline, list) = match wait {
            Some(wait) => (now + wait, self.timeouts.list_for(wait).expect("the timer was prepared")),
            None => (now, ListId::NONE),
        };
        let connection = self.find(id).map(|found| found.index).unwrap_or_else(|| {
            let connection = self.connections.insert(Connection { id, waiters: List::EMPTY });
            self.by_id.insert(hash(id), connection);
            connection
        });
        let state = &mut self.waiters[waiter];
        *state = Waiter { id: acquire.id, deadline, connection, list, lease, ..*state };
        self.connections[connection].waiters.push(&mut self.waiters, waiter, |it| &mut it.in_connection);
        if list == ListId::NONE {
            self.untimed.push(&mut self.waiters, waiter, Waiter::links);
        } else {
            self.timeouts.set(&mut self.waiters, waiter, list, deadline);
        }
    }

    /// Reverses [`attach`](Self::attach).
    #[cfg_attr(not(ticketing_small), inline(always))]
    fn detach(&mut self, waiter: Waiter) {
        if waiter.list == ListId::NONE {
            self.untimed.remove(&mut self.waiters, waiter.in_timeouts, Waiter::links);
        } else {
            self.timeouts.cancel(&mut self.waiters, waiter.list, waiter.in_timeouts);
        }
        let Connection { id, waiters } = &mut self.connections[waiter.connection];
        waiters.remove(&mut self.waiters, waiter.in_connection, |it| &mut it.in_connection);
        if waiters.is_empty() {
            self.by_id.remove_index(hash(*id), waiter.connection);
            self.connections.remove(waiter.connection);
        }
    }

    fn next_entry(&self, entry: u32) -> Option<u32> {
        self.waiters[entry].in_queue.next()
    }

    fn find(&self, id: ConnectionId) -> Option<Found> {
        self.by_id.find(hash(id), |connection| self.connections[connection].id == id)
    }
}

/// The server assigns connection ids, so the hash needs no secret.
const fn hash(id: ConnectionId) -> u32 {
    let mixed = id.value().wrapping_mul(0x9e37_79b9_7f4a_7c15);
    ((mixed ^ mixed >> 29).wrapping_mul(0xbf58_476d_1ce4_e5b9) >> 32) as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_waiter_takes_52_bytes() {
        assert_eq!(Slab::<Waiter>::ENTRY_LEN, 52);
    }
}
