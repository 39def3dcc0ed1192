//! Lock responses with the fields that the types of [`schema`](super::schema) cannot gain: labels and sharing.

use serde::{Deserialize, Serialize};

use super::schema::{Lock, Waiter};

/// A [`Lock`] or [`Waiter`] together with its `label` and `via` fields.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Labeled<T> {
    /// The other fields.
    #[serde(flatten)]
    pub inner: T,
    /// The client's description of itself. It is arbitrary text, so escape it for display.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub label: Option<String>,
    /// How a client without a `peer` address reaches the leader: `http` or `follower`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub via: Option<String>,
    /// A waiter's limit, if it is above 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requested_limit: Option<u16>,
    /// A hold's place among the holds of its key. `None` for a waiter, or from a server without sharing.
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
    pub queue: Vec<Labeled<Waiter>>,
}

/// The response to `GET /api/locks/KEY?holds=all`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(untagged)]
pub enum KeyDetails {
    /// The key has holds.
    Held(Box<LabeledDetails>),
    /// The key has only waiters.
    Reserved(ReservedKey),
}

impl<T> Labeled<T> {
    /// Attaches a label.
    pub const fn new(inner: T, label: Option<String>) -> Self {
        Self { inner, label, via: None, requested_limit: None, sharing: None }
    }
}

/// [`Locks`](super::Locks) with labels.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LabeledLocks {
    /// One page of held locks.
    pub locks: Vec<Labeled<Lock>>,
    /// See [`Locks::next`](super::Locks::next).
    pub next: Option<u32>,
    /// See [`Locks::before`](super::Locks::before).
    pub before: Option<u64>,
    /// See [`Locks::behind`](super::Locks::behind).
    pub behind: Option<u64>,
    /// With `holds=all`: keys that have waiters but no hold.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reserved: Vec<ReservedKey>,
    /// With `holds=all` and `order=key`: the `after` value for the next page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_key: Option<String>,
}

/// [`LockDetails`](super::LockDetails) with labels.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LabeledDetails {
    /// The key's oldest hold.
    #[serde(flatten)]
    pub lock: Labeled<Lock>,
    /// One page of the key's holds, oldest first. Empty if it has only one, unless a page was requested.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub holders: Vec<Labeled<Lock>>,
    /// The hold that blocks the queue, if the key has waiters and several holds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub blocker: Option<Labeled<Lock>>,
    /// The first 100 waiters, in queue order.
    pub queue: Vec<Labeled<Waiter>>,
}
