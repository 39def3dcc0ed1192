//! Who waits: a queue per key, first come, first served (`OP-9`).

mod order;
mod seats;

use alloc::collections::BTreeMap;

use super::Acquire;
use super::expiry::{Deadlines, ListId, Timed, run};
use super::index::{Found, Index};
use super::list::{Links, List};
use super::slab::{NONE, Slab};
use crate::id::ConnectionId;
use crate::limits::LeaseSecs;
use crate::time::Instant;

use order::Order;
pub(super) use seats::{Kind, Seats};

/// The waiters for one key. It lies with the key's slot; the waiters lie in the [`Waiting`].
#[derive(Clone, Copy, Debug)]
#[repr(Rust, packed(2))]
pub(super) struct Queue {
    list: List,
    len: u32,
}

impl Queue {
    pub(super) const EMPTY: Self = Self { list: List::EMPTY, len: 0 };

    pub(super) const fn first(&self) -> Option<u32> {
        self.list.first()
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    pub(super) const fn len(&self) -> u32 {
        self.len
    }
}

/// A waiter that has left.
#[derive(Clone, Copy, Debug)]
pub(super) struct Left {
    pub(super) connection: ConnectionId,
    pub(super) id: u64,
}

/// All waiters. To join, to leave and to be found is O(1), however long a queue is.
#[derive(Debug)]
pub(super) struct Waiting {
    waiters: Slab<Waiter>,
    timeouts: Deadlines,
    /// Those who wait for ever.
    endless: List,
    /// Those who have [seats](Seats).
    seated: BTreeMap<u32, Seats>,
    /// Of those the ones that may ask again, by slot and id.
    once: BTreeMap<(u32, u64), u32>,
    connections: Slab<Connection>,
    by_id: Index,
    order: Order,
}

/// Somebody who waits for a key, and stands in its queue; or for several, and has a seat in the queue of each. A seat is one
/// of these, too, and tells the deadline. Packed, as there may be many: 52 bytes.
#[derive(Clone, Copy, Debug)]
#[repr(Rust, packed(4))]
struct Waiter {
    /// Of a seat, whose it is.
    id: u64,
    deadline: Instant,
    /// `NONE` for a seat.
    connection: u32,
    /// `NONE` for who has seats.
    slot: u32,
    in_queue: Links,
    in_connection: Links,
    /// In the list of its wait, or among those who wait for ever.
    in_timeouts: Links,
    list: ListId,
    lease: LeaseSecs,
}

/// A connection with waiters.
#[derive(Debug)]
struct Connection {
    id: ConnectionId,
    waiters: List,
}

impl Timed for Waiter {
    fn deadline(&self) -> Instant {
        self.deadline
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
            endless: List::EMPTY,
            seated: BTreeMap::new(),
            once: BTreeMap::new(),
            connections: Slab::new(),
            by_id: Index::new(),
            order: Order::new(epoch, seed),
        }
    }

    pub(super) const fn timeouts(&self) -> &Deadlines {
        &self.timeouts
    }

    /// The slot that a waiter waits for, unless it has seats.
    #[inline]
    pub(super) fn slot_of(&self, waiter: u32) -> Option<u32> {
        Some(self.waiters[waiter].slot).filter(|&slot| slot != NONE)
    }

    /// All slots that a waiter waits for, in the order of their keys.
    pub(super) fn slots_of(&self, waiter: u32) -> impl Iterator<Item = u32> {
        let seats = self.seated.get(&waiter).map_or(&[][..], |seats| &seats.places);
        let own = self.slot_of(waiter);
        own.into_iter().chain(seats.iter().map(|&place| self.waiters[place].slot))
    }

    /// Who stands at this place of a queue.
    #[inline]
    pub(super) fn who(&self, place: u32) -> u32 {
        let Waiter { id, connection, .. } = self.waiters[place];
        if connection == NONE { id as u32 } else { place }
    }

    /// When the wait is over of who stands at this place, if ever.
    #[inline]
    pub(super) fn deadline_of(&self, place: u32) -> Option<Instant> {
        let Waiter { deadline, list, .. } = self.waiters[place];
        (list != ListId::NONE).then_some(deadline)
    }

    /// Whose wait is over first; of those who wait for ever who came first.
    pub(super) fn first(&self) -> Option<u32> {
        self.timeouts.first().or_else(|| self.endless.first())
    }

    /// For how long a waiter has waited, in nanoseconds.
    #[inline]
    pub(super) fn waited(&self, now: Instant, waiter: u32) -> u64 {
        let Waiter { deadline, list, .. } = self.waiters[waiter];
        // Who waits for ever has the time of its coming in place of a deadline.
        let span = if list == ListId::NONE { 0 } else { self.timeouts.span(list) };
        run(span, deadline, now)
    }

    /// The longest that any waiter has waited, in nanoseconds.
    pub(super) fn longest(&self, now: Instant) -> Option<u64> {
        let endless = self.endless.first().map(|waiter| self.waited(now, waiter));
        self.timeouts.longest_run(now).into_iter().chain(endless).max()
    }

    /// The next place of a queue.
    pub(super) fn behind(&self, place: u32) -> Option<u32> {
        self.waiters[place].in_queue.next()
    }

    /// Whose a waiter is.
    pub(super) fn connection_of(&self, waiter: u32) -> ConnectionId {
        self.connections[self.waiters[waiter].connection].id
    }

