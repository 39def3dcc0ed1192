//! The errors of `once` and `once_per`.

use std::time::Duration;
use std::{error, fmt};

use ticketing_proto::checkpoint::{Checkpoint, MAX_NUMBER};
use ticketing_proto::client::CallError;

use crate::client::with_lock::LockError;

/// The reason that a job was rejected before anything was sent.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidJob {
    /// The number is 0 or above 2^53 − 1.
    #[error("the number is {0}; use 1 to {MAX_NUMBER}")]
    Number(u64),
    /// The period is 0, has a fraction of a second, or is longer than 50 years.
    #[error("the period is {0:?}; use a whole number of seconds, from 1 s to 50 years")]
    Period(Duration),
    /// The zone is not in the time zone database.
    #[error(
        "unknown time zone {0:?}; use an IANA name such as Europe/Berlin, and check that tzdata is installed, and \
         tzdata-legacy for an old name such as US/Eastern"
    )]
    Zone(String),
    /// The period is longer than an hour, and the options have no [zone](super::OnceOptions::zone) (`ON-5`).
    #[error("{}", missing_zone_message("a period of over an hour", "OnceOptions::zone"))]
    MissingZone,
    /// The scheduled time has no number, or one that would be [`OnceError::ClockAhead`] (`ON-6`).
    #[error(
        "the scheduled time is not after 1970, or its period starts more than a period and 60 s from now; \
         check the time and this host's clock"
    )]
    ScheduledTime,
    /// The options have a limit above 1, or are shared.
    #[error("a job needs an exclusive lock; remove `limit` and `shared`")]
    NotExclusive,
    /// The time until the next expected success is 0, has a fraction of a second, or is longer than 50 years.
    #[error("the next success is expected in {0:?}; use a whole number of seconds, from 1 s to 50 years")]
    ExpectNext(Duration),
}

/// Returns the error message for a `subject` whose numbers depend on the zone that `option` names.
#[must_use]
pub fn missing_zone_message(subject: &str, option: &str) -> String {
    format!(
        "{subject} needs a time zone: pass {option}, the same on every host. An existing job keeps its numbers only \
         with the zone that its hosts have used. For a new job, use the scheduler's zone for a cron trigger, and UTC \
         for an interval"
    )
}

/// The reason that `once` or `once_per` failed. `E` is the error type of the work.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum OnceError<E> {
    /// An argument is invalid. Nothing was sent.
    Invalid(InvalidJob),
    /// The lock was not acquired or was lost, or the work failed. The number stays due, unless the work was started
    /// with `at_most_once`.
    Lock(LockError<E>),
    /// The checkpoint could not be used. The work did not run, and nothing was recorded.
    ///
    /// The server's refusals are [`Unsupported`](CallError::Unsupported), [`NoStateDir`](CallError::NoStateDir) and
    /// [`TooManyCheckpoints`](CallError::TooManyCheckpoints).
    Checkpoint(CallError),
    /// The recorded number is more than a period and 60 s ahead of this host's clock (`ON-6`). The work did not run.
    /// A changed period or numbering can also cause this.
    #[non_exhaustive]
    ClockAhead {
        /// The job's key.
        key: String,
        /// The number, and the host that recorded it.
        checkpoint: Checkpoint,
    },
    /// The work succeeded, but the number may not be recorded, so the work may run again.
    #[non_exhaustive]
    Unrecorded {
        /// The number of this call.
        number: u64,
        /// Why the record was not confirmed.
        cause: CallError,
    },
    /// With `at_most_once`: the work did not run, but the number may be recorded, so the work may never run.
    #[non_exhaustive]
    NotRun {
        /// The number of this call.
        number: u64,
    },
    /// The work returned a success while a [guard](crate::client::LockGuard) of its lock was alive, so part of it may
    /// still be running. The run counts as failed.
    #[non_exhaustive]
    Guarded {
        /// The number of this call.
        number: u64,
    },
}

impl<E> OnceError<E> {
    /// Returns the work's own error, if it returned one. See [`LockError::work_error`].
    #[must_use]
    pub const fn work_error(&self) -> Option<&E> {
        if let Self::Lock(error) = self { error.work_error() } else { None }
    }

    /// Like [`work_error`](Self::work_error), by value.
    #[must_use]
    pub fn into_work_error(self) -> Option<E> {
        if let Self::Lock(error) = self { error.into_work_error() } else { None }
    }
}

impl<E> From<InvalidJob> for OnceError<E> {
    fn from(error: InvalidJob) -> Self {
        Self::Invalid(error)
    }
}

impl<E: fmt::Display> fmt::Display for OnceError<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Invalid(error) => error.fmt(f),
            Self::Lock(error) => error.fmt(f),
            Self::Checkpoint(CallError::Unsupported) => f.write_str(
                "the job did not run, because the server does not offer checkpoints, or cannot record due times \
                 for the next run; upgrade every node, and check that neither side forces the base protocol",
            ),
            Self::Checkpoint(error) => write!(f, "the job did not run: {error}"),
            Self::ClockAhead { key, checkpoint: Checkpoint { number, label, .. } } => write!(
                f,
                "the job did not run, because {label:?} recorded number {number}, which is in the future; check the \
                 clock and time zone of both hosts, and whether the job's period or numbering has changed; if that \
                 number is wrong, run `ticketing checkpoints forget {}`",
                key.escape_debug()
            ),
            Self::Unrecorded { number, cause } => {
                write!(f, "number {number} ran but may not be recorded, so it may run again: ")?;
                match cause {
                    CallError::NotHeld => f.write_str("the lock was lost, or not renewed in time"),
                    CallError::Unconfirmed => f.write_str("no server confirmed the record"),
                    _ => cause.fmt(f),
                }
            }
            Self::NotRun { number } => write!(
                f,
                "number {number} did not run but may be recorded, so it may be skipped; check with `ticketing \
                 checkpoints list`"
            ),
            Self::Guarded { number } => write!(
                f,
                "number {number} failed, because its work returned while a guard of the lock was alive; wait for \
                 the spawned work, and drop every guard, before the job returns"
            ),
        }
    }
}

// As for `LockError`, `E` need not be an `Error`, and the message includes the causes.
impl<E: fmt::Debug + fmt::Display> error::Error for OnceError<E> {}
