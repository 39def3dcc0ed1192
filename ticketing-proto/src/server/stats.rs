//! Server statistics.

use super::close::CloseReason;
use super::config::Refused;
use super::exchange::Refusal;
use super::wires::Wire;
use crate::histogram::Histogram;
use crate::limits::LeaseSecs;
use crate::lock::{Cancelled, LockStatistics, OperationKind, Outcome, RequestKind, Status};
use crate::wire::{Reason, extended};

/// Cumulative server statistics.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
#[non_exhaustive]
pub struct Statistics {
    /// Acquires granted without waiting.
    pub granted_at_once: u64,
    /// Acquires granted after waiting.
    pub granted_waiters: u64,
    /// Acquires that timed out on a held lock.
    pub timed_out: u64,
    /// Acquires rejected by an admission limit (`AD-1` to `AD-4`) or because the tokens were exhausted
    /// (`FI-6`).
    pub busy: u64,
    /// Requests with an indeterminate result (`CL-10`).
    pub unknown: u64,
    /// Waiters that were replaced by a retry and answered as busy.
    pub taken_over: u64,
    /// Waiters removed without a reply on disconnect (`OP-7`) or shutdown (`TR-8`).
    pub waiters_left: u64,
    /// Successful releases.
    pub released: u64,
    /// Releases whose token did not hold exactly the given keys.
    pub not_held: u64,
    /// Undelivered grants that were revoked (`OP-7`). They also count as granted.
    pub grants_taken_back: u64,
    /// Holds whose lease expired. The count can lag by a few seconds (`EX-2`).
    pub expired: u64,
    /// Holds that an operator has [broken](crate::lock::LockAdmin::break_hold).
    pub broken: u64,
    /// Wait times of acquires that queued and were granted.
    pub waits: Histogram,
    /// Durations of holds that were released, revoked or expired.
    pub holds: Histogram,
    /// Errors sent to clients, indexed like [`Reason::ALL`]. A fatal error is counted when its connection
    /// closes. An error of the extended protocol counts under the closest base reason, except for
    /// `forbidden`.
    pub errors: [u64; Reason::ALL.len()],
    /// Failed handshakes, indexed like [`HandshakeFailure::ALL`]. Excludes those interrupted by a shutdown.
    pub handshake_failures: [u64; HandshakeFailure::ALL.len()],
    /// Connections that were accepted.
    pub accepted: u64,
    /// Connections rejected or restricted by the connection limit (`AD-4`, `XC-1`).
    pub refused_connections: u64,
    /// Connections rejected by the limit on unauthenticated connections (`AU-8`).
    pub refused_unauthenticated: u64,
    /// Connections rejected during shutdown (`TR-8`).
    pub refused_at_shutdown: u64,
    /// Frames received, including authentication responses and requests with an invalid key or lease.
    pub frames_in: u64,
    /// Frames fully written, including challenges. This field and `bytes_out` are updated on a connection's
    /// next read, wake or close.
    pub frames_out: u64,
    /// Bytes received, including TLS overhead.
    pub bytes_in: u64,
    /// Bytes written, including TLS overhead.
    pub bytes_out: u64,
    /// Statistics per protocol variant, indexed like [`Wire::ALL`].
    pub wires: [WireStatistics; Wire::ALL.len()],
    /// Connections that authenticated and selected the extended protocol. They also count as [`Wire::Text`].
    pub extended_connections: u64,
    /// Renewals that were executed (`XR-1`).
    pub renewals: u64,
    /// Renewals that were refused.
    pub renewals_refused: u64,
    /// Acquires that found their hold (`XA-2`). They do not count as granted.
    pub resumed_holds: u64,
    /// Acquires that resumed waiting (`XA-2`, `XA-7`).
    pub resumed_waiters: u64,
    /// Cancels and withdrawals that removed a waiter or released a hold (`XA-3`, `XA-5`).
    pub cancelled: u64,
    /// Acquires that were returned for a current stamp (`XA-4`).
    pub stale_stamps: u64,
    /// Requests on any protocol that were rejected because the credential does not cover their keys.
    pub forbidden: u64,
    /// Waiters removed because their extended connection was silent for 10 s (`XF-5`).
    pub silent_waiters: u64,
    /// Acquires and renewals that failed because the state cannot be written. Those of the base protocols
    /// also count as [`busy`](Self::busy), which is their reply.
    pub storage_failures: u64,
    /// Advances that were executed, including those that only read (`CP-2`).
    pub advances: u64,
    /// Advances that raised a number.
    pub checkpoints_raised: u64,
    /// Advances that were refused by the limit on checkpoints (`CP-5`).
    pub checkpoints_refused: u64,
    /// Failed attempts to save checkpoints on a standalone server (`CP-3`).
    pub checkpoint_sync_failures: u64,
    /// Acquires that a leader postponed because its commits were behind (`XO-3`).
    pub postponed: u64,
    /// Cancels and acquires that were refused because their credential finishes too many request ids (`XO-4`).
    pub throttled: u64,
}

