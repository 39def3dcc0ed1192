//! Leader election: a series of scoped calls on one key.

use std::fmt::Display;
use std::ops::ControlFlow::{self, Break, Continue};
use std::time::Duration;

use ticketing_proto::client::{LockOptions, Loss};
use ticketing_proto::limits::MAX_LONG_WAIT;
use tracing::warn;

use super::with_lock::{LockError, with_lock_blocking};
use super::{Client, Ticket};

/// The pause after an acquire has failed.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

impl Client {
    /// Runs `lead` whenever this process is the leader for `key`, until it returns. Ignores the wait in `options`.
    ///
    /// Each term is a call of [`with_lock`](Self::with_lock). After a loss, the candidate logs a warning and queues
    /// again. It also retries [transient](ticketing_proto::client::AcquireError::is_transient) errors. Dropping the future
    /// resigns. Followers can learn the leader's [label](LockOptions::label) from [`watch`](Self::watch).
    ///
    /// `lead` is cloned for each term, which lets a spawned task await this call. Write it as an `async fn`, or as an
    /// async closure that borrows its state. Put state that changes, such as a channel's receiver, in an async mutex.
    ///
    /// # Errors
    /// Returns the error of `lead` if the lock was still held, an acquire's error that a retry would not fix, and
    /// [`Loss::Closed`] if the client is closed during a term.
    pub async fn campaign<T, E: Display>(
        &self,
        key: &str,
        options: &LockOptions,
        lead: impl AsyncFn(&Ticket) -> Result<T, E> + Clone,
    ) -> Result<T, LockError<E>> {
        let options = options.clone().wait(MAX_LONG_WAIT);
        loop {
            // The compiler cannot prove that the future of a borrowed closure is `Send`.
            let term = self.with_lock(&[key], &options, lead.clone()).await;
            match self.end_term(key, term) {
                Break(result) => return result,
                Continue(pause) => self.handle.pause(pause).await,
            }
        }
    }

    /// Returns the result of the campaign, or the pause before its next acquire.
    fn end_term<T, E: Display>(
        &self,
        key: &str,
        term: Result<T, LockError<E>>,
    ) -> ControlFlow<Result<T, LockError<E>>, Duration> {
        let Err(error) = &term else { return Break(term) };
        let warnings = &self.handle.warnings;
        let (limit, pause) = match error {
            // Another leader has outlasted the longest wait.
            LockError::Acquire(error) if error.is_timeout() && error.unreached().is_none() => {
                return Continue(RETRY_PAUSE);
            }
            LockError::Acquire(error) if error.is_transient() => (&warnings.campaign, RETRY_PAUSE),
            LockError::Acquire(_) | LockError::Work(_) | LockError::Lost { loss: Loss::Closed, .. } => {
                return Break(term);
            }
            LockError::Lost { loss: Loss::MaxHold, .. } => (&warnings.campaign, Duration::ZERO),
            LockError::Lost { .. } => (&warnings.lost_term, Duration::ZERO),
        };
        if limit.is_due() {
            warn!(key, %error, "retrying campaign");
        }
        Continue(pause)
    }
}

/// Like [`Client::campaign`], for a leader that blocks the polling thread. It must only borrow its ticket.
///
/// # Errors
/// Fails like `campaign`.
pub async fn campaign_blocking<T, E: Display>(
    client: &Client,
    key: &str,
    options: &LockOptions,
    mut lead: impl FnMut(Ticket) -> Result<T, E>,
) -> Result<T, LockError<E>> {
    let options = options.clone().wait(MAX_LONG_WAIT);
    loop {
        let term = with_lock_blocking(client, &[key], &options, &mut lead).await;
        match client.end_term(key, term) {
            Break(result) => return result,
            Continue(pause) => client.handle.pause(pause).await,
        }
    }
}
