//! Runs work for as long as a lock is held.

use std::{error, fmt};

use ticketing_proto::client::{AcquireError, CallError, LockOptions, Loss, Scope, ScopeOutcome};

use super::scoped::{self, Ended};
use super::{Client, Ticket};
use crate::clock;

/// The reason that `with_lock` failed. `E` is the error type of the work.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum LockError<E> {
    /// The lock was not acquired, and the work did not run.
    Acquire(AcquireError),
    /// The work failed while the lock was held.
    Work(E),
    /// The work was told to stop, or the hold ended before it did. Another client may have held the lock meanwhile.
    #[non_exhaustive]
    Lost {
        /// How the hold ended.
        loss: Loss,
        /// The refusal that let the lease expire, such as a revoked secret.
        renewal_error: Option<CallError>,
        /// The work's own error, if it returned one.
        work_error: Option<E>,
    },
}

impl<E> LockError<E> {
    /// Returns the work's own error, if it returned one, with or without a loss.
    ///
    /// `E` need not implement `Error`, so `source` cannot return it. With anyhow, downcast to `LockError<E>` first.
    #[must_use]
    pub const fn work_error(&self) -> Option<&E> {
        match self {
            Self::Acquire(_) => None,
            Self::Work(error) => Some(error),
            Self::Lost { work_error, .. } => work_error.as_ref(),
        }
    }

    /// Like [`work_error`](Self::work_error), by value.
    #[must_use]
    pub fn into_work_error(self) -> Option<E> {
        match self {
            Self::Acquire(_) => None,
            Self::Work(error) => Some(error),
            Self::Lost { work_error, .. } => work_error,
        }
    }
}

impl<E: fmt::Display> fmt::Display for LockError<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Acquire(error) => write!(f, "cannot acquire the lock: {error}"),
            Self::Work(error) => write!(f, "{error:#}"),
            Self::Lost { loss, renewal_error, work_error } => {
                match loss {
                    Loss::Expired => f.write_str("the lock was lost: no renewal was confirmed in time")?,
                    _ => write!(f, "the lock was lost: {loss}")?,
                }
                renewal_error.iter().try_for_each(|error| write!(f, " ({error})"))?;
                work_error.iter().try_for_each(|error| write!(f, "; the work failed: {error:#}"))
            }
        }
    }
}

// `E` need not be an `Error`, because `Box<dyn Error>` is not one, so there is no `source`. The message includes the
// causes instead: the alternate format is how anyhow and eyre show theirs.
impl<E: fmt::Debug + fmt::Display> error::Error for LockError<E> {}

impl Client {
    /// Holds the lock on `keys`, with automatic renewal, while `work` runs, and returns its result.
    ///
    /// The work is cancelled by dropping its future: when the lock is lost, only the
    /// [grace](LockOptions::grace) remains of its validity, the client starts to close, or this call's future is
    /// dropped. The lock is released only afterwards. Dropping a future does not stop the tasks that it has spawned, so
    /// give each a [`Ticket::guard`], which keeps the lock. [`Ticket::watch`] completes when the work ends in any way.
    ///
    /// A [wait](LockOptions::wait) below 5 s tries once, and then queues for the remainder.
    ///
    /// # Errors
    /// Fails with [`LockError::Lost`] if the work was cancelled, or the hold ended before the work did. A release that
    /// is delayed or never confirmed is not an error.
    pub async fn with_lock<T, E>(
        &self,
        keys: &[impl AsRef<str>],
        options: &LockOptions,
        work: impl AsyncFnOnce(&Ticket) -> Result<T, E>,
    ) -> Result<T, LockError<E>> {
        scoped::run(self, keys, Scope::new(clock::now(), keys, options), None, work).await.into_lock_result()
    }
}

/// Like [`Client::with_lock`], for work that blocks the polling thread. The work must only borrow its ticket.
///
/// # Errors
/// Fails like `with_lock`.
pub async fn with_lock_blocking<T, E>(
    client: &Client,
    keys: &[impl AsRef<str>],
    options: &LockOptions,
    work: impl FnOnce(Ticket) -> Result<T, E>,
) -> Result<T, LockError<E>> {
    let scope = Scope::new(clock::now(), keys, options);
    scoped::run_blocking(client, keys, scope, None, work).await.into_lock_result()
}

impl<T, E> Ended<T, E> {
    pub(super) fn into_lock_result(self) -> Result<T, LockError<E>> {
        match self {
            Self { outcome: ScopeOutcome::Succeeded, result: Some(Ok(value)), .. } => Ok(value),
            ended => Err(ended.into_lock_error()),
        }
    }

    pub(super) fn into_lock_error(self) -> LockError<E> {
        let Self { outcome, result, renewal_error } = self;
        match (outcome, result.and_then(Result::err)) {
            (ScopeOutcome::NotAcquired(error), _) => LockError::Acquire(error),
            (ScopeOutcome::Failed, Some(error)) => LockError::Work(error),
            (ScopeOutcome::Lost(loss), work_error) => LockError::Lost { loss, renewal_error, work_error },
            (_, work_error) => LockError::Lost { loss: Loss::NotHeld, renewal_error, work_error },
        }
    }
}
