//! The JSON bodies of the admin API. Durations are in seconds, and timestamps are in UTC.

use serde::{Deserialize, Serialize};

use super::cluster::NodeStatus;
use super::diagnostics::Diagnostics;
use crate::credentials::health::FileReport;

/// The response to `GET /api/locks`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Locks {
    /// One page of held locks.
    pub locks: Vec<Lock>,
    /// The `from` value for the next page. `None` on the last page, or if `order` was given.
    pub next: Option<u32>,
    /// With `order`: the number of locks skipped because their keys are not greater than `after`.
    pub before: Option<u64>,
    /// With `order`: the number of locks that follow this page.
    pub behind: Option<u64>,
    /// With `holds=all`: keys that have waiters but no hold.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reserved: Vec<ReservedKey>,
    /// With `holds=all` and `order=key`: the `after` value for the next page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_key: Option<String>,
}

/// A held lock.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Lock {
    /// The key.
    pub key: String,
    /// The hold's fencing token.
    pub token: u64,
    /// The other keys of a multi-key hold. All keys are released together.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub others: Vec<String>,
    /// The time of the grant, by the server's clock.
    pub held_since: String,
    /// The time since the grant, including all renewals.
    pub held_seconds: f64,
    /// The time until the lease expires.
    pub lease_left_seconds: f64,
    /// The number of waiters.
    pub waiters: u32,
    /// How long the first waiter has waited.
    pub oldest_wait_seconds: Option<f64>,
    /// The ID of the connection that acquired the lock, which may have closed. IDs are not reused.
    pub connection: Option<u64>,
    /// The remote address of that connection, while it is open.
    pub peer: Option<String>,
    /// The client's description of itself. It is arbitrary text, so escape it for display.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub label: Option<String>,
    /// How a client without a `peer` address reaches the leader: `http` or `follower`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub via: Option<String>,
    /// The hold's place among the holds of its key. `None` if the hold ended while it was being listed.
    #[serde(flatten)]
    pub sharing: Option<Sharing>,
}

/// The fields that relate a hold to the other holds of its key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Sharing {
    /// The hold's slot.
    pub slot: u16,
    /// The hold's limit.
    pub limit: u16,
    /// Whether the hold has been renewed.
    pub renews: bool,
    /// The key's number of holds.
    pub holder_count: u16,
    /// Whether the key has waiters, and the limit of this hold or of the first waiter is reached (`SH-2`).
    pub blocks_queue: bool,
    /// Whether newer holds of the key were left out after this one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_more: bool,
}

/// A key without holds, whose first waiter is a key set that waits for other keys.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ReservedKey {
    /// The key.
    pub key: String,
    /// The number of waiters.
    pub waiters: u32,
    /// How long the first waiter has waited.
    pub oldest_wait_seconds: Option<f64>,
    /// The other keys that the first waiter needs.
    pub needs: Vec<String>,
    /// The first waiters, in queue order. Empty in a listing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub queue: Vec<Waiter>,
}

/// The response to `GET /api/locks/KEY?holds=all`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(untagged)]
pub enum KeyDetails {
    /// The key has holds.
    Held(Box<LockDetails>),
    /// The key has only waiters.
    Reserved(ReservedKey),
}

/// The response to `GET /api/locks/KEY`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LockDetails {
    /// The key's oldest hold.
    #[serde(flatten)]
    pub lock: Lock,
    /// One page of the key's holds, oldest first. Empty if it has only one, unless a page was requested.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub holders: Vec<Lock>,
    /// The hold that blocks the queue, if the key has waiters and several holds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub blocker: Option<Lock>,
    /// The first 100 waiters, in queue order.
    pub queue: Vec<Waiter>,
}

/// A queued acquire.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Waiter {
    /// The ID of the waiter's connection.
    pub connection: u64,
    /// The remote address of that connection.
    pub peer: Option<String>,
    /// The time at which the wait began, by the server's clock.
    pub waiting_since: String,
    /// The time waited so far.
    pub waited_seconds: f64,
    /// The time until the wait times out, or `None` if it is unlimited.
    pub wait_left_seconds: Option<f64>,
    /// The requested lease.
    pub lease_seconds: u16,
    /// The client's description of itself. It is arbitrary text, so escape it for display.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub label: Option<String>,
    /// How a client without a `peer` address reaches the leader: `http` or `follower`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub via: Option<String>,
    /// The requested limit, if it is above 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requested_limit: Option<u16>,
}

/// The request body of `POST /api/locks/KEY/break`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Break {
    /// The token of the hold to break. The request fails if this token does not hold the lock.
    pub token: u64,
    /// The operator's name, which the server logs.
    #[serde(default)]
    pub by: Option<String>,
    /// The reason, which the server logs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// The response to `POST /api/locks/KEY/break`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Broken {
    /// The key.
    pub key: String,
    /// The token of the broken hold.
    pub token: u64,
    /// The other keys of a multi-key hold, which were also released.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub others: Vec<String>,
}

