//! Operators' commands and the status reports of nodes. These types are also sent between peers.

use serde::{Deserialize, Serialize};

use crate::record::Member;

/// A membership change or leadership transfer, executed by the leader.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Order {
    /// Adds a learner, which receives the log but does not vote. The node must be running, configured for
    /// this cluster, and not yet a member of any.
    Add {
        /// The node's id.
        id: u64,
        /// The node's peer address.
        peer: String,
    },
    /// Promotes a learner that has caught up to a voter.
    Promote {
        /// The node's id.
        id: u64,
    },
    /// Removes a node permanently.
    Remove {
        /// The node's id.
        id: u64,
    },
    /// Promotes a learner and permanently removes a voter in one change.
    Replace {
        /// The voter to remove.
        old: u64,
        /// The learner to promote. It must have caught up.
        new: u64,
    },
    /// Transfers leadership.
    Transfer {
        /// The new leader, or `None` for the voter with the least lag.
        to: Option<u64>,
    },
}

/// The error returned when an [`Order`] fails.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
#[non_exhaustive]
pub enum MembersError {
    /// This node is not the leader.
    #[error("this node is not the leader{}", .leader.as_ref().map_or_default(|leader| format!("; the leader's client address is {leader}")))]
    NotLeading {
        /// The leader's client address, if known.
        leader: Option<String>,
    },
    /// The order was rejected and had no effect.
    #[error("{0}")]
    Refused(String),
    /// The order may have been applied in whole or in part. Check the status before retrying.
    #[error("the outcome is unknown: {0}")]
    Unknown(String),
}

impl MembersError {
    /// Returns the refusal of a replacement in which `new` already votes and `old` is not a member.
    ///
    /// A repeated order looks the same as one with swapped or mistyped ids, which leaves a lost node among the voters.
    /// It must therefore not succeed.
    #[doc(hidden)]
    #[must_use]
    pub fn nothing_to_replace(old: u64, new: u64) -> Self {
        Self::Refused(format!(
            "nothing to replace: node {new} is a voter, and node {old} is not a member; if you are repeating the \
             replacement of node {old} by node {new}, it has finished; otherwise check the ids in \
             `ticketing cluster status`: the order is OLD NEW"
        ))
    }

    /// Returns the refusal of a replacement in which `old` is not a voter.
    #[doc(hidden)]
    #[must_use]
    pub fn not_a_voter(old: u64, new: u64) -> Self {
        Self::Refused(format!(
            "node {old} is not a voter, so node {new} cannot replace it; the order is OLD NEW"
        ))
    }
}

/// The status that a node reports to its peers.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Report {
    /// The node's software version.
    pub version: String,
    /// Whether the node knows a leader and has applied an entry of that leader's term in the last 5 seconds
    /// (`CL-13`).
    pub is_ready: bool,
    /// The node's Raft term, or 0 if it has not joined a cluster.
    pub term: u64,
    /// The leader's id, if known.
    pub leader: Option<u64>,
    /// The index of the last applied entry.
    pub applied: u64,
    /// The size of the Raft log in bytes.
    pub log_len: u64,
    /// Conditions that need an operator's attention, such as a slow disk or peer link. Each is a one-line
    /// message that names the cause and the relevant setting.
    pub warnings: Vec<String>,
    /// The feature level that the node has applied. The level determines which formats the cluster may use,
    /// and rises once all members support a higher one.
    pub feature_level: u32,
    /// The highest feature level that the node's binary supports.
    pub max_feature_level: u32,
    /// When the node's certificates expire. Not serialized, because the report's encoding is positional.
    #[serde(skip)]
    pub certificates: CertificateExpiry,
}

/// The expiry times of a node's certificates, in seconds since the Unix epoch. A time is `None` if the node
/// has no such certificate or does not report it.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CertificateExpiry {
    /// The certificate for clients.
    pub server: Option<u64>,
    /// The certificate for peers.
    pub peer: Option<u64>,
}

impl CertificateExpiry {
    /// Creates the expiry times.
    #[must_use]
    pub const fn new(server: Option<u64>, peer: Option<u64>) -> Self {
        Self { server, peer }
    }
}

/// The status of all members, collected by one node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Survey {
    /// The cluster's name.
    pub cluster: String,
    /// The node that collected the reports. This is the leader if it was reachable.
    pub by: u64,
    /// Whether the collecting node is the leader.
    pub is_led: bool,
    /// The Raft term.
    pub term: u64,
    /// The members, ordered by id.
    pub members: Vec<Surveyed>,
}

/// A member in a [`Survey`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Surveyed {
    /// The node's id.
    pub id: u64,
    /// The node's addresses.
    pub member: Member,
    /// Whether the node is a voter rather than a learner.
    pub is_voter: bool,
    /// The replication lag in entries. Only the leader reports it.
    pub lag: Option<u64>,
    /// Milliseconds since the node last responded to the leader. Only the leader reports it.
    pub silent_millis: Option<u64>,
    /// The node's own report, or the error from requesting it.
    pub report: Result<Report, String>,
}
