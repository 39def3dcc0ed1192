//! What operators ask of a cluster, and what nodes tell of themselves for it: plain values, which travel between nodes.

use serde::{Deserialize, Serialize};

use crate::record::Member;

/// A change of the cluster that an operator wants. Whoever leads carries it out.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Order {
    /// A node that was started for this cluster and belongs to none yet gets everything, and has no vote.
    Add {
        /// Its id.
        id: u64,
        /// Where other nodes reach it.
        peer: String,
    },
    /// A node that was added and has caught up gets a vote.
    Promote {
        /// Its id.
        id: u64,
    },
    /// A node leaves the cluster for good.
    Remove {
        /// Its id.
        id: u64,
    },
    /// One node gets the vote of another one, which leaves the cluster for good.
    Replace {
        /// Who leaves.
        old: u64,
        /// Who was added and has caught up.
        new: u64,
    },
    /// Another node leads.
    Transfer {
        /// Which; `None`: whichever lacks least.
        to: Option<u64>,
    },
}

/// Why the members are as they were.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
#[non_exhaustive]
pub enum MembersError {
    /// Only the leader changes them.
    #[error("this node does not lead{}", .leader.as_ref().map(|leader| format!("; clients reach the leader at {leader}")).unwrap_or_default())]
    NotLeading {
        /// Where clients reach the leader.
        leader: Option<String>,
    },
    /// It can't be done. That is certain.
    #[error("{0}")]
    Refused(String),
    /// It may have been done, wholly or in part: look at the status, and ask again.
    #[error("it is not known whether that was done: {0}")]
    Unknown(String),
}

/// What a node says of itself.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Report {
    /// The version of its program.
    pub version: String,
    /// Whether it knows a leader, and something that one appended was committed in the last seconds (`CL-13`).
    pub is_ready: bool,
    /// The term of the consensus, as far as it knows; 0 in a node that belongs to no cluster yet.
    pub term: u64,
    /// Who leads, as far as it knows.
    pub leader: Option<u64>,
    /// The last entry that it has applied.
    pub applied: u64,
    /// How many bytes its log has.
    pub log_len: u64,
    /// Conditions that need an operator's attention, such as a slow disk or peer link. Each is a one-line message that
    /// names the cause and the relevant setting.
    #[serde(skip)]
    pub warnings: Vec<String>,
    /// The feature level that the node has applied. The level determines which formats the cluster may use, and rises
    /// once all members support a higher one.
    #[serde(skip)]
    pub feature_level: u32,
    /// The highest feature level that the node's binary supports.
    #[serde(skip)]
    pub max_feature_level: u32,
}

/// The cluster as one node and all that it reaches see it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Survey {
    /// The cluster's name.
    pub cluster: String,
    /// The node that has asked the others: the one that leads, if it can be reached.
    pub by: u64,
    /// Whether that one leads.
    pub is_led: bool,
    /// The term of the consensus.
    pub term: u64,
    /// The members in the order of their ids.
    pub members: Vec<Surveyed>,
}

/// A member in a [`Survey`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Surveyed {
    /// Its id.
    pub id: u64,
    /// Its addresses.
    pub member: Member,
    /// Whether it votes; else it learns.
    pub is_voter: bool,
    /// How many entries it lacks. Only a leader knows.
    pub lag: Option<u64>,
    /// How many milliseconds ago it last answered the leader. Only a leader knows.
    pub silent_millis: Option<u64>,
    /// What it says of itself, or why it does not.
    pub report: Result<Report, String>,
}
