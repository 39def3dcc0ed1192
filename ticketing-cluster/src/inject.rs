//! Injection points for the deterministic simulation. Not part of the stable API.
//!
//! A node reaches the outside world only through [`Environment`], [`Network`](crate::network::Network),
//! [`Frontend`] and tokio's clock. To keep simulated runs reproducible, code in this crate also uses only
//! biased `select!`s and ordered maps, and has at most one task wait on each `tokio::sync::watch` channel.

use std::io;
use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use ticketing_proto::lock::Holds;
use tokio::sync::oneshot;

pub use crate::drive::drive_frontend;
pub use crate::frontend::Frontend;
pub use crate::log::{Durable, Journal};
pub use crate::record::{Ballot, Change, Content, Members, Place, Record};
pub use crate::state::{Archive, Snapshots};
pub use crate::store::Opened;

/// A node's dependencies besides the network. The default is the production environment.
#[derive(Clone)]
pub struct Environment {
    /// Supplies election timeouts, hash seeds and instance IDs. Handshake nonces always come from the OS.
    pub random: Arc<dyn Randomness>,
    /// Runs file I/O and long computations.
    pub blocking: Arc<dyn Blocking>,
    /// Overrides [`NodeConfig::storage`](crate::NodeConfig::storage).
    pub store: Option<Arc<dyn Store>>,
    /// Observes the state machine.
    pub probe: Option<Arc<dyn Probe>>,
    /// Bytes of applied log that trigger a snapshot. The node waits for twice the size of the latest snapshot
    /// if that is larger, so the log stays proportional to the state and dominates the write volume.
    pub snapshot_after: usize,
    /// Entries to retain after a snapshot covers them, so that a restarted follower can catch up from the log.
    pub log_entries_kept: u64,
}

/// A source of random bytes.
pub trait Randomness: Send + Sync {
    /// Fills `bytes` with random data.
    fn fill(&self, bytes: &mut [u8]);
}

/// An executor for work that would stall an async task.
pub trait Blocking: Send + Sync {
    /// Starts `work` and returns a future for its completion. Dropping the future does not cancel the work.
    fn spawn(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()>;
}

/// A storage backend for the Raft log and snapshots.
pub trait Store: Send + Sync {
    /// Opens the node's state, or creates it. May block.
    fn open(&self, environment: &Environment) -> io::Result<Opened>;
}

/// An observer of the state machine.
pub trait Probe: Send + Sync {
    /// Called after `record` is applied.
    fn applied(&self, record: &Record, holds: &Holds);

    /// Called after the state is loaded at startup or replaced by a snapshot.
    fn restored(&self, applied: Option<Place>, holds: &Holds);
}

struct System;

impl Randomness for System {
    fn fill(&self, bytes: &mut [u8]) {
        getrandom::fill(bytes).expect("the OS random number generator failed");
    }
}

impl Blocking for System {
    fn spawn(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()> {
        tokio::task::spawn_blocking(work).map(drop).boxed()
    }
}

impl Default for Environment {
    fn default() -> Self {
        Self {
            random: Arc::new(System),
            blocking: Arc::new(System),
            store: None,
            probe: None,
            snapshot_after: 16 << 20,
            log_entries_kept: 5000,
        }
    }
}

impl Environment {
    /// Runs fallible blocking work and returns its result.
    pub(crate) async fn unblock<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let (sender, mut result) = oneshot::channel();
        self.blocking.spawn(Box::new(move || drop(sender.send(work())))).await;
        result.try_recv().map_err(|_| io::Error::other("a background task panicked or was cancelled"))?
    }

    pub(crate) fn random_bytes<const N: usize>(&self) -> [u8; N] {
        let mut bytes = [0; N];
        self.random.fill(&mut bytes);
        bytes
    }

    /// Returns a seed for the table of holds. Clients choose keys and must not be able to choose collisions.
    pub(crate) fn hash_seed(&self) -> [u64; 2] {
        [(); 2].map(|()| u64::from_le_bytes(self.random_bytes()))
    }
}
