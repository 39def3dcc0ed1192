use core::time::Duration;

use crate::limits::Limits;
use crate::lock::{TableConfig, TokenRange};
use crate::tls::ServerTls;
use crate::wire::auth::Secret;

/// Configuration for a server.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ServerConfig {
    /// The shared secret. An empty secret disables authentication (`AU-5`).
    pub secret: Secret,
    /// The admission limits.
    pub limits: Limits,
    /// The tokens that may be issued (`FI-8`).
    pub tokens: TokenRange,
    /// The seed for hashing keys. It must be random and secret, because clients choose the keys.
    pub hash_seed: [u64; 2],
    /// If set, all connections use TLS (`TR-2`).
    pub tls: Option<ServerTls>,
}

impl ServerConfig {
    /// Creates a configuration with default limits and no TLS. Use [`TokenRange::fresh`] if no token range
    /// was persisted. `hash_seed` must be random and secret.
    #[must_use]
    pub fn new(secret: Secret, tokens: TokenRange, hash_seed: [u64; 2]) -> Self {
        Self { secret, limits: Limits::default(), tokens, hash_seed, tls: None }
    }

    /// Returns the lock table's part of the configuration.
    #[must_use]
    pub const fn table(&self) -> TableConfig {
        TableConfig { limits: self.limits, tokens: self.tokens, hash_seed: self.hash_seed }
    }
}

/// The reason a new connection was rejected.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Refused {
    /// The connection limit was reached (`AD-4`).
    #[error("the limit of {limit} connections is reached (max-connections)")]
    Connections {
        /// The limit.
        limit: u32,
    },
    /// The limit on unauthenticated connections was reached (`AU-8`).
    #[error("the limit of {limit} unauthenticated connections is reached")]
    Unauthenticated {
        /// The limit.
        limit: u32,
    },
    /// The server is shutting down (`TR-8`).
    #[error("the server is shutting down")]
    ShuttingDown,
    /// The host has no memory for another connection (`AD-4`).
    #[doc(hidden)]
    #[error("memory is short")]
    NoMemory,
}

/// The reason a server cannot currently grant a free lock.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NotReady {
    /// The server has not started or has stopped. Only adapters report this.
    #[error("the server is not running")]
    NotServing,
    /// The server is shutting down (`TR-8`).
    #[error("the server is shutting down")]
    ShuttingDown,
    /// Locks granted before the restart may still be in use.
    #[error("in quarantine for another {secs} s: locks granted before the restart may still be in use")]
    Quarantined {
        /// The remaining quarantine in seconds, rounded up.
        secs: u64,
    },
    /// The node's role is [`Role::NotActive`](super::Role::NotActive).
    #[error("the node is inactive")]
    NotActive,
    /// The node's role is [`Role::Moved`](super::Role::Moved).
    #[error("another node is the leader")]
    Moved,
    /// The node's role is [`Role::NoLeader`](super::Role::NoLeader).
    #[error("no leader is known")]
    NoLeader,
    /// The fencing tokens are exhausted (`FI-6`).
    #[error("fencing tokens exhausted")]
    TokensUsedUp,
    /// The maximum lease duration cannot be persisted (`FI-8`).
    #[error("cannot persist the maximum lease duration, so longer leases are rejected; see the server log")]
    NotRecorded,
    /// The admission limit on in-flight acquires was reached (`AD-1`).
    #[error("too many acquires are in flight")]
    TooManyAcquires,
    /// The admission limit on held keys was reached (`AD-1`).
    #[error("too many keys are held")]
    TooManyKeys,
    /// New connections are [restricted](super::Connection::is_restricted). Keep routing clients to the node, because
    /// holders need it.
    #[error("max-connections is reached, so new connections can only renew and release")]
    TooManyConnections,
}

impl NotReady {
    /// Creates [`Quarantined`](Self::Quarantined), rounding `left` up to seconds.
    pub(super) fn quarantined(left: Duration) -> Self {
        Self::Quarantined { secs: left.as_secs() + u64::from(left.subsec_nanos() > 0) }
    }
}
