//! The requests and results of the extended protocol.

use alloc::boxed::Box;
use alloc::sync::Arc;
use core::fmt;
use core::time::Duration;

use super::{Grant, Keys};
use crate::checkpoint::{Checkpoint, Report};
use crate::id::{ConnectionId, Position, RequestId, Token};
use crate::key::KeyRef;
use crate::label::Label;
use crate::limits::LeaseSecs;
use crate::sharing::{Blocker, KeyState, Limit, Version};

/// The origin of an [`Operation`].
#[derive(Clone, Copy)]
#[non_exhaustive]
pub struct Caller<'a> {
    /// The requesting connection.
    pub connection: ConnectionId,
    /// The ID that correlates the reply within its connection.
    pub id: u64,
    /// Returns whether the caller's credential covers a key. `None` covers all keys.
    ///
    /// It must cover every key of a hold or waiter that is released, renewed, cancelled or withdrawn. The
    /// server itself checks the keys that a request names.
    pub scope: Option<&'a dyn Fn(KeyRef<'_>) -> bool>,
    /// Identifies the caller's credential, for its share of the finished request ids.
    pub(crate) account: u64,
}

impl<'a> Caller<'a> {
    /// Creates a caller with access to all keys.
    #[must_use]
    pub const fn new(connection: ConnectionId, id: u64) -> Self {
        Self { connection, id, scope: None, account: 0 }
    }

    /// Restricts the caller to the keys that `scope` accepts.
    #[must_use]
    pub const fn with_scope(self, scope: &'a dyn Fn(KeyRef<'_>) -> bool) -> Self {
        Self { scope: Some(scope), ..self }
    }
}

impl fmt::Debug for Caller<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { connection, id, .. } = self;
        f.debug_struct("Caller").field("connection", connection).field("id", id).finish_non_exhaustive()
    }
}

/// One copy of a resumable acquire (`XA-2`). The first attempt and each retry are copies of one request.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Resumable<'a> {
    /// The id that all copies share.
    pub request: RequestId,
    /// The keys to acquire atomically.
    pub keys: Keys<'a>,
    /// The maximum time in the queue. Zero is one immediate attempt.
    pub wait: Duration,
    /// The requested lease.
    pub lease: LeaseSecs,
    /// 0 in the first copy, and higher in each later one.
    pub attempt: u16,
    /// The label that operators see. A copy that finds a hold does not change its label.
    pub label: Option<Label>,
    /// The queue position of an earlier copy (`XA-7`).
    pub position: Option<Position>,
    /// Whether the server has reached a limit of its own. The copy can then only resume an existing request.
    pub is_over_limit: bool,
    /// The most holds that the key may have (`SH-1`). Above 1, there must be one key.
    pub limit: Limit,
    /// Whether a timeout comes with a [`Detail::Blocker`] (`SH-13`).
    pub explains_timeout: bool,
}

impl<'a> Resumable<'a> {
    /// The attempt of a *shared* copy, whose request id other clients may use too (`XA-2`). No client knows
    /// all copies of such a request, so the server makes each failure durable before it reports it (`XA-4`).
    pub const SHARED_ATTEMPT: u16 = u16::MAX;

    /// Creates a first copy without a label.
    #[must_use]
    pub const fn new(request: RequestId, keys: Keys<'a>, wait: Duration, lease: LeaseSecs) -> Self {
        Self {
            request,
            keys,
            wait,
            lease,
            attempt: 0,
            label: None,
            position: None,
            is_over_limit: false,
            limit: Limit::EXCLUSIVE,
            explains_timeout: false,
        }
    }

    pub(super) const fn is_shared(&self) -> bool {
        self.attempt == Self::SHARED_ATTEMPT
    }
}

/// A request of the extended protocol, for [`Locks::execute`](super::Locks::execute).
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Operation<'a> {
    /// Starts or resumes an acquire.
    Acquire(Resumable<'a>),
    /// Releases a whole hold (`XA-8`).
    Release {
        /// The hold's token.
        token: u64,
        /// Any key of the hold.
        key: KeyRef<'a>,
    },
    /// Extends a hold (`XR-1`).
    Renew {
        /// The id of the request that acquired the hold.
        request: RequestId,
        /// The hold's token.
        token: u64,
        /// The minimum remaining lease after the renewal.
        lease: LeaseSecs,
        /// Any key of the hold.
        key: KeyRef<'a>,
    },
    /// Finishes a request, and removes its waiter or releases its hold (`XA-3`).
    Cancel {
        /// The request to finish.
        request: RequestId,
    },
    /// Gives up one copy of a request without finishing the request (`XA-5`).
    Withdraw {
        /// The copy's request id.
        request: RequestId,
        /// The [ID](Caller::id) of the copy on this connection.
        acquire: u64,
        /// The token that the copy was granted, or 0.
        token: u64,
    },
    /// Describes the holders of a key (`WA-1`, `WA-2`). A waiting query is deferred.
    Query {
        /// The key to describe.
        key: KeyRef<'a>,
        /// The version that the caller already has.
        version: Option<Version>,
        /// The maximum time to wait for another version.
        wait: Duration,
        /// The most waiting queries that the caller's connection may have, including this one (`WA-7`).
        connection_limit: u32,
    },
    /// Removes a waiting query of the same connection (`WA-6`).
    Stop {
        /// The [ID](Caller::id) of the query.
        query: u64,
    },
    /// Raises a key's checkpoint, and reads it (`CP-2`).
    Advance {
        /// The id of the request that acquired the hold.
        request: RequestId,
        /// The hold's token.
        token: u64,
        /// The number to record, up to [`MAX_NUMBER`](crate::checkpoint::MAX_NUMBER). 0 only reads.
        number: u64,
        /// The time to store with the number, which has the same maximum.
        time: u64,
        /// The key of the hold.
        key: KeyRef<'a>,
    },
    /// An advance with a job's result and due time (`JB-15`).
    Report {
        /// The id of the request that acquired the hold.
        request: RequestId,
        /// The hold's token.
        token: u64,
        /// The key of the hold.
        key: KeyRef<'a>,
        /// The report, whose number and times are at most [`MAX_NUMBER`](crate::checkpoint::MAX_NUMBER).
        report: Report,
    },
}