/// The response to `GET /api/recent`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct EndedHolds {
    /// Recent expiries and breaks, newest first.
    pub ended: Vec<EndedHold>,
    /// The time since which the server knows of them. `None` if no period is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub known_since: Option<String>,
    /// A message for each cluster node that could not be queried.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// A hold that expired or was broken.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct EndedHold {
    /// The hold's keys.
    pub keys: Vec<String>,
    /// The hold's fencing token.
    pub token: u64,
    /// The holder's label. It is arbitrary text, so escape it for display.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub label: Option<String>,
    /// `expired` or `broken`.
    pub cause: String,
    /// The time of the end, by the server's clock.
    pub ended_at: String,
    /// The time from the grant to the end.
    pub held_seconds: f64,
}

/// The response to `GET /api/connections`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Connections {
    /// One page of connections, oldest first.
    pub(super) connections: Vec<Connection>,
    /// The `from` value for the next page. `None` on the last page.
    pub(super) next: Option<u64>,
}

/// A client connection.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Connection {
    /// The connection ID.
    pub(super) connection: u64,
    /// The remote address.
    pub(super) peer: Option<String>,
    /// Whether the client has authenticated.
    pub(super) is_authenticated: bool,
}

/// The response to `GET /api/status`. An event of `/api/events` has it too, with only `knows_locks` and
/// `leader_totals` after `totals`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Status {
    /// The server version.
    pub version: String,
    /// Whether this server or its cluster's leader can grant locks.
    pub is_ready: bool,
    /// The reason why the server is not ready, or a note that another node is the leader.
    pub reason: Option<String>,
    /// Held keys.
    pub keys: Gate,
    /// Queued acquires.
    pub waiters: Gate,
    /// Acquires in flight.
    pub acquires: Gate,
    /// How long the oldest waiter has waited.
    pub oldest_wait_seconds: Option<f64>,
    /// The number of open client connections.
    pub connections: u64,
    /// The number of those connections that have not authenticated.
    pub unauthenticated: u64,
    /// The last token granted. Before any grant, the first token minus one.
    pub last_token: u64,
    /// The expiry time of the server certificate.
    pub certificate_end: Option<String>,
    /// The Raft status, if the server is a cluster node.
    pub node: Option<NodeStatus>,
    /// Counters since the server started.
    pub totals: Totals,
    /// On a cluster node, one entry with its own warnings and feature levels.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub diagnostics: Vec<Diagnostics>,
    /// On a cluster node, whether a membership change is in joint consensus.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub is_joint: Option<bool>,
    /// On a cluster node, whether the lock figures are the leader's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub knows_locks: Option<bool>,
    /// On a cluster node, the leader's counters, if they are known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader_totals: Option<Totals>,
    /// Whether the server's files would load, if it checks them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub files: Option<FileReport>,
    /// The writes of a standalone server that fail or are blocked.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub storage_faults: Vec<String>,
    /// Whether the request's token may only read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub is_read_only: Option<bool>,
}

/// The fields of [`Status`] that describe the lock table, which a follower gets from the leader.
#[derive(Serialize, Deserialize)]
pub(super) struct Usage {
    pub(super) keys: Gate,
    pub(super) waiters: Gate,
    pub(super) acquires: Gate,
    pub(super) oldest_wait_seconds: Option<f64>,
    pub(super) totals: Totals,
    /// Missing from a leader without an admin API, which keeps no history.
    pub(super) recent: Option<Recent>,
}

/// The usage of an admission limit.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Gate {
    /// The current usage.
    pub used: u64,
    /// The configured limit.
    pub limit: u32,
    /// Whether the limit is rejecting new acquires as `busy`.
    pub is_closed: bool,
}

/// Counters since the server started.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Totals {
    /// Acquires granted immediately.
    pub granted_at_once: u64,
    /// Acquires granted after queueing.
    pub granted_after_wait: u64,
    /// Acquires that timed out.
    pub timed_out: u64,
    /// Acquires rejected as `busy`.
    pub busy: u64,
    /// Holds that were released.
    pub released: u64,
    /// Holds whose lease expired.
    pub expired: u64,
    /// Holds broken by an operator.
    pub broken: u64,
    /// The total wait time of acquires granted after queueing.
    pub wait_seconds: f64,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(super) struct Recent {
    /// The length of the period that this summary covers.
    pub(super) seconds: f64,
    /// The grant rate over the last few seconds.
    pub(super) granted_per_second: f64,
    pub(super) timed_out: u64,
    pub(super) busy: u64,
    pub(super) expired: u64,
    pub(super) broken: u64,
    pub(super) waits: Option<Waits>,
    pub(super) graphs: Graphs,
}

/// Wait time percentiles, in seconds, of acquires that were granted after queueing.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(super) struct Waits {
    /// The number of such acquires.
    pub(super) count: u64,
    pub(super) p50: f64,
    pub(super) p90: f64,
    pub(super) p99: f64,
}

/// Time series for the web UI, oldest value first.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(super) struct Graphs {
    pub(super) step_seconds: u64,
    pub(super) granted_per_second: Vec<f64>,
    pub(super) keys: Vec<u64>,
    pub(super) waiters: Vec<u64>,
    /// For each step, whether the server had the lock table.
    pub(super) known: Vec<bool>,
}

/// The body of an error response.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Fault {
    /// The error message.
    pub error: String,
}

/// Shortens an operator's text for the log.
pub(super) fn truncated(text: Option<String>) -> String {
    const MAX_CHARS: usize = 200;
    text.unwrap_or_default().chars().take(MAX_CHARS).collect()
}
