//! The options, inputs, actions and outcomes of a [`Scope`](super::Scope).

use crate::checkpoint::{Checkpoint, Report};
use crate::client::{AcquireError, CallError, LockOptions, Loss, ReleaseError, Released};
use crate::id::Token;
use crate::sharing::Blocker;
use crate::time::Instant;

/// The number and the options of one run of a job (`ON-1`).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct JobOptions {
    /// The number of the run: 1 to 2^53 − 1.
    pub number: u64,
    /// Records the number before the work starts, so that a run that fails is not repeated (`ON-3`).
    pub is_at_most_once: bool,
    /// Refuses to run on a server that cannot store a due time (`JB-9`).
    pub requires_due_time: bool,
    /// Runs the work even if the number is done. Such a repeat records nothing, and has the outcomes of a plain scoped
    /// call (`SC-10`).
    pub is_forced: bool,
}

impl JobOptions {
    /// Creates the options of the run with this number, with every flag off.
    #[must_use]
    pub const fn new(number: u64) -> Self {
        Self { number, is_at_most_once: false, requires_due_time: false, is_forced: false }
    }
}

/// What the driver of a [`Scope`](super::Scope) must do next.
///
/// The variants from `Acquire` on are *requests*, which [`drive`](super::Scope::drive) makes by itself. A scope waits
/// for one request at a time. The next request, or `Finish`, replaces one that is unanswered: abandon it, and do not
/// pass on its reply.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum ScopeAction {
    /// Start the work, and call [`handle_work_end`](super::Scope::handle_work_end) when it has ended.
    #[non_exhaustive]
    Start {
        /// The fencing token.
        token: Token,
        /// For a job: the latest checkpoint. That of an at-most-once run already has its number.
        checkpoint: Option<Checkpoint>,
    },
    /// Tell the work to stop, because of this loss, or else because of [`stop`](super::Scope::stop) (`SC-3`).
    Stop(Option<Loss>),
    /// Log that a job's result may not be recorded. The outcome does not change (`JB-8`).
    Warn(CallError),
    /// The call is complete. No action follows.
    Finish(ScopeOutcome),
    /// Acquire the keys with these options, and supply [`ScopeInput::Acquired`].
    Acquire(LockOptions),
    /// Send this [report](crate::client::Broker::report), and supply [`ScopeInput::Checkpoint`].
    Report(Report),
    /// Like `Report`, with an [advance](crate::client::Broker::advance_checkpoint) of the report's number and time.
    Advance(Report),
    /// Like `Report`, but [by request ID](crate::client::Broker::report_by_id), because the hold can outlast the ticket.
    ReportResult(Report),
    /// Release the ticket, and supply [`ScopeInput::Released`].
    Release,
    /// Release the ticket [in the background](crate::client::Broker::discard). There is no reply.
    Discard,
}

/// A reply, or news of the ticket, from a driver that does not use [`drive`](super::Scope::drive).
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum ScopeInput {
    /// The acquire has ended. A driver that already has a ticket can supply this first, without polling.
    ///
    /// The ticket counts as expired until [`Validity`](Self::Validity) is supplied.
    Acquired(Result<Token, AcquireError>),
    /// The ticket's current validity, which replaces the previous one. Supply it before each other call, or whenever
    /// it changes.
    Validity {
        /// When the grace starts (`SC-3`).
        signal_at: Instant,
        /// When the ticket ends, or has ended.
        until: Instant,
        /// Why the ticket ends then.
        loss: Loss,
    },
    /// A report or an advance has ended.
    Checkpoint(Result<Checkpoint, CallError>),
    /// The release has ended.
    Released(Result<Released, ReleaseError>),
}

/// The result of a scoped call (`SC-6`) or a job (`ON-4`).
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum ScopeOutcome {
    /// The work succeeded under the lock, and had nothing to record.
    Succeeded,
    /// The work failed under the lock.
    Failed,
    /// The work was told to stop or did not start, or the hold ended before the work did. Another client may have held
    /// the lock meanwhile.
    Lost(Loss),
    /// The caller [stopped](super::Scope::stop) the call before its work had ended.
    Cancelled,
    /// The lock was not acquired.
    NotAcquired(AcquireError),
    /// The job's work succeeded, and this is its record.
    Ran(Checkpoint),
    /// The job's number or a higher one was already recorded.
    AlreadyDone(Checkpoint),
    /// The job's lock did not become free within the wait. Contains its holder, if the server named it.
    RunningElsewhere(Option<Blocker>),
    /// The job's work returned a success, but the number may not be recorded. Contains the error of the record, or
    /// `None` if the work had been told to stop and the number stays due.
    Unrecorded(Option<CallError>),
    /// An at-most-once job did not run, but its number may be recorded.
    NotRun,
    /// The job did not run, because this checkpoint is ahead of the clock (`ON-6`).
    ClockAhead(Checkpoint),
    /// The job did not run and nothing was recorded, because its checkpoint could not be used.
    CheckFailed(CallError),
}
