//! The admin API's interface to a cluster node, and its JSON types.

use std::fmt;
use std::pin::Pin;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use ticketing_host::server::Overview;
use ticketing_proto::histogram::Histogram;
use ticketing_proto::server::NotReady;

use super::diagnostics::{Diagnostics, Finding};

/// An idle leader appends an entry every 2 s, so a healthy follower is never silent for this many seconds.
pub const MAX_SILENCE: f64 = 5.0;

/// The admin API's interface to a cluster node.
pub trait Clustered: Send + Sync {
    /// Returns the node's local status, or `None` if the node has stopped.
    fn look(&self) -> Option<NodeView>;

    /// Queries the status and diagnostics of all members, through the leader if it is reachable.
    fn survey(&self) -> ClusterFuture<Cluster>;

    /// Requests a membership change or leadership transfer from the leader.
    fn change(&self, order: Order) -> ClusterFuture<()>;

    /// Returns the node's warnings and feature levels, or `None` if the node has stopped.
    fn diagnostics(&self) -> Option<Diagnostics>;

    /// Returns whether a membership change is in joint consensus.
    fn is_joint(&self) -> bool;

    /// Sends a request from this follower to the leader's [`LockService::answer`](super::LockService::answer), and
    /// returns its response.
    fn ask_leader(&self, request: Vec<u8>) -> ClusterFuture<Vec<u8>>;

    /// Sends a request to the [`LockService::answer`](super::LockService::answer) of every other member, and returns
    /// their replies.
    fn ask_members(&self, request: Vec<u8>) -> ClusterFuture<Vec<MemberReply>>;
}

/// The future result of a cluster request.
pub type ClusterFuture<T> = Pin<Box<dyn Future<Output = Result<T, NotDone>> + Send>>;

/// A member's id, and its response or the reason for none.
pub type MemberReply = (u64, Result<Vec<u8>, String>);

/// The error of a cluster request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum NotDone {
    /// The request was rejected and nothing changed (HTTP 409).
    Refused(String),
    /// The outcome is indeterminate: the request may have taken effect, or may do so later (HTTP 504).
    Unknown(String),
}

/// A snapshot of a node's local status.
#[derive(Clone, Debug)]
pub struct NodeView {
    /// The `node` field of `/api/status`.
    pub status: NodeStatus,
    /// The time taken to make Raft log entries durable.
    pub writes: Histogram,
    /// On the leader, each other member's ID, lag in entries, and time since its last response.
    pub others: Vec<(u64, u64, Option<Duration>)>,
    /// The peer certificate's expiry time, in seconds since the Unix epoch.
    pub certificate_end: Option<u64>,
}

/// A node's Raft status in `GET /api/status`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NodeStatus {
    /// The node ID.
    pub id: u64,
    /// Whether the node knows a leader that committed an entry in the last few seconds (`CL-13`).
    pub is_ready: bool,
    /// Whether the node is the leader.
    pub is_leading: bool,
    /// The ID of the leader, if known.
    pub leader: Option<u64>,
    /// The current Raft term.
    pub term: u64,
    /// The number of leaders seen since the node started.
    pub leaders_seen: u64,
    /// The number of voters.
    pub voters: u64,
    /// The index of the last log entry.
    pub last_entry: u64,
    /// The index of the last applied entry.
    pub applied: u64,
    /// The last token granted in the applied entries. Before any grant, the first token minus one.
    pub last_token: u64,
    /// The size of the Raft log in bytes.
    pub log_bytes: u64,
    /// The number of proposals in flight.
    pub proposals: u64,
}

/// The response to `GET /api/cluster`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Cluster {
    /// The cluster name.
    pub name: String,
    /// The ID of the node that queried the members.
    pub by: u64,
    /// The ID of the leader, or `None` if there is no reachable leader.
    pub leader: Option<u64>,
    /// The current Raft term.
    pub term: u64,
    /// The members, ordered by ID.
    pub members: Vec<Member>,
    /// The cluster fingerprint for V3 clients, in hexadecimal. `None` if the queried node has no V3 listener.
    pub v3_fingerprint: Option<String>,
    /// One entry per node that responded.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub diagnostics: Vec<Diagnostics>,
    /// The problems and their remedies, with the most severe first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub findings: Vec<Finding>,
    /// The IDs of the members whose status query timed out although the leader still hears from them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub slow_members: Vec<u64>,
}

impl Cluster {
    /// Creates the report that node `by` compiled, without a fingerprint, diagnostics or findings.
    #[must_use]
    pub fn new(name: String, by: u64, leader: Option<u64>, term: u64, members: Vec<Member>) -> Self {
        let slow_members = members.iter().filter(|member| is_slow(member)).map(|member| member.id).collect();
        Self {
            name,
            by,
            leader,
            term,
            members,
            v3_fingerprint: None,
            diagnostics: Vec::new(),
            findings: Vec::new(),
            slow_members,
        }
    }
}

