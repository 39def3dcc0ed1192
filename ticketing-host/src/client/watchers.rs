//! The wakers of the futures that wait for the end of a ticket, and their deadlines.

use std::collections::{BTreeMap, BTreeSet};
use std::task::Waker;

use ticketing_proto::client::internal::TicketId;
use ticketing_proto::time::Instant;

/// A ticket, or `None` for a pause, and a number from [`Watchers::next_number`].
pub(super) type WatcherId = (Option<TicketId>, u64);

/// A watcher is woken at the deadline that it last saw. After a renewal, it then registers the later one.
#[derive(Default, Debug)]
pub(super) struct Watchers {
    wakers: BTreeMap<WatcherId, (Instant, Waker)>,
    deadlines: BTreeSet<(Instant, WatcherId)>,
    last_number: u64,
}

impl Watchers {
    pub(super) const fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// Registers a watcher, and returns its previous waker.
    pub(super) fn insert(&mut self, id: WatcherId, deadline: Instant, waker: Waker) -> Option<Waker> {
        let previous = self.remove(id);
        self.wakers.insert(id, (deadline, waker));
        self.deadlines.insert((deadline, id));
        previous
    }

    pub(super) fn remove(&mut self, id: WatcherId) -> Option<Waker> {
        let (deadline, waker) = self.wakers.remove(&id)?;
        self.deadlines.remove(&(deadline, id));
        Some(waker)
    }

    /// Moves the wakers that wait for `ticket`, or those of the pauses, to `woken`.
    pub(super) fn take_ticket(&mut self, ticket: Option<TicketId>, woken: &mut Vec<Waker>) {
        while !self.wakers.is_empty()
            && let Some((&id, _)) = self.wakers.range((ticket, 0)..=(ticket, u64::MAX)).next()
        {
            woken.extend(self.remove(id));
        }
    }

    /// Moves the wakers whose deadline is at or before `now` to `woken`.
    pub(super) fn take_due(&mut self, now: Instant, woken: &mut Vec<Waker>) {
        while let Some(&(deadline, id)) = self.deadlines.first()
            && deadline <= now
        {
            woken.extend(self.remove(id));
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.deadlines.first().map(|&(deadline, _)| deadline)
    }

    /// Returns the ticket of each watcher.
    pub(super) fn tickets(&self) -> Vec<TicketId> {
        self.wakers.keys().filter_map(|&(ticket, _)| ticket).collect()
    }

    pub(super) fn take_all(&mut self, woken: &mut Vec<Waker>) {
        self.deadlines.clear();
        woken.extend(std::mem::take(&mut self.wakers).into_values().map(|(_, waker)| waker));
    }
}
