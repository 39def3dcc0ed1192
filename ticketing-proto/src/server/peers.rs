//! The hub's connection registry, which stores deferred replies until each connection is updated.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use core::ops::Bound;

use super::{exchange, extended};
use crate::id::ConnectionId;
use crate::lock::{Answer, Backend, Completion, Detail, Grant, OperationKind, RequestKind, Status};

/// The deferred result of a request.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum Deferred {
    Base(Answer),
    Extended(Completion, Option<Detail>),
}

impl Deferred {
    #[inline]
    pub(super) fn poll_extended(locks: &mut impl Backend) -> Option<Self> {
        locks.poll_completion().map(|completion| Self::with_detail(locks, completion))
    }

    #[inline]
    pub(super) fn with_detail(locks: &mut impl Backend, completion: Completion) -> Self {
        match completion.status {
            // A detail belongs to the final result.
            Status::Queued(_) => Self::Extended(completion, None),
            _ => Self::Extended(completion, locks.take_detail(completion.connection, completion.id)),
        }
    }

    /// Returns whether this describes a key, which needs the credential of an open connection (`WA-4`).
    #[inline]
    pub(super) const fn is_query(&self) -> bool {
        matches!(self, Self::Extended(_, Some(Detail::Holders(_))))
    }

    /// Returns the busy reply that replaces this one, if it answers a query.
    pub(super) const fn refusal(&self) -> Option<Self> {
        match self {
            Self::Extended(completion, Some(Detail::Holders(_))) => {
                Some(Self::Extended(Completion { status: Status::Busy, ..*completion }, None))
            }
            _ => None,
        }
    }

    /// Returns whether this ends a request that delivery counts. Waiting queries have their own limit, and a
    /// postponed acquire that queues is still unanswered.
    #[inline]
    pub(super) const fn is_counted(&self) -> bool {
        let Self::Extended(completion, _) = self else { return true };
        !matches!(completion.kind, OperationKind::Watch) && !matches!(completion.status, Status::Queued(_))
    }

    const fn connection(&self) -> ConnectionId {
        match self {
            Self::Base(answer) => answer.connection,
            Self::Extended(completion, _) => completion.connection,
        }
    }

    /// Returns the kind of request, and the grant to revoke if the reply is not delivered.
    #[inline]
    pub(super) const fn accounting(&self) -> (RequestKind, Option<Grant>) {
        match self {
            Self::Base(answer) => (answer.asked, exchange::revocable(answer.outcome)),
            Self::Extended(Completion { status: Status::Queued(_), .. }, _) => (RequestKind::Release, None),
            Self::Extended(completion, _) => {
                (extended::asked(completion.kind), extended::revocable(&completion.status))
            }
        }
    }
}

/// Marks the end of a list.
const NONE: u32 = u32::MAX;
/// The number of slots retained when no reply is stored.
const KEPT_SLOTS: usize = 1024;

/// A hub's connections and their deferred replies.
#[derive(Default, Debug)]
pub(super) struct Peers {
    peers: BTreeMap<ConnectionId, Peer>,
    unauthenticated: usize,
    /// Those of them that have a socket on this node.
    unauthenticated_sockets: usize,
    replies: ReplySlab,
    /// The request IDs of removed waiters, until their connection is updated.
    left: BTreeMap<ConnectionId, Vec<u64>>,
    /// The number of connections that need an update, which includes all with a stored reply.
    to_wake: usize,
    /// The connections to wake, each queued once per update. Entries may be stale.
    wake: VecDeque<ConnectionId>,
}

#[derive(Debug)]
struct Peer {
    /// The head of a linked list of replies in the shared slab, so that a connection needs no allocation of
    /// its own.
    first: u32,
    last: u32,
    is_socket: bool,
    is_authenticated: bool,
    needs_update: bool,
}

/// A slab of deferred replies, shared by all connections.
#[derive(Default, Debug)]
struct ReplySlab {
    slots: Vec<Slot>,
    /// The head of the free list.
    free: Option<u32>,
    len: usize,
}

#[derive(Debug)]
struct Slot {
    answer: Option<Deferred>,
    next: u32,
}

impl Peers {
    pub(super) fn len(&self) -> usize {
        self.peers.len()
    }

    pub(super) const fn unauthenticated(&self) -> usize {
        self.unauthenticated
    }

    pub(super) const fn unauthenticated_sockets(&self) -> usize {
        self.unauthenticated_sockets
    }

    /// Registers an unauthenticated connection.
    pub(super) fn open(&mut self, id: ConnectionId, is_socket: bool) {
        let peer = Peer { first: NONE, last: NONE, is_socket, is_authenticated: false, needs_update: false };
        self.peers.insert(id, peer);
        self.unauthenticated += 1;
        self.unauthenticated_sockets += usize::from(is_socket);
    }