/// Statistics for one protocol variant.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[non_exhaustive]
pub struct WireStatistics {
    /// Connections that were accepted.
    pub accepted: u64,
    /// Accepted connections that have closed.
    pub ended: u64,
    /// Frames from peers, as in [`frames_in`](Statistics::frames_in).
    pub frames_in: u64,
}

/// The reason a connection closed before authenticating.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[non_exhaustive]
pub enum HandshakeFailure {
    /// The client's secret was wrong or missing (`AU-4`).
    WrongSecret,
    /// The authentication response was malformed or too long (`AU-4`).
    Malformed,
    /// TLS failed (`TR-2`).
    Tls,
    /// The client started TLS on a plaintext server (`AU-4`).
    UnexpectedTls,
    /// The client did not authenticate within 10 s (`TR-7`).
    TimedOut,
    /// The client closed the connection during the handshake (`TR-7`).
    Ended,
    /// The transport failed or stalled.
    Transport,
}

impl HandshakeFailure {
    /// All variants.
    pub const ALL: [Self; 7] = [
        Self::WrongSecret,
        Self::Malformed,
        Self::Tls,
        Self::UnexpectedTls,
        Self::TimedOut,
        Self::Ended,
        Self::Transport,
    ];

    /// Returns the metric label.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::WrongSecret => "wrong_secret",
            Self::Malformed => "malformed",
            Self::Tls => "tls",
            Self::UnexpectedTls => "unexpected_tls",
            Self::TimedOut => "timed_out",
            Self::Ended => "ended",
            Self::Transport => "transport",
        }
    }

    /// Classifies the close of an unauthenticated connection. Returns `None` if it is not a handshake
    /// failure.
    const fn of(reason: CloseReason) -> Option<Self> {
        Some(match reason {
            CloseReason::AuthFailed | CloseReason::OtherCluster => Self::WrongSecret,
            CloseReason::MalformedResponse | CloseReason::ResponseTooLong => Self::Malformed,
            CloseReason::Tls(_) => Self::Tls,
            CloseReason::UnexpectedTls(_) => Self::UnexpectedTls,
            CloseReason::HandshakeTimedOut => Self::TimedOut,
            CloseReason::HandshakeEnded => Self::Ended,
            CloseReason::WriteStalled | CloseReason::Disconnected => Self::Transport,
            _ => return None,
        })
    }
}

/// Counts of the non-fatal invalid requests in one read.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Refusals {
    bad_keys: u64,
    bad_leases: u64,
    bad_tokens: u64,
    /// The longest lease rejected for exceeding the maximum.
    pub(super) long_lease: Option<LeaseSecs>,
}

impl Refusals {
    pub(super) fn count(&mut self, why: Refusal) {
        match why.reason() {
            Some(Reason::BadKey) => self.bad_keys += 1,
            Some(Reason::BadLease) => self.bad_leases += 1,
            Some(Reason::BadRequest) => self.bad_tokens += 1,
            // The other reasons depend on the node's state, and the hub counts them.
            _ => {}
        }
        if let Refusal::LongLease(lease) = why {
            self.long_lease = self.long_lease.max(Some(lease));
        }
    }
}

impl Statistics {
    /// Returns the number of errors sent with `reason`.
    #[must_use]
    pub const fn errors_of(&self, reason: Reason) -> u64 {
        self.errors[reason as usize]
    }

    /// Returns the statistics for `wire`.
    #[must_use]
    pub const fn over(&self, wire: Wire) -> WireStatistics {
        self.wires[wire as usize]
    }

    /// Returns the number of handshakes that failed with `failure`.
    #[must_use]
    pub const fn handshake_failures_of(&self, failure: HandshakeFailure) -> u64 {
        self.handshake_failures[failure as usize]
    }

    /// Returns a copy that includes the lock backend's counters.
    pub(super) fn with_locks(&self, locks: &LockStatistics) -> Self {
        Self {
            expired: locks.expired,
            broken: locks.broken,
            renewals: locks.renewals,
            renewals_refused: locks.renewals_refused,
            resumed_holds: locks.resumed_holds,
            resumed_waiters: locks.resumed_waiters,
            storage_failures: locks.storage_failures,
            advances: locks.advances,
            checkpoints_raised: locks.checkpoints_raised,
            checkpoints_refused: locks.checkpoints_refused,
            checkpoint_sync_failures: locks.checkpoint_sync_failures,
            postponed: locks.postponed,
            waits: locks.waits.clone(),
            holds: locks.holds.clone(),
            ..self.clone()
        }
    }

