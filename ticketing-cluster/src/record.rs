//! The types in the Raft log. They have the same encoding on disk and in peer messages.

use std::collections::{BTreeMap, BTreeSet};
use std::{fmt, io};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The feature level of an empty log. All releases can read its log and snapshot formats.
pub(crate) const BASE_LEVEL: u16 = 1;

/// The feature level that a leader commits before it serves. It has the results and due times of jobs (`JB-14`).
///
/// This stays at 7 when [`MAX_LEVEL`] grows, so that a cluster can be rolled back until all its nodes are upgraded.
pub(crate) const SERVING_LEVEL: u16 = 7;

/// The highest feature level that this build supports.
///
/// A change to a stored format needs a new level, and must stay unused until the cluster reaches that level.
/// Enums in this module are encoded by variant index, so add variants only at the end.
pub(crate) const MAX_LEVEL: u16 = 7;

/// Returns the error for data written by a newer release.
pub(crate) fn unsupported(what: &str, version: u16) -> io::Error {
    let message = format!("{what} {version} requires a newer release of Ticketing; upgrade this node");
    io::Error::new(io::ErrorKind::Unsupported, message)
}

/// Fails if this build does not support a feature level.
pub(crate) fn check_level(level: u16) -> io::Result<()> {
    if level > MAX_LEVEL { Err(unsupported("feature level", level)) } else { Ok(()) }
}

/// A Raft log ID: the term in which an entry was appended, and its index.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Place {
    /// The Raft term.
    pub term: u64,
    /// The log index.
    pub index: u64,
}

/// A Raft vote.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Ballot {
    /// The Raft term.
    pub term: u64,
    /// The candidate.
    pub node: u64,
    /// Whether a quorum has granted the vote.
    pub is_won: bool,
}

/// A log entry.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Record {
    /// The log ID.
    pub place: Place,
    /// The payload.
    pub content: Content,
}

/// The payload of a log entry.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Content {
    /// A no-op, which a leader appends to advance the commit index.
    Blank,
    /// A new membership.
    Members(Members),
    /// A change of the replicated state.
    Change(Change),
}

/// A change of the replicated state.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Starts a leader epoch. Batches of earlier epochs that follow this entry have no effect.
    Lead {
        /// The cluster's first token. It is used only in the first epoch.
        first_token: u64,
        /// A lower bound for all later tokens.
        least_token: u64,
    },
    /// Commands that the leader has already executed.
    Batch {
        /// The index of the [`Lead`](Self::Lead) entry that started the batch's epoch, or 0 for the
        /// checkpoints that precede the first epoch.
        leadership: u64,
        /// The batch's sequence number in its epoch. A batch that is out of sequence has no effect.
        number: u64,
        /// The encoded commands, concatenated.
        commands: Bytes,
    },
    /// Raises the cluster's feature level. The leader proposes only a level that every member supports.
    Level {
        /// The new level. A value below the current level is ignored.
        level: u16,
    },
}

/// The cluster membership.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Members {
    /// The voters: one set, or the old and the new set during joint consensus.
    pub(crate) voters: Vec<BTreeSet<u64>>,
    /// All voters and learners, by id.
    pub(crate) nodes: BTreeMap<u64, Member>,
}

/// A member of the cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Member {
    /// The instance ID of the log with which the node joined. It changes if the disk is wiped.
    pub(crate) instance: u128,
    /// The address that other nodes connect to.
    pub peer_address: String,
    /// The address that clients connect to.
    pub client_address: String,
    /// The first token that the node proposes for a new cluster, or 0 if it has none. In an initial member, 0
    /// means that the cluster starts with checkpoints (`node/seed.rs`).
    pub(crate) first_token: u64,
}

/// Omits the commands, which contain secret request ids (`XA-1`).
impl fmt::Debug for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Lead { .. } => write!(f, "lead"),
            Self::Level { level } => write!(f, "feature level {level}"),
            Self::Batch { leadership, number, commands } => {
                write!(f, "batch {number} of leadership {leadership}, {} bytes", commands.len())
            }
        }
    }
}

impl Content {
    /// Returns the approximate size in bytes, both in memory and encoded.
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Change(Change::Batch { commands, .. }) => 32 + commands.len(),
            Self::Members(members) => 128 * (1 + members.nodes.len()),
            Self::Blank | Self::Change(Change::Lead { .. } | Change::Level { .. }) => 32,
        }
    }
}

/// Asserts that this build decodes the lock commands of an entry, and encodes them identically.
#[cfg(test)]
pub(crate) fn assert_commands_round_trip(record: &Record) {
    let Content::Change(Change::Batch { commands, .. }) = &record.content else { return };
    let mut rest = &commands[..];
    let mut encoded = Vec::new();
    while !rest.is_empty() {
        ticketing_proto::lock::Change::read(&mut rest).unwrap().write(&mut encoded);
    }
    assert_eq!(encoded, *commands);
}