    pub(super) fn authenticated(&mut self, id: ConnectionId) {
        if let Some(peer) = self.peers.get_mut(&id)
            && !peer.is_authenticated
        {
            peer.is_authenticated = true;
            self.unauthenticated -= 1;
            self.unauthenticated_sockets -= usize::from(peer.is_socket);
        }
    }

    /// Removes a connection. Deliver its stored replies first, because they may include a grant.
    pub(super) fn close(&mut self, id: ConnectionId) {
        if let Some(peer) = self.peers.remove(&id) {
            debug_assert_eq!(peer.first, NONE);
            self.left.remove(&id);
            self.to_wake -= usize::from(peer.needs_update);
            self.unauthenticated -= usize::from(!peer.is_authenticated);
            self.unauthenticated_sockets -= usize::from(peer.is_socket && !peer.is_authenticated);
        }
    }

    /// Stores a reply and wakes its connection. Returns the reply if the connection is gone.
    #[inline]
    pub(super) fn store_reply(&mut self, answer: Deferred) -> Result<(), Deferred> {
        let id = answer.connection();
        let Some(peer) = self.peers.get_mut(&id) else { return Err(answer) };
        if !core::mem::replace(&mut peer.needs_update, true) {
            self.to_wake += 1;
            self.wake.push_back(id);
        }
        let at = self.replies.insert(answer);
        if peer.first == NONE {
            peer.first = at;
        } else {
            self.replies.link(peer.last, at);
        }
        peer.last = at;
        Ok(())
    }

    /// Passes each stored reply of a connection to `give` and clears its wake flag. Returns the IDs of its
    /// [removed waiters](Self::waiters_leave).
    pub(super) fn deliver(&mut self, id: ConnectionId, mut give: impl FnMut(&Deferred)) -> Vec<u64> {
        // Usually no reply is stored, and the lookup would cost more than executing a request.
        if self.to_wake == 0 {
            return Vec::new();
        }
        let Some(peer) = self.peers.get_mut(&id) else { return Vec::new() };
        self.to_wake -= usize::from(core::mem::take(&mut peer.needs_update));
        let mut next = core::mem::replace(&mut peer.first, NONE);
        while let Some((answer, following)) = self.replies.remove(next) {
            give(&answer);
            next = following;
        }
        self.left.remove(&id).unwrap_or_default()
    }

    /// Removes all waiters and wakes all connections. `leave` removes one connection's waiters and returns
    /// their IDs.
    pub(super) fn waiters_leave(&mut self, mut leave: impl FnMut(ConnectionId) -> Vec<u64>) {
        for &id in self.peers.keys() {
            let left = leave(id);
            if !left.is_empty() {
                self.left.entry(id).or_default().extend(left);
            }
        }
        self.wake_all();
    }

    pub(super) fn wake(&mut self, id: ConnectionId) {
        if self.peers.get_mut(&id).is_some_and(|peer| !core::mem::replace(&mut peer.needs_update, true)) {
            self.to_wake += 1;
            self.wake.push_back(id);
        }
    }

    pub(super) fn wake_all(&mut self) {
        for (&id, peer) in &mut self.peers {
            if !core::mem::replace(&mut peer.needs_update, true) {
                self.to_wake += 1;
                self.wake.push_back(id);
            }
        }
    }

    /// Iterates in ID order over the connections after `id`, with whether each is authenticated.
    pub(super) fn after(&self, id: Option<ConnectionId>) -> impl Iterator<Item = (ConnectionId, bool)> {
        let from = id.map_or(Bound::Unbounded, Bound::Excluded);
        self.peers.range((from, Bound::Unbounded)).map(|(&id, peer)| (id, peer.is_authenticated))
    }

    /// Returns the next connection to wake. It is not returned again until it has been updated.
    pub(super) fn poll_wake(&mut self) -> Option<ConnectionId> {
        loop {
            let id = self.wake.pop_front()?;
            if self.peers.get(&id).is_some_and(|peer| peer.needs_update) {
                return Some(id);
            }
        }
    }
}

impl ReplySlab {
    #[inline]
    fn insert(&mut self, answer: Deferred) -> u32 {
        self.len += 1;
        let slot = Slot { answer: Some(answer), next: NONE };
        match self.free {
            Some(at) => {
                let next = core::mem::replace(&mut self.slots[at as usize], slot).next;
                self.free = (next != NONE).then_some(next);
                at
            }
            None => {
                self.slots.push(slot);
                (self.slots.len() - 1) as u32
            }
        }
    }

