//! The interface between a node and its storage backend.

use std::io::{self, ErrorKind};

use crate::environment::Environment;
use crate::log::{Closed, Journal, Log};
use crate::record::Place;
use crate::state::{Archive, Machine};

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
    pub(crate) machine: Machine,
    /// A random ID assigned when the log was created. Peers use it to detect a wiped disk.
    pub(crate) instance: u128,
}

impl Opened {
    /// Loads the latest snapshot and checks that it matches the log. May block.
    pub fn new(journal: impl Journal, archive: Archive, instance: u128) -> io::Result<Self> {
        let machine = Machine::open(archive)?;
        let (purged, last) = journal.ends();
        check_complete(journal.ballot().is_some() || last.is_some(), purged, &machine)?;
        let (log, closed) = Log::new(journal);
        Ok(Self { log, closed, machine, instance })
    }
}

/// Checks that the snapshot and the log together hold the node's whole history.
pub(crate) fn check_complete(is_log_used: bool, purged: Option<Place>, machine: &Machine) -> io::Result<()> {
    let applied = machine.applied();
    let problem = match purged {
        Some(Place { index, .. }) if purged > applied => {
            format!("the snapshot is missing or outdated: the Raft log starts after entry {index}")
        }
        _ if !is_log_used && applied.is_some() => "a snapshot exists but the Raft log is missing".to_owned(),
        _ => return Ok(()),
    };
    Err(io::Error::new(ErrorKind::InvalidData, problem))
}
