//! What is in the log, and how it is named: plain values with one written form, for the disk and for peers.

use std::collections::{BTreeMap, BTreeSet};
use std::{fmt, io};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use ticketing_proto::lock::Format;

/// The feature level at which every cluster starts. All releases can read its log and snapshot formats.
pub(crate) const BASE_LEVEL: u16 = 1;

/// The feature level that adds the extended protocol's commands and holds format (`XN-4`).
pub(crate) const EXTENSION_LEVEL: u16 = 3;

/// The feature level that adds finished request ids to the log and snapshots (`XA-4`).
const FINISHED_IDS_LEVEL: u16 = 4;

/// The highest feature level that this build supports. Level 2 adds [`Change::Level`] and snapshot version 2.
///
/// A change to a stored format needs a new level, and must stay unused until the cluster reaches that level.
/// Enums in this module are encoded by variant index, so add variants only at the end.
pub(crate) const MAX_LEVEL: u16 = FINISHED_IDS_LEVEL;

/// Returns the newest format of lock commands and holds that may be written at a feature level.
pub(crate) const fn lock_format(level: u16) -> Format {
    match level {
        ..EXTENSION_LEVEL => Format::Base,
        EXTENSION_LEVEL => Format::Extended,
        FINISHED_IDS_LEVEL.. => Format::FinishedIds,
    }
}

/// Returns the error for data written by a newer release.
pub(crate) fn unsupported(what: &str, version: u16) -> io::Error {
    let message = format!("{what} {version} requires a newer release of Ticketing; upgrade this node");
    io::Error::new(io::ErrorKind::Unsupported, message)
}

/// Fails if this build does not support a feature level.
pub(crate) fn check_level(level: u16) -> io::Result<()> {
    if level > MAX_LEVEL { Err(unsupported("feature level", level)) } else { Ok(()) }
}

/// A place in the log: the term of the leader that appended the entry, and the entry's number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Place {
    /// The Raft term.
    pub term: u64,
    /// The log index.
    pub index: u64,
}

/// Whom a node has voted for, and whether a majority has.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Ballot {
    /// The Raft term.
    pub term: u64,
    /// The candidate.
    pub node: u64,
    /// Whether a quorum has granted the vote.
    pub is_won: bool,
}

/// An entry of the log.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Record {
    /// The log ID.
    pub place: Place,
    /// The payload.
    pub content: Content,
}

/// What an entry says.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Content {
    /// Nothing. A leader appends it to learn what is committed.
    Blank,
    /// Who belongs to the cluster from here on.
    Members(Members),
    /// A change of the replicated state.
    Change(Change),
}

/// A change of the replicated state.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// A node begins to lead. What was proposed under an earlier leadership has no effect behind this entry.
    Lead {
        /// The first token, if this is the first leadership of the cluster.
        first_token: u64,
        /// No token below this one is given from here on.
        least_token: u64,
    },
    /// Commands, as the leader has carried them out already.
    Batch {
        /// The index of the [`Lead`](Self::Lead) under which this was proposed.
        leadership: u64,
        /// How many batches of that leadership come before. One that does not follow its predecessor has no effect.
        number: u64,
        /// Written commands, one behind the other.
        commands: Bytes,
    },
    /// Raises the cluster's feature level. The leader proposes it once every member supports the level.
    Level {
        /// The new level. A value below the current level is ignored.
        level: u16,
    },
}

/// Who belongs to the cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Members {
    /// The voters: one set, or the old and the new one while they change.
    pub(crate) voters: Vec<BTreeSet<u64>>,
    /// All members by their ids, voters and others.
    pub(crate) nodes: BTreeMap<u64, Member>,
}

/// A member of the cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Member {
    /// Which state it brought along when it joined. A node whose disk was wiped has another one.
    pub(crate) instance: u128,
    /// The address that other nodes connect to.
    pub peer_address: String,
    /// The address that clients connect to.
    pub client_address: String,
    /// The least token with which it would begin, if it founds the cluster; 0 if it knows none.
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
    /// About how many bytes it has in memory and when it is written.
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Change(Change::Batch { commands, .. }) => 32 + commands.len(),
            Self::Members(members) => 128 * (1 + members.nodes.len()),
            Self::Blank | Self::Change(Change::Lead { .. } | Change::Level { .. }) => 32,
        }
    }
}
