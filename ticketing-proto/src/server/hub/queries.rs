//! Read-only queries on a hub.

use super::Hub;
use crate::id::ConnectionId;
use crate::lock::{Backend, Usage};
use crate::server::config::NotReady;
use crate::server::role::Role;
use crate::server::stats::Statistics;
use crate::time::Instant;

impl<L: Backend> Hub<L> {
    /// Returns whether [`shut_down`](Self::shut_down) was called.
    #[must_use]
    pub const fn is_shutting_down(&self) -> bool {
        self.shut_down_at.is_some()
    }

    /// Returns the number of connections, including closing ones.
    #[must_use]
    pub fn connections(&self) -> usize {
        self.peers.len()
    }

    /// Returns whether the connection limit refuses or restricts new connections (`AD-4`).
    #[doc(hidden)]
    #[must_use]
    pub fn is_at_connection_limit(&self) -> bool {
        self.admission.is_full(&self.peers, &self.limits)
    }

    /// Returns the number of unauthenticated connections (`AU-8`).
    #[must_use]
    pub const fn unauthenticated(&self) -> usize {
        self.peers.unauthenticated()
    }

    /// Iterates in ID order over the connections after `id`, or over all for `None`, with whether each is
    /// authenticated. Limit the items taken if the hub is shared.
    pub fn connections_behind(&self, id: Option<ConnectionId>) -> impl Iterator<Item = (ConnectionId, bool)> {
        self.peers.after(id)
    }

    /// Returns the lock backend.
    #[must_use]
    pub const fn locks(&self) -> &L {
        &self.locks
    }

    /// Returns the usage of each admission limit.
    #[must_use]
    pub fn usage(&self) -> Usage {
        self.locks.usage()
    }

    /// Returns the number of fencing tokens that can still be issued (`FI-6`).
    #[must_use]
    pub fn tokens_left(&self) -> u64 {
        self.locks.tokens_left()
    }

    /// Returns the cumulative statistics.
    #[must_use]
    pub fn statistics(&self) -> Statistics {
        self.statistics.with_locks(self.locks.statistics())
    }

    /// Checks whether an acquire of a free key would be granted at `now`.
    ///
    /// # Errors
    /// Returns [`NotReady`] with the reason it would not.
    pub fn readiness(&self, now: Instant) -> Result<(), NotReady> {
        let Usage { acquires, keys, .. } = self.usage();
        Err(match &self.role {
            _ if self.is_shutting_down() => NotReady::ShuttingDown,
            Role::NotActive => match self.quarantine_end() {
                Some(until) => NotReady::quarantined(until.saturating_since(now.max(self.now))),
                None => NotReady::NotActive,
            },
            Role::Moved { .. } => NotReady::Moved,
            Role::NoLeader => NotReady::NoLeader,
            Role::Active if self.tokens_left() == 0 => NotReady::TokensUsedUp,
            Role::Active if self.locks.is_unrecorded() => NotReady::NotRecorded,
            Role::Active if acquires.is_closed => NotReady::TooManyAcquires,
            Role::Active if keys.is_closed => NotReady::TooManyKeys,
            Role::Active if self.admission.has_reserve && self.is_at_connection_limit() => {
                NotReady::TooManyConnections
            }
            Role::Active => return Ok(()),
        })
    }
}
