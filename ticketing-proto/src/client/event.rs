//! The events that a broker emits, request IDs and counters.

use super::error::{CallError, Failure, Loss};
use crate::id::{ConnectionId, Owner, Token};
use crate::time::Instant;

/// Identifies an acquire until its result is claimed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct AcquireId(pub(super) Owner);

impl AcquireId {
    /// Returns the owner ID sent with the request.
    #[must_use]
    pub const fn owner(self) -> Owner {
        self.0
    }
}

/// Identifies a ticket. The token alone does not, because a restarted server may repeat one.
pub type TicketId = (Token, Owner);

/// Identifies a release until its result is claimed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ReleaseId(pub(super) u64);

/// Identifies a renewal, advance, cancel, ping or query until its result is claimed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct CallId(pub(super) u64);

/// An I/O action or notification for the adapter.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Event {
    /// Open a connection. Resolve the name again and allow 3 s per resolved address (`CC-4`). Then call
    /// [`Broker::handle_connected`](super::Broker::handle_connected), or
    /// [`Broker::handle_disconnected`](super::Broker::handle_disconnected) on failure.
    Connect {
        /// The new connection.
        connection: ConnectionId,
        /// The index to pass to [`Broker::address`](super::Broker::address).
        address: usize,
    },
    /// Shut down the write half and keep reading (`CA-5`).
    ShutdownWrite {
        /// The affected connection.
        connection: ConnectionId,
    },
    /// Close the connection, or abort the attempt to connect. The broker ignores further input from it.
    Disconnect {
        /// The affected connection.
        connection: ConnectionId,
        /// The reason for closing.
        failure: Failure,
        /// `false` if the connection failed (`CC-3`), was redirected (`RD-1`) or was unresponsive (`CC-7`).
        /// The adapter should then try another address of the same DNS name.
        was_useful: bool,
        /// Whether to close with a TCP reset. Set when acquires are unanswered and no release is. The reset
        /// makes the server's writes fail, so it revokes any grants it makes later (`OP-7`).
        wants_reset: bool,
    },
    /// A connection can now carry requests. This comes once for each connection, even if
    /// [`Broker::is_ready`](super::Broker::is_ready) was already true.
    Ready,
    /// An acquire completed. Take its result with [`Broker::claim`](super::Broker::claim).
    AcquireEnded(AcquireId),
    /// A release completed. Take its result with [`Broker::claim_release`](super::Broker::claim_release).
    ReleaseEnded(ReleaseId),
    /// The shutdown started by [`Broker::close`](super::Broker::close) is complete.
    Closed,
    /// A manual renewal completed. Take its result with [`Broker::claim_renew`](super::Broker::claim_renew).
    RenewEnded(CallId),
    /// A cancel completed. Take its result with [`Broker::claim_cancel`](super::Broker::claim_cancel).
    CancelEnded(CallId),
    /// A ping completed. Take its result with [`Broker::claim_ping`](super::Broker::claim_ping).
    PingEnded(CallId),
    /// A confirmed renewal extended a ticket's validity (`XR-4`).
    Renewed {
        /// The acquire that produced the ticket.
        ticket: AcquireId,
        /// The ticket's token.
        token: Token,
        /// The new end of validity, on the broker's clock.
        valid_until: Instant,
    },
    /// An extended or [watched](super::Broker::watch) ticket is no longer valid. This is final (`XR-4`).
    ///
    /// The server may still have the hold, so release the ticket once the protected work has stopped.
    Lost {
        /// The acquire that produced the ticket.
        ticket: AcquireId,
        /// The ticket's token.
        token: Token,
        /// The cause.
        reason: Loss,
    },
    /// A server refused the secret. Read it again and call
    /// [`Broker::handle_secret`](super::Broker::handle_secret). Only emitted after
    /// [`Broker::enable_secret_reload`](super::Broker::enable_secret_reload).
    SecretRefused,
    /// A ticket cannot be renewed, for a reason other than the last one reported since
    /// [`Renewed`](Self::Renewed). It keeps its validity, and automatic renewal keeps trying.
    RenewalRefused {
        /// The acquire that produced the ticket.
        ticket: AcquireId,
        /// The ticket's token.
        token: Token,
        /// The cause, such as a revoked secret or key prefix.
        error: CallError,
    },
    /// A query completed. Take its result with [`Broker::claim_query`](super::Broker::claim_query).
    QueryEnded(CallId),
    /// A server has queued an acquire. Only emitted after [`Broker::serve_gateway`](super::Broker::serve_gateway).
    #[doc(hidden)]
    AcquireQueued(AcquireId),
    /// An advance completed. Take its result with [`Broker::claim_advance`](super::Broker::claim_advance).
    AdvanceEnded(CallId),
}

/// Cumulative client counters.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[non_exhaustive]
pub struct Stats {
    /// Connections that responded to an authentication challenge.
    pub sessions: u64,
    /// Failed connections and connection attempts (`CC-3`).
    pub failed_sessions: u64,
    /// Background releases dropped because too many were already pending (`CR-3`).
    pub compensations_overflowed: u64,
    /// Background releases and cancels that timed out (`CR-3`) or started after the client closed (`CC-6`).
    pub compensations_expired: u64,
    /// Grants queued for release because they were late, cancelled or had too little lease left.
    pub compensated_grants: u64,
    /// Confirmed renewals, automatic and manual.
    pub renewals: u64,
    /// Copies of acquires that were queued or had an unknown outcome, and were sent again (`XA-2`).
    pub resumes: u64,
    /// Tickets reported by [`Event::Lost`].
    pub lost_tickets: u64,
    /// Replies that refused a request because the node was not serving, whether or not they named the leader (`RD-1`).
    pub redirects: u64,
}
