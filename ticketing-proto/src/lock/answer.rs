//! The requests and results of the base protocols, shared by all backends.

use core::time::Duration;

use crate::id::{ConnectionId, Token};
use crate::key::Key;
use crate::limits::LeaseSecs;

/// An acquire request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Acquire {
    /// The requesting connection.
    pub connection: ConnectionId,
    /// The ID that correlates the reply within its connection.
    pub id: u64,
    /// The maximum time in the queue. Zero never queues, and `None` waits indefinitely.
    pub wait: Option<Duration>,
    /// The requested lease.
    pub lease: LeaseSecs,
}

/// A release request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Release {
    /// The requesting connection. Any connection that knows the token may release (`OP-5`).
    pub connection: ConnectionId,
    /// The ID that correlates the reply within its connection.
    pub id: u64,
    /// The token as received. It may be 0, which matches no hold (`OP-5`).
    pub token: u64,
}

/// A newly granted hold.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Grant {
    /// The hold's fencing token.
    pub token: Token,
    /// The hold's index, which lets [`Locks::take_back`](super::Locks::take_back) find it without the key.
    pub place: u32,
}

/// The result of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// The lock was granted.
    Granted(Grant),
    /// The wait expired while the key was held. The request will never be granted (`OP-4`).
    TimedOut,
    /// The request was rejected and will never be granted. An admission limit was reached, the key's queue is
    /// full, the tokens are exhausted, or 65,535 other wait durations are in use.
    Busy,
    /// The lock was released.
    Released,
    /// There was no such hold.
    NotHeld,
    /// The token holds a different set of keys. Nothing was released.
    OtherKeys,
    /// A retry replaced this request ([`Backend::acquire_once`](super::Backend::acquire_once)). The client
    /// receives the same reply as for [`Busy`](Self::Busy) and may retry.
    TakenOver,
    /// The result is indeterminate: the request may have been applied, or may be later (`CL-10`).
    Unknown,
}

/// The kind of request that an [`Answer`] completes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RequestKind {
    /// An acquire that did not queue.
    Acquire,
    /// An acquire that was queued.
    Waiter,
    /// A release.
    Release,
}

/// The deferred result of a request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Answer {
    /// The requesting connection.
    pub connection: ConnectionId,
    /// The kind of request.
    pub asked: RequestKind,
    /// The request's id.
    pub id: u64,
    /// The request's key, or the first key of a set.
    pub key: Key,
    /// Whether the request used a key set, even one with a single key.
    pub is_set: bool,
    /// The result of a request.
    pub outcome: Outcome,
}