    /// What a waiter's client calls its request.
    pub(super) fn id_of(&self, waiter: u32) -> u64 {
        self.waiters[waiter].id
    }

    /// The lease that is asked for at this place, unless it is a seat.
    #[inline]
    pub(super) fn lease_at(&self, place: u32) -> Option<LeaseSecs> {
        let Waiter { lease, connection, .. } = self.waiters[place];
        (connection != NONE).then_some(lease)
    }

    /// The lease that a waiter asks for.
    pub(super) fn lease_of(&self, waiter: u32) -> LeaseSecs {
        self.waiters[waiter].lease
    }

    /// Some waiter of a connection.
    pub(super) fn waiter_of(&self, connection: ConnectionId) -> Option<u32> {
        self.connections[self.find(connection)?.slot].waiters.first()
    }

    /// Appends a waiter to a slot's queue. Returns `None` if too many distinct waits are in use.
    #[must_use]
    pub(super) fn join(
        &mut self,
        now: Instant,
        queue: &mut Queue,
        slot: u32,
        acquire: Acquire,
    ) -> Option<u32> {
        let waiter = self.arrive(now, slot, acquire)?;
        self.line_up(queue, waiter);
        Some(waiter)
    }

    /// A waiter leaves its queue, from wherever it stands.
    #[inline(always)]
    pub(super) fn leave(&mut self, queue: &mut Queue, waiter: u32) -> Left {
        self.unregister(waiter, &[waiter]);
        let (left, place) = self.depart(waiter);
        self.step_out(queue, place);
        left
    }

    /// Somebody begins to wait, who is in no queue yet.
    #[inline(always)]
    fn arrive(&mut self, now: Instant, slot: u32, acquire: Acquire) -> Option<u32> {
        let Acquire { connection, id: asked_id, lease, wait } = acquire;
        let (deadline, list) = match wait {
            Some(wait) => (now + wait, self.timeouts.list_for(wait)?),
            None => (now, ListId::NONE),
        };
        let id = connection;
        let connection = match self.find(id) {
            Some(found) => found.slot,
            None => {
                let connection = self.connections.insert(Connection { id, waiters: List::EMPTY });
                self.by_id.insert(hash(id), connection);
                connection
            }
        };
        let waiter = self.waiters.insert(Waiter {
            id: asked_id,
            deadline,
            connection,
            slot,
            in_queue: Links::NONE,
            in_connection: Links::NONE,
            in_timeouts: Links::NONE,
            list,
            lease,
        });
        self.order.number(waiter);
        let connection = &mut self.connections[connection];
        connection.waiters.push(&mut self.waiters, waiter, |waiter| &mut waiter.in_connection);
        if list == ListId::NONE {
            self.endless.push(&mut self.waiters, waiter, Waiter::links);
        } else {
            self.timeouts.set(&mut self.waiters, waiter, list);
        }
        Some(waiter)
    }

    /// Somebody waits no more, and has this place in a queue, unless it has seats.
    #[inline(always)]
    fn depart(&mut self, waiter: u32) -> (Left, Links) {
        let left = self.waiters[waiter];
        self.waiters.remove(waiter);
        if left.list == ListId::NONE {
            self.endless.remove(&mut self.waiters, left.in_timeouts, Waiter::links);
        } else {
            self.timeouts.cancel(&mut self.waiters, left.list, left.in_timeouts);
        }
        let connection = &mut self.connections[left.connection];
        let id = connection.id;
        connection.waiters.remove(&mut self.waiters, left.in_connection, |waiter| &mut waiter.in_connection);
        if connection.waiters.is_empty() {
            self.connections.remove(left.connection);
            let found = self.by_id.find(hash(id), |found| found == left.connection);
            self.by_id.remove(found.expect("every connection is indexed"));
        }
        (Left { connection: id, id: left.id }, left.in_queue)
    }

    #[inline(always)]
    fn line_up(&mut self, queue: &mut Queue, place: u32) {
        queue.list.push(&mut self.waiters, place, |waiter| &mut waiter.in_queue);
        queue.len += 1;
    }

    #[inline(always)]
    fn step_out(&mut self, queue: &mut Queue, place: Links) {
        queue.list.remove(&mut self.waiters, place, |waiter| &mut waiter.in_queue);
        queue.len -= 1;
    }

    /// Gives back what one shard of the index has too much of. Whether there was anything.
    pub(super) fn shrink(&mut self, shard: usize) -> bool {
        self.by_id.shrink(shard) | self.order.shrink(shard, self.waiters.chunks())
    }

    /// Whether there is nobody, and little memory kept.
    pub(super) fn is_small(&self) -> bool {
        self.waiters.is_empty() && self.by_id.is_small() && self.order.is_small()
    }

    fn find(&self, id: ConnectionId) -> Option<Found> {
        self.by_id.find(hash(id), |connection| self.connections[connection].id == id)
    }
}

/// Connections are numbered by this side, so a fixed mixer does.
const fn hash(id: ConnectionId) -> u32 {
    let mixed = id.value().wrapping_mul(0x9e37_79b9_7f4a_7c15);
    ((mixed ^ mixed >> 29).wrapping_mul(0xbf58_476d_1ce4_e5b9) >> 32) as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_waiter_has_52_bytes_in_its_slab() {
        assert_eq!(Slab::<Waiter>::ENTRY_LEN, 52);
    }
}