    pub(super) const fn count_refused(&mut self, refused: Refused) {
        match refused {
            Refused::Connections { .. } | Refused::NoMemory => self.refused_connections += 1,
            Refused::Unauthenticated { .. } => self.refused_unauthenticated += 1,
            Refused::ShuttingDown => self.refused_at_shutdown += 1,
        }
    }

    /// Counts the result of a base-protocol request.
    #[inline]
    pub(super) const fn count(&mut self, asked: RequestKind, outcome: Outcome) {
        let count = match (outcome, asked) {
            (Outcome::Granted(_), RequestKind::Waiter) => &mut self.granted_waiters,
            (Outcome::Granted(_), _) => &mut self.granted_at_once,
            (Outcome::TimedOut, _) => &mut self.timed_out,
            (Outcome::Busy, _) => &mut self.busy,
            (Outcome::Released, _) => &mut self.released,
            (Outcome::NotHeld | Outcome::OtherKeys, _) => &mut self.not_held,
            (Outcome::Unknown, _) => &mut self.unknown,
            (Outcome::TakenOver, _) => &mut self.taken_over,
        };
        *count += 1;
    }

    /// Counts the result of an extended request. The lock table counts renewals and resumes.
    #[inline]
    pub(super) const fn count_status(&mut self, kind: OperationKind, status: &Status) {
        let count = match (status, kind) {
            (Status::Granted { .. }, OperationKind::Waiter) => &mut self.granted_waiters,
            (Status::Granted { .. }, _) => &mut self.granted_at_once,
            (Status::TimedOut | Status::Cancelled(_), OperationKind::Watch | OperationKind::Stop) => return,
            (Status::TimedOut, _) => &mut self.timed_out,
            (Status::Busy, OperationKind::Acquire | OperationKind::Waiter) => &mut self.busy,
            (Status::Released, _) => &mut self.released,
            (Status::NotHeld, OperationKind::Release) => &mut self.not_held,
            (Status::Cancelled(Cancelled::Waiter | Cancelled::Hold), _) => &mut self.cancelled,
            (Status::Unknown, _) => &mut self.unknown,
            (Status::Throttled, _) => &mut self.throttled,
            (Status::Forbidden, _) => &mut self.forbidden,
            (Status::Mismatch | Status::NotExclusive, _) => &mut self.errors[Reason::BadRequest as usize],
            (Status::Unavailable, _) => &mut self.errors[Reason::NotActive as usize],
            _ => return,
        };
        *count += 1;
    }

    pub(super) const fn count_error(&mut self, reason: extended::Reason) {
        match reason {
            extended::Reason::Forbidden => self.forbidden += 1,
            _ => self.errors[reason.base() as usize] += 1,
        }
    }

    /// Counts a request rejected because the node is not active.
    pub(super) const fn count_refusal(&mut self, why: Refusal) {
        if let Some(reason) = why.reason() {
            self.errors[reason as usize] += 1;
        }
    }

    pub(super) const fn count_refusals(&mut self, refusals: Refusals) {
        let Refusals { bad_keys, bad_leases, bad_tokens, .. } = refusals;
        self.errors[Reason::BadKey as usize] += bad_keys;
        self.errors[Reason::BadLease as usize] += bad_leases;
        self.errors[Reason::BadRequest as usize] += bad_tokens;
        self.frames_in += bad_keys + bad_leases + bad_tokens;
    }

    /// Counts a closed connection. `error` is the final error sent to the client.
    pub(super) fn count_end(&mut self, reason: CloseReason, error: Option<Reason>, is_authenticated: bool) {
        if let Some(error) = error.filter(|_| reason != CloseReason::NotActive || is_authenticated) {
            self.errors[error as usize] += 1;
        }
        if let Some(failure) = HandshakeFailure::of(reason).filter(|_| !is_authenticated) {
            self.handshake_failures[failure as usize] += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_arrays_are_in_discriminant_order() {
        for (at, reason) in Reason::ALL.into_iter().enumerate() {
            assert_eq!(reason as usize, at);
        }
        for (at, failure) in HandshakeFailure::ALL.into_iter().enumerate() {
            assert_eq!(failure as usize, at);
        }
        for (at, wire) in Wire::ALL.into_iter().enumerate() {
            assert_eq!(wire as usize, at);
        }
    }
}
