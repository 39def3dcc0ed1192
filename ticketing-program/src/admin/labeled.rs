//! Lock responses with the labels of holders and waiters.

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
}

impl<T> Labeled<T> {
    /// Attaches a label.
    pub const fn new(inner: T, label: Option<String>) -> Self {
        Self { inner, label, via: None }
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
}

/// [`LockDetails`](super::LockDetails) with labels.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LabeledDetails {
    /// The lock.
    #[serde(flatten)]
    pub lock: Labeled<Lock>,
    /// The first 100 waiters, in queue order.
    pub queue: Vec<Labeled<Waiter>>,
}
