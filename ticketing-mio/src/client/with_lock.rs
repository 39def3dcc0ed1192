//! Runs blocking work for as long as a lock is held.

use std::fmt::Display;
use std::time::Duration;

use ticketing_host::client::internal::{campaign_blocking, watch_signal, with_lock_blocking};
use ticketing_host::client::{self as host, LockError, LossWatch};
use ticketing_proto::client::LockOptions;

use super::block::{block_for, block_on};
use super::ticket::claim;
use super::{Client, Ticket};

impl Client {
    /// Holds the lock on `keys`, with automatic renewal, while `work` runs on this thread, and returns its result.
    ///
    /// The work should return once its [`Stop`] is set. The lock is released only after the work has returned or
    /// panicked. A [wait](LockOptions::wait) below 5 s tries once, and then queues for the remainder.
    ///
    /// # Errors
    /// Fails with [`LockError::Lost`] if [`Stop`] was set, or the hold ended before the work did. A release that is
    /// delayed or never confirmed is not an error.
    pub fn with_lock<T, E>(
        &self,
        keys: &[impl AsRef<str>],
        options: &LockOptions,
        work: impl FnOnce(&Ticket, &Stop) -> Result<T, E>,
    ) -> Result<T, LockError<E>> {
        block_on(with_lock_blocking(&self.0, keys, options, |ticket| lend(ticket, work)))
    }

    /// Runs `lead` on this thread whenever this process is the leader for `key`, until it returns before its [`Stop`]
    /// is set. Ignores the wait in `options`.
    ///
    /// Each term is a call of [`with_lock`](Self::with_lock). After a loss, the candidate logs a warning and queues
    /// again. It also retries [transient](crate::AcquireError::is_transient) errors. To end the campaign from another
    /// thread, [close](Self::close) the client. Followers can learn the leader's [label](LockOptions::label) from
    /// [`watch`](Self::watch).
    ///
    /// When `lead` returns or panics, its [guards](Ticket::guard) show [`Loss::Resigned`](crate::Loss::Resigned). The
    /// next leader is elected once they are dropped, but this call does not wait for that.
    ///
    /// # Errors
    /// Returns the error of `lead` if the lock was still held, an acquire's error that a retry would not fix, and
    /// [`Loss::Closed`](crate::Loss::Closed) if the client is closed during a term.
    pub fn campaign<T, E: Display>(
        &self,
        key: &str,
        options: &LockOptions,
        mut lead: impl FnMut(&Ticket, &Stop) -> Result<T, E>,
    ) -> Result<T, LockError<E>> {
        block_on(campaign_blocking(&self.0, key, options, |ticket| lend(ticket, &mut lead)))
    }
}

/// Calls `work` with the ticket and its signal.
pub(super) fn lend<R>(ticket: host::Ticket, work: impl FnOnce(&Ticket, &Stop) -> R) -> R {
    let stop = Stop(watch_signal(&ticket));
    work(&Ticket(ticket), &stop)
}

/// Tells the work of [`Client::with_lock`] to stop, because the lock is lost, only the
/// [grace](LockOptions::grace) remains of its validity, or the client is closing. In the last two cases, the lock is
/// renewed until the work returns.
///
/// It is also set when the work has ended, before the release, so a clone can stop the threads that the work leaves
/// behind.
#[derive(Clone, Debug)]
pub struct Stop(LossWatch);

impl Stop {
    /// Returns whether the work should stop.
    #[must_use]
    pub fn is_set(&self) -> bool {
        claim(&mut self.0.clone()).is_some()
    }

    /// Blocks until the work should stop.
    pub fn wait(&self) {
        block_on(self.0.clone());
    }

    /// Blocks for at most `timeout`, and returns whether the work should stop.
    #[must_use]
    pub fn wait_timeout(&self, timeout: Duration) -> bool {
        block_for(self.0.clone(), timeout).is_some()
    }
}