impl Operation<'_> {
    /// Returns the kind of operation, which is never [`OperationKind::Waiter`].
    #[must_use]
    pub const fn kind(&self) -> OperationKind {
        match self {
            Self::Acquire(_) => OperationKind::Acquire,
            Self::Release { .. } => OperationKind::Release,
            Self::Renew { .. } => OperationKind::Renew,
            Self::Cancel { .. } => OperationKind::Cancel,
            Self::Withdraw { .. } => OperationKind::Withdraw,
            Self::Query { .. } => OperationKind::Query,
            Self::Stop { .. } => OperationKind::Stop,
            Self::Advance { .. } | Self::Report { .. } => OperationKind::Advance,
        }
    }
}

/// The kind of operation that a [`Completion`] completes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum OperationKind {
    /// An acquire that did not queue.
    Acquire,
    /// An acquire that was [queued](Status::Queued).
    Waiter,
    /// A release.
    Release,
    /// A renewal.
    Renew,
    /// A cancellation.
    Cancel,
    /// A withdrawal.
    Withdraw,
    /// A query that did not wait.
    Query,
    /// A query that waited for a change.
    Watch,
    /// The removal of a waiting query.
    Stop,
    /// An advance of a checkpoint, or a report.
    Advance,
}

impl OperationKind {
    /// Returns whether the operation counts as an in-flight acquire.
    #[must_use]
    pub const fn is_acquire(self) -> bool {
        matches!(self, Self::Acquire | Self::Waiter)
    }
}

/// The result of an [`Operation`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Status {
    /// The keys were granted to this copy.
    Granted {
        /// The hold, to be [revoked](super::Locks::take_back) if the reply is not delivered.
        grant: Grant,
        /// The time from the arrival of this copy to the start of the lease (`XA-6`).
        queued: Duration,
    },
    /// The request already had a hold, which was renewed.
    Found(Token),
    /// The acquire is waiting. A [`Completion`] follows unless its connection closes.
    Queued(Position),
    /// The wait expired, or the waiter was withdrawn.
    TimedOut,
    /// A limit was reached, or the tokens are exhausted.
    Busy,
    /// The request is finished and holds nothing (`XA-4`).
    Finished,
    /// Another copy of the request has replaced this one.
    Superseded,
    /// The hold was released.
    Released,
    /// The hold was renewed.
    Renewed,
    /// There is no such hold.
    NotHeld,
    /// A cancellation or withdrawal completed.
    Cancelled(Cancelled),
    /// The request id belongs to a waiter or hold with other keys.
    Mismatch,
    /// The caller's [scope](Caller::scope) does not cover every key involved.
    Forbidden,
    /// Nothing was executed, because the extension is disabled or the node is not the leader.
    Unavailable,
    /// The result is indeterminate: leadership was lost, a found hold could not be renewed, there is no
    /// room to record a finished request id, or a checkpoint could not be saved.
    Unknown,
    /// The lease or a token reservation cannot be persisted. Nothing was granted or extended (`XR-2`).
    StorageFailed,
    /// A query completed. Its reply is the [`Detail::Holders`].
    Holders,
    /// An advance completed. Its reply is the [`Detail::Checkpoint`], or for a report the [`Detail::Job`].
    Checkpoint,
    /// The hold of an advance has a limit above 1, or several keys (`CP-2`).
    NotExclusive,
    /// The server has nowhere to store checkpoints (`CP-3`).
    NoStateDir,
    /// The key has no checkpoint, and the server is at its limit (`CP-5`).
    TooManyCheckpoints,
    /// Nothing was executed, because the credential has used up its share of the finished request ids (`XO-4`).
    Throttled,
}

/// The part of a result that does not fit in its [`Status`]. See [`Locks::take_detail`](super::Locks::take_detail).
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Detail {
    /// With `Granted` or `Found`: the slot of a hold with a limit above 1 (`SH-4`).
    Slot(u16),
    /// With `TimedOut`: the cause, if the copy [asked for it](Resumable::explains_timeout).
    Blocker(Box<Blocker>),
    /// With `Holders`: the state of the key. The watchers that one change wakes share it.
    Holders(Arc<KeyState>),
    /// With `Checkpoint`: the key's checkpoint after the advance.
    Checkpoint(Box<Checkpoint>),
    /// With `Checkpoint`: the key's checkpoint after the report.
    Job(Box<Checkpoint>),
}

/// What a cancellation or withdrawal removed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Cancelled {
    /// No waiter or hold.
    Nothing,
    /// A waiter.
    Waiter,
    /// A hold.
    Hold,
}

/// The deferred result of an [`Operation`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Completion {
    /// The requesting connection.
    pub connection: ConnectionId,
    /// The ID that correlates the reply within its connection.
    pub id: u64,
    /// The kind of operation.
    pub kind: OperationKind,
    /// The final result.
    pub status: Status,
}

impl Completion {
    /// Creates the completion of one of `caller`'s operations.
    #[must_use]
    pub const fn new(caller: Caller<'_>, kind: OperationKind, status: Status) -> Self {
        Self { connection: caller.connection, id: caller.id, kind, status }
    }
}
