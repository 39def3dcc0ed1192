//! Runs a blocking job one time across all hosts.

use std::time::Duration;

use ticketing_host::client::internal::{Job, once_blocking};
use ticketing_host::client::{OnceError, OnceOptions, OnceOutcome};

use super::block::block_on;
use super::with_lock::{Stop, lend};
use super::{Client, Ticket};

impl Client {
    /// Runs `work` under the lock on `key`, unless `number` or a higher one is recorded as done (`ON-1`).
    ///
    /// `number` is 1 to 2^53 − 1, and a key must use one rising numbering. The work runs as in
    /// [`with_lock`](Self::with_lock), and the number is recorded when it returns `Ok` before its [`Stop`] is set.
    /// Otherwise the number stays due, and the next caller runs it.
    ///
    /// # Errors
    /// See [`OnceError`]. The server needs a state directory, or must be a cluster.
    pub fn once<T, E>(
        &self,
        key: &str,
        number: u64,
        options: &OnceOptions,
        work: impl FnOnce(&Ticket, &Stop) -> Result<T, E>,
    ) -> Result<OnceOutcome<T>, OnceError<E>> {
        self.run_job(key, &Job::numbered(number, options)?, options, work)
    }

    /// Like [`once`](Self::once), with the number of the current `period` (`ON-5`). The work receives it.
    ///
    /// The number is the period's start in Unix seconds, plus the zone's UTC offset if the period is over an hour.
    ///
    /// The period is a whole number of seconds. Periods of up to an hour follow UTC. Longer ones need a
    /// [zone](OnceOptions::zone) and follow its wall clock. Weeks start on Monday. A call up to 1 s early belongs to
    /// the coming period.
    ///
    /// # Errors
    /// Fails like `once`, and with [`OnceError::ClockAhead`] if the recorded number is in the future.
    pub fn once_per<T, E>(
        &self,
        key: &str,
        period: Duration,
        options: &OnceOptions,
        work: impl FnOnce(&Ticket, &Stop, u64) -> Result<T, E>,
    ) -> Result<OnceOutcome<T>, OnceError<E>> {
        let job = Job::periodic(period, options)?;
        self.run_job(key, &job, options, |ticket, stop| work(ticket, stop, job.number()))
    }

    fn run_job<T, E>(
        &self,
        key: &str,
        job: &Job,
        options: &OnceOptions,
        work: impl FnOnce(&Ticket, &Stop) -> Result<T, E>,
    ) -> Result<OnceOutcome<T>, OnceError<E>> {
        block_on(once_blocking(&self.0, key, job, options, |ticket| lend(ticket, work)))
    }
}
