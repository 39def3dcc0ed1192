//! The order in which postponed acquires are executed (`XO-3`).
//!
//! Connections take turns, so that a flood mostly delays its own sender. The acquires of one connection keep their
//! arrival order (`OP-8`), and so do those of one key (`OP-9`).

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use core::ops::Bound;

use super::postponed::Postponed;
use crate::id::ConnectionId;
use crate::key::Key;

/// The place of an acquire in the order of all arrivals.
type Arrival = u64;

#[derive(Default, Debug)]
pub(super) struct Turns {
    /// No queue is empty.
    queues: BTreeMap<ConnectionId, VecDeque<(Arrival, Postponed)>>,
    /// The connection of each acquire, under each of its keys.
    by_key: BTreeMap<(Key, Arrival), ConnectionId>,
    next_arrival: Arrival,
    /// The connection that had the last turn.
    served: Option<ConnectionId>,
}

impl Turns {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    pub(super) fn push(&mut self, postponed: Postponed) {
        let arrival = self.next_arrival;
        self.next_arrival += 1;
        let connection = postponed.acquire.connection;
        self.by_key.extend(postponed.keys.iter().map(|key| ((key.clone(), arrival), connection)));
        self.queues.entry(connection).or_default().push_back((arrival, postponed));
    }

    /// Takes an acquire for the next connection in turn.
    pub(super) fn pop(&mut self) -> Option<Postponed> {
        let after = self.served.map_or(Bound::Unbounded, Bound::Excluded);
        let mut turns = self.queues.range((after, Bound::Unbounded)).chain(&self.queues);
        let (&connection, _) = turns.next()?;
        self.served = Some(connection);
        self.pop_for(connection)
    }

    /// Takes the oldest acquire of `connection`, or else one that must precede it.
    pub(super) fn pop_for(&mut self, mut connection: ConnectionId) -> Option<Postponed> {
        // Each step leads to an earlier arrival, so the search ends.
        while let Some(earlier) = self.blocker_of(connection) {
            connection = earlier;
        }
        self.take_first(connection, |_| true)
    }

    /// Returns a connection that requested a key of the oldest acquire of `connection` before it.
    fn blocker_of(&self, connection: ConnectionId) -> Option<ConnectionId> {
        let (arrival, postponed) = self.queues.get(&connection)?.front()?;
        postponed.keys.iter().find_map(|key| {
            let (_, &earlier) = self.by_key.range((key.clone(), 0)..(key.clone(), *arrival)).next()?;
            Some(earlier)
        })
    }

    /// Takes the oldest acquire of `connection` that `filter` accepts.
    pub(super) fn take_first(
        &mut self,
        connection: ConnectionId,
        mut filter: impl FnMut(&Postponed) -> bool,
    ) -> Option<Postponed> {
        let queue = self.queues.get_mut(&connection)?;
        let (arrival, postponed) =
            queue.remove(queue.iter().position(|(_, postponed)| filter(postponed))?)?;
        if queue.is_empty() {
            self.queues.remove(&connection);
        }
        self.unindex(arrival, &postponed);
        Some(postponed)
    }

    /// Returns the number of acquires of `connection` up to and including the last that `filter` accepts.
    pub(super) fn count_through_last(
        &self,
        connection: ConnectionId,
        mut filter: impl FnMut(&Postponed) -> bool,
    ) -> usize {
        let queue = self.queues.get(&connection);
        let last = queue.and_then(|queue| queue.iter().rposition(|(_, postponed)| filter(postponed)));
        last.map_or(0, |at| at + 1)
    }

    /// Removes the acquires of `connection`, and returns their IDs.
    pub(super) fn remove(&mut self, connection: ConnectionId) -> Vec<u64> {
        let queue = self.queues.remove(&connection).unwrap_or_default();
        queue.iter().for_each(|(arrival, postponed)| self.unindex(*arrival, postponed));
        queue.iter().map(|(_, postponed)| postponed.acquire.id).collect()
    }

    fn unindex(&mut self, arrival: Arrival, postponed: &Postponed) {
        for key in &postponed.keys {
            self.by_key.remove(&(key.clone(), arrival));
        }
    }
}
