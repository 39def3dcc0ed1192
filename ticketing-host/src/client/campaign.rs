//! Leader election: a series of scoped calls on one key.

use std::fmt::Display;
use std::ops::ControlFlow::{self, Break, Continue};
use std::time::Duration;

use ticketing_proto::client::internal::{Retry, RetryWarning};
use ticketing_proto::client::{LockOptions, Scope};
use tracing::warn;

use super::scoped::{self, Ended};
use super::warnings::Limit;
use super::with_lock::LockError;
use super::{Client, Ticket};
use crate::clock;

impl Client {
    /// Runs `lead` whenever this process is the leader for `key`, until it returns. Ignores the wait in `options`.
    ///
    /// Each term is a call of [`with_lock`](Self::with_lock). After a loss, the candidate logs a warning and queues
    /// again. It also retries [transient](ticketing_proto::client::AcquireError::is_transient) errors. Dropping the future
    /// resigns. Followers can learn the leader's [label](LockOptions::label) from [`watch`](Self::watch).
    ///
    /// When `lead` returns, fails or is dropped, its [guards](Ticket::guard) show
    /// [`Loss::Resigned`](ticketing_proto::client::Loss::Resigned). The next leader is elected once they are dropped, but
    /// this call does not wait for that.
    ///
    /// `lead` is cloned for each term, which lets a spawned task await this call. Write it as an `async fn`, or as an
    /// async closure that borrows its state. Put state that changes, such as a channel's receiver, in an async mutex.
    ///
    /// # Errors
    /// Returns the error of `lead` if the lock was still held, an acquire's error that a retry would not fix, and
    /// [`Loss::Closed`](ticketing_proto::client::Loss::Closed) if the client is closed during a term.
    pub async fn campaign<T, E: Display>(
        &self,
        key: &str,
        options: &LockOptions,
        lead: impl AsyncFn(&Ticket) -> Result<T, E> + Clone,
    ) -> Result<T, LockError<E>> {
        loop {
            let scope = Scope::term(clock::now(), key, options);
            // The compiler cannot prove that the future of a borrowed closure is `Send`.
            let term = scoped::run(self, &[key], scope, None, lead.clone()).await;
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
        term: Ended<T, E>,
    ) -> ControlFlow<Result<T, LockError<E>>, Duration> {
        let Some(Retry { pause, warning }) = Retry::after(&term.outcome) else {
            return Break(term.into_lock_result());
        };
        let limit = warning.map(|warning| match warning {
            RetryWarning::Retry => &self.handle.warnings.campaign,
            RetryWarning::LostTerm => &self.handle.warnings.lost_term,
        });
        if limit.is_some_and(Limit::is_due) {
            warn!(key, error = %term.into_lock_error(), "retrying campaign");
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
    loop {
        let scope = Scope::term(clock::now(), key, options);
        let term = scoped::run_blocking(client, &[key], scope, None, &mut lead).await;
        match client.end_term(key, term) {
            Break(result) => return result,
            Continue(pause) => client.handle.pause(pause).await,
        }
    }
}