    fn link(&mut self, before: u32, at: u32) {
        self.slots[before as usize].next = at;
    }

    /// Removes the reply in slot `at`, and returns it with the next slot of its list.
    #[inline]
    fn remove(&mut self, at: u32) -> Option<(Deferred, u32)> {
        let slot = self.slots.get_mut(at as usize)?;
        let answer = slot.answer.take()?;
        let following = core::mem::replace(&mut slot.next, self.free.unwrap_or(NONE));
        self.free = Some(at);
        self.len -= 1;
        if self.len == 0 {
            // Free the memory after a burst.
            self.slots.clear();
            self.slots.shrink_to(KEPT_SLOTS);
            self.free = None;
        }
        Some((answer, following))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::Key;
    use crate::lock::{Outcome, RequestKind};
    use alloc::vec;

    fn answer(connection: u64, id: u64) -> Deferred {
        Deferred::Base(Answer {
            connection: ConnectionId::new(connection),
            asked: RequestKind::Waiter,
            id,
            key: Key::new(b"k").unwrap(),
            is_set: false,
            outcome: Outcome::TimedOut,
        })
    }

    fn delivered(peers: &mut Peers, connection: u64) -> Vec<u64> {
        let mut delivered = Vec::new();
        peers.deliver(ConnectionId::new(connection), |answer| match answer {
            Deferred::Base(Answer { id, .. }) | Deferred::Extended(Completion { id, .. }, _) => {
                delivered.push(*id);
            }
        });
        delivered
    }

    #[test]
    fn each_connection_gets_its_own_answers_in_order_and_once() {
        let mut peers = Peers::default();
        for id in 1..=3 {
            peers.open(ConnectionId::new(id), true);
        }
        for round in 0..10 {
            for id in 1..=4 {
                peers.store_reply(answer(1, id)).unwrap();
                peers.store_reply(answer(2, 10 + id)).unwrap();
            }
            assert_eq!(delivered(&mut peers, 1), [1, 2, 3, 4]);
            peers.store_reply(answer(3, 21)).unwrap();
            peers.store_reply(answer(1, 5)).unwrap();
            assert_eq!(delivered(&mut peers, 2), [11, 12, 13, 14]);
            assert_eq!(delivered(&mut peers, 1), [5]);
            assert_eq!(delivered(&mut peers, 1), []);
            if round % 2 == 0 {
                assert_eq!(delivered(&mut peers, 3), vec![21; 1 + usize::from(round > 0)]);
            }
        }
        assert!(peers.replies.slots.len() <= 10, "slots are reused");
        assert_eq!(peers.store_reply(answer(4, 1)), Err(answer(4, 1)));
    }

    #[test]
    fn connection_is_woken_once_until_updated_or_closed() {
        let mut peers = Peers::default();
        let [first, second] = [1, 2].map(ConnectionId::new);
        peers.open(first, true);
        peers.open(second, true);
        peers.wake_all();
        assert_eq!(
            [peers.poll_wake(), peers.poll_wake(), peers.poll_wake()],
            [Some(first), Some(second), None]
        );
        peers.wake_all();
        peers.store_reply(answer(1, 1)).unwrap();
        assert_eq!(peers.poll_wake(), None, "both were already woken");
        assert_eq!(delivered(&mut peers, 1), [1]);
        assert_eq!(peers.to_wake, 1);
        peers.close(second);
        assert_eq!(peers.to_wake, 0);
        peers.store_reply(answer(1, 2)).unwrap();
        assert_eq!((peers.poll_wake(), delivered(&mut peers, 1)), (Some(first), vec![2]));
        assert_eq!(peers.to_wake, 0);
    }

    #[test]
    fn paging_resumes_after_the_last_id() {
        let mut peers = Peers::default();
        let id = ConnectionId::new;
        [1, 2, 4].into_iter().for_each(|at| peers.open(id(at), true));
        peers.authenticated(id(2));
        assert!(peers.after(None).take(2).eq([(id(1), false), (id(2), true)]));
        peers.close(id(2));
        assert!(peers.after(Some(id(2))).eq([(id(4), false)]), "a closed ID is a valid cursor");
    }

    #[test]
    fn memory_is_freed_after_a_burst() {
        let mut peers = Peers::default();
        peers.open(ConnectionId::new(1), true);
        for id in 1..=100_000 {
            peers.store_reply(answer(1, id)).unwrap();
        }
        assert_eq!(delivered(&mut peers, 1).len(), 100_000);
        assert!(peers.replies.slots.capacity() <= KEPT_SLOTS);
    }
}
