//! A node's replaceable dependencies and limits.

use std::io;
use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use ticketing_proto::lock::Holds;
use tokio::sync::oneshot;

use crate::record::{Place, Record};

/// A node's dependencies besides the network and storage. The default is the production environment.
#[derive(Clone)]
pub struct Environment {
    /// Supplies election timeouts, hash seeds and instance IDs. Handshake nonces always come from the OS.
    pub random: Arc<dyn Randomness>,
    /// Runs file I/O and long computations.
    pub blocking: Arc<dyn Blocking>,
    /// Observes the state machine and the elections.
    pub probe: Option<Arc<dyn Probe>>,
    /// Bytes of applied log that trigger a snapshot. The node waits for twice the size of the latest snapshot
    /// if that is larger, so the log stays proportional to the state and dominates the write volume.
    pub snapshot_after: usize,
    /// Entries to retain after a snapshot covers them, so that a restarted follower can catch up from the
    /// log.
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

/// An observer of the state machine and the elections.
pub trait Probe: Send + Sync {
    /// Called after `record` is applied.
    fn applied(&self, record: &Record, holds: &Holds);

    /// Called after the state is loaded at startup or replaced by a snapshot.
    fn restored(&self, applied: Option<Place>, holds: &Holds);

    /// Called when this node starts an election because a quorum often gets late replies from `leader`.
    fn replacing_suspect(&self, leader: u64);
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
