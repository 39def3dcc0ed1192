//! Decides which connections a hub accepts, and which of them may only renew and release (`AD-4`, `XC`).

use alloc::collections::{BTreeMap, BTreeSet};
use core::time::Duration;

use super::config::Refused;
use super::peers::Peers;
use crate::id::ConnectionId;
use crate::limits::Limits;
use crate::lock::{MemoryGate, Work};
use crate::time::Instant;

/// How long a socket in the reserve is safe from eviction. This covers a handshake with this node, and then one
/// with the leader if the client is forwarded.
const HANDSHAKE_GRACE: Duration = Duration::from_secs(2);
/// How long it stays safe after authenticating. A client sends a due renewal together with its response.
const REQUEST_GRACE: Duration = Duration::from_millis(250);

/// The source of a connection.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    Socket,
    Gateway,
    Follower,
}

/// A connection that does not count towards the connection limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Extra {
    /// Never restricted. A gateway bounds its own connections.
    Gateway,
    /// Restricted. It needs no socket here, and its follower's limit bounds it.
    Forwarded,
    /// Restricted, and in the reserve.
    Socket { evictable_at: Instant },
    /// In the reserve until it has closed.
    Evicted,
}

#[derive(Default, Debug)]
pub(super) struct Admission {
    pub(super) has_reserve: bool,
    pub(super) memory: MemoryGate,
    extra: BTreeMap<ConnectionId, Extra>,
    evictable: BTreeSet<(Instant, ConnectionId)>,
    /// The number of sockets in the reserve, including evicted ones.
    reserved: usize,
}

impl Admission {
    pub(super) fn is_full(&self, peers: &Peers, limits: &Limits) -> bool {
        peers.len() - self.extra.len() >= limits.connections as usize
    }

    /// Returns why there is no room for another unrestricted connection, if there is none.
    pub(super) fn refusal(&self, peers: &Peers, limits: &Limits) -> Option<Refused> {
        if self.is_full(peers, limits) {
            Some(Refused::Connections { limit: limits.connections })
        } else if self.memory.admits(Work::Connection, peers.len() - self.extra.len()) {
            None
        } else {
            Some(Refused::NoMemory)
        }
    }

    /// Admits connection `id`, which the caller must then add to `peers`. Returns whether it is restricted.
    pub(super) fn admit(
        &mut self,
        now: Instant,
        id: ConnectionId,
        origin: Origin,
        peers: &mut Peers,
        limits: &Limits,
    ) -> Result<bool, Refused> {
        if origin == Origin::Gateway {
            self.extra.insert(id, Extra::Gateway);
            return Ok(false);
        }
        let refusal = self.refusal(peers, limits);
        if let Some(full) = refusal
            && !self.has_reserve
        {
            return Err(full);
        }
        // A follower has already authenticated the clients that it forwards.
        if origin == Origin::Socket && peers.unauthenticated_sockets() >= limits.unauthenticated as usize {
            return Err(Refused::Unauthenticated { limit: limits.unauthenticated });
        }
        let Some(full) = refusal else { return Ok(false) };
        if origin == Origin::Follower {
            self.extra.insert(id, Extra::Forwarded);
        } else {
            // An evicted socket takes time to close, so evictions start while half of the reserve is free.
            let reserve = limits.reserved_connections() as usize;
            if self.evictable.len() >= reserve / 2 {
                self.evict(now, peers);
            }
            if self.reserved >= reserve {
                return Err(full);
            }
            self.reserved += 1;
            self.protect(id, now + HANDSHAKE_GRACE);
        }
        Ok(true)
    }

    fn protect(&mut self, id: ConnectionId, evictable_at: Instant) {
        self.extra.insert(id, Extra::Socket { evictable_at });
        self.evictable.insert((evictable_at, id));
    }

    /// Evicts the socket whose grace period ended first, if any has.
    fn evict(&mut self, now: Instant, peers: &mut Peers) {
        if let Some(&(at, id)) = self.evictable.first().filter(|&&(at, _)| at <= now) {
            self.evictable.remove(&(at, id));
            self.extra.insert(id, Extra::Evicted);
            peers.wake(id);
        }
    }

    /// Starts the last grace period of a connection whose requests this node can now read.
    pub(super) fn handle_authenticated(&mut self, now: Instant, id: ConnectionId) {
        if let Some(&Extra::Socket { evictable_at }) = self.extra.get(&id) {
            self.evictable.remove(&(evictable_at, id));
            self.protect(id, now + REQUEST_GRACE);
        }
    }

    pub(super) fn is_evicted(&self, id: ConnectionId) -> bool {
        self.extra.get(&id) == Some(&Extra::Evicted)
    }

    /// Forgets a connection that has closed, or that counts towards the limit from now on.
    pub(super) fn remove(&mut self, id: ConnectionId) {
        let extra = self.extra.remove(&id);
        if let Some(Extra::Socket { evictable_at }) = extra {
            self.evictable.remove(&(evictable_at, id));
        }
        self.reserved -= usize::from(matches!(extra, Some(Extra::Socket { .. } | Extra::Evicted)));
    }
}
