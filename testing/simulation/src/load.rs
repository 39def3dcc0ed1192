//! Open-loop load: callers that send at a fixed rate, whatever the service does, and never retry.

use std::ops::Range;
use std::time::Duration;

/// The lease of each acquire, in seconds.
pub(crate) const ACQUIRE_LEASE: u16 = 5;
/// The lease of each hold that a load keeps, in seconds.
pub(crate) const HOLD_LEASE: u16 = 10;
/// The lease of the holds that a load renews at its own rate, in seconds.
pub(crate) const RENEWED_LEASE: u16 = 60;
/// The number of holds that are acquired together, and of operations in each HTTP batch.
pub(crate) const BATCH_LEN: u32 = 20;

/// One caller with its own connections.
#[derive(Clone, Debug)]
pub struct Load {
    pub kind: Kind,
    /// Operations per second.
    pub rate: u32,
    pub during: Range<Duration>,
    /// The length of each key in bytes, which determines the bandwidth that an operation needs.
    pub key_len: usize,
    /// The wait of each acquire over TCP. Those over HTTP have none.
    pub wait: Duration,
    /// Whether a short wait allows 5 s for its first reply, as in the CLI.
    pub awaits_first_reply: bool,
}

/// The operations of a [`Load`]. Each acquire has a key of its own.
///
/// Acquires are released immediately. Holds are renewed until the faults end.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    BaseAcquires,
    /// Acquires of a client that knows all nodes, or only the one that forwards it.
    ExtendedAcquires {
        through: Option<u64>,
    },
    /// Holds of such a client.
    Holds {
        through: Option<u64>,
    },
    /// Manual renewals of one hold, by a client that knows all nodes.
    Renewals,
    /// Holds through a node's gateway, which are renewed in batches.
    HttpHolds {
        node: u64,
    },
    /// Batches of acquires through a node's gateway.
    HttpAcquires {
        node: u64,
    },
    /// Batches of renewals through a node's gateway.
    HttpRenewals {
        node: u64,
    },
}

impl Load {
    /// Returns the key of a caller's operation.
    pub(crate) fn key(&self, caller: u64, number: u64) -> String {
        format!("{:-<1$}", format!("{caller}-{number}"), self.key_len)
    }
}
