//! The interface between a node and its storage backend.

use std::io::{self, ErrorKind};
use std::sync::Arc;

use crate::environment::Environment;
use crate::log::{Closed, Journal, LOST, Log, Watermark};
use crate::record::Place;
use crate::state::{Archive, StateMachine};

/// A storage backend for the Raft log and snapshots.
pub trait Store: Send + Sync {
    /// Opens the node's state, or creates it. May block.
    fn open(&self, environment: &Environment) -> io::Result<Opened>;
}

/// A node's log and state machine.
pub struct Opened {
    pub(crate) log: Log,
    pub(crate) closed: Closed,
    /// The state as of the latest snapshot.
    pub(crate) machine: StateMachine,
    /// A random ID assigned when the log was created. Peers use it to detect a wiped disk.
    pub(crate) instance: u128,
}

impl Opened {
    /// Loads the latest snapshot and checks that it matches the log. May block.
    pub fn new(journal: impl Journal, archive: Archive, instance: u128) -> io::Result<Self> {
        Self::load(journal, None, archive, instance)
    }

    /// Like [`new`](Self::new), and also checks that the log reaches `synced`, the position stored in
    /// `watermark`.
    pub fn with_watermark(
        journal: impl Journal,
        watermark: impl Watermark,
        synced: u64,
        archive: Archive,
        instance: u128,
    ) -> io::Result<Self> {
        check_synced(journal.position(), synced)?;
        Self::load(journal, Some(Arc::new(watermark)), archive, instance)
    }

    fn load(
        journal: impl Journal,
        watermark: Option<Arc<dyn Watermark>>,
        archive: Archive,
        instance: u128,
    ) -> io::Result<Self> {
        let machine = StateMachine::open(archive)?;
        let (purged, last) = journal.ends();
        check_complete(journal.ballot().is_some() || last.is_some(), purged, machine.applied())?;
        Ok(Self::from_parts(journal, watermark, machine, instance))
    }

    /// Combines parts that are known to match.
    pub(crate) fn from_parts(
        journal: impl Journal,
        watermark: Option<Arc<dyn Watermark>>,
        machine: StateMachine,
        instance: u128,
    ) -> Self {
        let (log, closed) = Log::new(journal, watermark);
        machine.archive().keep_open(log.clone());
        Self { log, closed, machine, instance }
    }
}

/// Checks that a log whose intact records reach `end` has everything that was synced.
pub(crate) fn check_synced(end: u64, synced: u64) -> io::Result<()> {
    let problem = match synced {
        _ if end >= synced => return Ok(()),
        LOST => {
            "a leader found that the Raft log has lost entries that this node had acknowledged".to_owned()
        }
        _ => format!(
            "the Raft log has lost entries or a vote: {synced} bytes were synced, but only {end} are intact"
        ),
    };
    Err(io::Error::new(ErrorKind::InvalidData, problem))
}

/// Checks that the log and a snapshot that ends at `applied` together hold the node's whole history.
pub(crate) fn check_complete(
    is_log_used: bool,
    purged: Option<Place>,
    applied: Option<Place>,
) -> io::Result<()> {
    let problem = match purged {
        Some(Place { index, .. }) if purged > applied => {
            format!("the snapshot is missing or outdated: the Raft log starts after entry {index}")
        }
        _ if !is_log_used && applied.is_some() => "a snapshot exists but the Raft log is missing".to_owned(),
        _ => return Ok(()),
    };
    Err(io::Error::new(ErrorKind::InvalidData, problem))
}