/// A member in `GET /api/cluster`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Member {
    /// The node ID.
    pub id: u64,
    /// The address for peers.
    pub peer: String,
    /// The address for clients.
    pub client: String,
    /// Whether the member is a voter rather than a learner.
    pub is_voter: bool,
    /// The number of entries by which the member trails the leader, if there is one.
    pub lag: Option<u64>,
    /// The time since the member last responded to the current leader, if it ever has.
    pub silent_seconds: Option<f64>,
    /// The error, if the member did not respond.
    pub fault: Option<String>,
    /// The member's software version, if it responded.
    pub version: Option<String>,
    /// Whether the member is ready, if it responded.
    pub is_ready: Option<bool>,
    /// The size of the member's Raft log in bytes, if it responded.
    pub log_bytes: Option<u64>,
}

/// Returns whether `member` reported too late although the leader still hears from it, as when it is short of CPU.
#[must_use]
pub fn is_slow(member: &Member) -> bool {
    // Only the text of an error is sent between nodes.
    let is_late = member.fault.as_ref().is_some_and(|fault| fault.contains("no answer from"));
    is_late && member.silent_seconds.is_some_and(|silence| silence <= MAX_SILENCE)
}

/// The request body of `POST /api/cluster`, such as `{"change": {"remove": {"id": 3}}}`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Change {
    /// The requested change.
    pub change: Order,
    /// The operator's name, which the node logs.
    #[serde(default)]
    pub by: Option<String>,
}

/// A membership change or leadership transfer (`CL-16`).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase", deny_unknown_fields)]
pub enum Order {
    /// Adds a node that is waiting to join, as a learner.
    Add {
        /// The node ID.
        id: u64,
        /// The node's address for peers.
        peer: String,
    },
    /// Promotes a learner that has caught up to voter.
    Promote {
        /// The node ID.
        id: u64,
    },
    /// Removes a member permanently.
    Remove {
        /// The node ID.
        id: u64,
    },
    /// Removes a member permanently and promotes a learner that has caught up in its place.
    Replace {
        /// The ID of the member to remove.
        old: u64,
        /// The ID of the learner to promote.
        new: u64,
    },
    /// Transfers leadership.
    Transfer {
        /// The ID of the new leader, or `None` for the most up-to-date voter.
        to: Option<u64>,
    },
}

impl fmt::Display for Order {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Add { id, peer } => write!(f, "add node {id} at {peer}"),
            Self::Promote { id } => write!(f, "promote node {id}"),
            Self::Remove { id } => write!(f, "remove node {id}"),
            Self::Replace { old, new } => write!(f, "replace node {old} with node {new}"),
            Self::Transfer { to: Some(id) } => write!(f, "transfer leadership to node {id}"),
            Self::Transfer { to: None } => f.write_str("transfer leadership to the most up-to-date voter"),
        }
    }
}

/// Returns whether this server or its cluster's leader would grant a free lock now (`CL-13`). Also returns
/// the reason if not, or a note that another node is the leader or that this one refuses some work.
pub(super) fn readiness(overview: &Overview, node: Option<&NodeView>) -> (bool, Option<String>) {
    let server = overview.readiness;
    // A load balancer must keep sending holders to a leader that is at its connection limit.
    let is_served = matches!(server, Ok(()) | Err(NotReady::Moved | NotReady::TooManyConnections));
    if is_served && node.is_some_and(|node| !node.status.is_ready) {
        return (false, Some("no recent commit from a leader, or no connection to it".to_owned()));
    }
    let mut reasons = Vec::from_iter(server.err().map(|why| why.to_string()));
    if overview.is_at_connection_limit && server != Err(NotReady::TooManyConnections) {
        reasons.push(match node {
            Some(_) => NotReady::TooManyConnections.to_string(),
            None => "max-connections is reached, so new connections are refused".to_owned(),
        });
    }
    if overview.is_at_http_limit {
        reasons.push("http-max-connections is reached, so HTTP requests are delayed or refused".to_owned());
    }
    reasons.extend(overview.memory_shortage.clone());
    (is_served, (!reasons.is_empty()).then(|| reasons.join("; ")))
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json, to_value};

    use super::*;

    #[test]
    fn only_a_late_member_that_the_leader_hears_from_is_reported_as_slow() {
        let late = Some("no answer from 10.0.0.2:5227 within 2 s");
        for (fault, silence, expected) in [
            (late, Some(0.1), Some(json!([2]))),
            (late, Some(5.1), None),
            (late, None, None),
            (Some("Connection refused"), Some(0.1), None),
            (None, Some(0.1), None),
        ] {
            let member = json!({
                "id": 2, "peer": "", "client": "", "is_voter": true, "fault": fault, "silent_seconds": silence,
            });
            let cluster = Cluster::new("shop".to_owned(), 1, None, 7, vec![from_value(member).unwrap()]);
            let response = to_value(&cluster).unwrap();
            assert_eq!(response.get("slow_members"), expected.as_ref(), "{response}");
            assert_eq!(from_value::<Cluster>(response).unwrap(), cluster);
        }
    }
}
