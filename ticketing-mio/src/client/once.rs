//! Runs a blocking job one time across all hosts.

use std::ops::ControlFlow::{Break, Continue};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::thread;
use std::time::Duration;

use ticketing_host::client::internal::{Job, enter_job, leave_job, report_stop, unless_panicked};
use ticketing_host::client::{OnceError, OnceOptions, OnceOutcome};

use super::block::block_on;
use super::scope::{Stop, unless_lost};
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

    /// Like [`once`](Self::once), with the start of the current `period` as the number (`ON-5`). The work receives it.
    ///
    /// The period is a whole number of seconds. Periods of up to an hour follow UTC. Longer ones follow the wall clock
    /// of the [zone](OnceOptions::zone), and weeks start on Monday. A call up to 1 s early belongs to the coming
    /// period.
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
        let (ticket, claim) = match block_on(enter_job(&self.0, key, job, options))? {
            Continue((ticket, claim)) => (Ticket(ticket), claim),
            Break(outcome) => return Ok(outcome),
        };
        let is_working = Arc::new(AtomicBool::new(true));
        let report = report_stop(&ticket.0, job, Arc::clone(&is_working));
        // Without a thread, the report follows the work.
        _ = thread::Builder::new().name("ticketing-job".into()).spawn(move || block_on(report));
        let work = |ticket: &Ticket, stop: &Stop| {
            let result = work(ticket, stop);
            is_working.store(false, SeqCst);
            result
        };
        let outcome = catch_unwind(AssertUnwindSafe(|| unless_lost(&ticket, work)));
        // The work may have panicked, or not have started.
        is_working.store(false, SeqCst);
        let outcome = block_on(unless_panicked(&ticket.0, job, outcome));
        block_on(leave_job(ticket.0, job, claim, outcome))
    }
}
