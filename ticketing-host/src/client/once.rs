//! Runs a job one time across all hosts. See `conformance/CHECKPOINTS.md` and `conformance/JOBS.md`.

mod error;
mod job;
mod period;
mod zone;

use std::any::type_name;
use std::future::poll_fn;
use std::ops::ControlFlow::{self, Break, Continue};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::task::Poll;
use std::time::{Duration, SystemTime};
use std::{mem, process, thread};

use ticketing_proto::checkpoint::{Checkpoint, Report, RunResult};
use ticketing_proto::client::{AcquireError, CallError, LockOptions, Loss};
use ticketing_proto::label::Label;
use ticketing_proto::sharing::Blocker;
use tracing::{info, warn};

pub use self::error::{InvalidJob, OnceError};
pub use self::job::{Job, Verdict};
pub use self::zone::scheduler_zone;
use super::scope::{LockError, enter_scope, leave_scope, unless_lost, watch_signal};
use super::{Client, Ticket};

/// The reason that is recorded for work that was told to stop.
const STOPPED: &str = "stopped";

/// The options of `once` and `once_per`. The default does not wait for the lock.
///
/// Convert [`LockOptions`] to set the wait, the lease or the label. The lock is always renewed and must be exclusive.
/// Without a label, operators see `host:pid`.
#[derive(Clone, PartialEq, Eq, Debug)]
#[must_use]
pub struct OnceOptions {
    lock: LockOptions,
    is_at_most_once: bool,
    zone: Option<String>,
    at: Option<SystemTime>,
    expect_next: Option<Duration>,
}

impl From<LockOptions> for OnceOptions {
    fn from(lock: LockOptions) -> Self {
        Self { lock, is_at_most_once: false, zone: None, at: None, expect_next: None }
    }
}

impl Default for OnceOptions {
    fn default() -> Self {
        LockOptions::new(Duration::ZERO).into()
    }
}

impl OnceOptions {
    /// Records the number before the work starts, so that a run that fails is not repeated (`ON-3`).
    pub fn at_most_once(self) -> Self {
        Self { is_at_most_once: true, ..self }
    }

    /// Makes the job overdue unless it succeeds again within `delay` of this run's record (`JB-9`). Operators then see
    /// it in `ticketing checkpoints list`, and get an alert.
    ///
    /// The delay is a whole number of seconds. A server that cannot store it causes [`CallError::Unsupported`] before
    /// the work starts.
    pub fn expect_next(self, delay: Duration) -> Self {
        Self { expect_next: Some(delay), ..self }
    }

    /// For `once_per`: sets the scheduler's time zone, such as `Europe/Berlin`. The default is the local zone.
    ///
    /// Only periods of over an hour depend on it. The name is looked up in the system's time zone database.
    pub fn zone(self, name: impl Into<String>) -> Self {
        Self { zone: Some(name.into()), ..self }
    }

    /// For `once_per`: takes the period from the time for which the run was scheduled, not from the clock. Use it
    /// if a trigger can be late enough to reach the next period.
    pub fn at(self, scheduled: SystemTime) -> Self {
        Self { at: Some(scheduled), ..self }
    }
}

/// The result of `once` or `once_per` (`ON-4`).
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum OnceOutcome<T> {
    /// This call ran the work, and the number is recorded.
    #[non_exhaustive]
    Ran {
        /// The number of this call.
        number: u64,
        /// The result of the work.
        value: T,
        /// The record of this run.
        checkpoint: Checkpoint,
    },
    /// This number or a higher one was already recorded.
    #[non_exhaustive]
    AlreadyDone {
        /// The number of this call.
        number: u64,
        /// The highest recorded number, who recorded it and when.
        checkpoint: Checkpoint,
    },
    /// The lock did not become free within the wait. Its holder may still fail, which leaves the number due.
    #[non_exhaustive]
    RunningElsewhere {
        /// The number of this call.
        number: u64,
        /// The holder, if the server named it.
        blocker: Option<Blocker>,
    },
}

impl Client {
    /// Runs `work` under the lock on `key`, unless `number` or a higher one is recorded as done (`ON-1`).
    ///
    /// `number` is 1 to 2^53 − 1, and a key must use one rising numbering. The work runs as in
    /// [`with_lock`](Self::with_lock), and the number is recorded when it succeeds. If the work fails, or this call's
    /// future is dropped before the record is confirmed, the number can stay due and the next caller runs it. A
    /// failure is recorded for operators with the name of the error's type, never with its text (`JB-6`).
    ///
    /// For a job on a cron schedule, pass the scheduled time in Unix seconds as the number.
    ///
    /// ```no_run
    /// # async fn example(client: ticketing_host::client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// # use {std::time::Duration, ticketing_host::client::{OnceOptions, OnceOutcome}};
    /// # use ticketing_proto::client::LockOptions;
    /// let options = OnceOptions::from(LockOptions::new(Duration::ZERO).wait(Duration::from_secs(600)));
    /// let outcome = client.once("migrate", 42, &options, async |ticket| std::io::Result::Ok(())).await?;
    /// if let OnceOutcome::RunningElsewhere { .. } = outcome {
    ///     return Err("another host is still migrating after 10 minutes".into());
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// See [`OnceError`]. The server needs a state directory, or must be a cluster.
    pub async fn once<T, E>(
        &self,
        key: &str,
        number: u64,
        options: &OnceOptions,
        work: impl AsyncFnOnce(&Ticket) -> Result<T, E>,
    ) -> Result<OnceOutcome<T>, OnceError<E>> {
        self.run_job(key, &Job::numbered(number, options)?, options, work).await
    }

    /// Like [`once`](Self::once), with the start of the current `period` as the number (`ON-5`). The work receives it.
    ///
    /// The period is a whole number of seconds. Periods of up to an hour follow UTC. Longer ones follow the wall clock
    /// of the [zone](OnceOptions::zone), and weeks start on Monday. A call up to 1 s early belongs to the coming
    /// period.
    ///
    /// # Errors
    /// Fails like `once`, and with [`OnceError::ClockAhead`] if the recorded number is in the future.
    pub async fn once_per<T, E>(
        &self,
        key: &str,
        period: Duration,
        options: &OnceOptions,
        work: impl AsyncFnOnce(&Ticket, u64) -> Result<T, E>,
    ) -> Result<OnceOutcome<T>, OnceError<E>> {
        let job = Job::periodic(period, options)?;
        self.run_job(key, &job, options, async |ticket| work(ticket, job.number()).await).await
    }

    async fn run_job<T, E>(
        &self,
        key: &str,
        job: &Job,
        options: &OnceOptions,
        work: impl AsyncFnOnce(&Ticket) -> Result<T, E>,
    ) -> Result<OnceOutcome<T>, OnceError<E>> {
        let (ticket, claim) = match enter_job(self, key, job, options).await? {
            Continue(entered) => entered,
            Break(outcome) => return Ok(outcome),
        };
        let unfinished = Unfinished { ticket: &ticket, job };
        let outcome = catching_panic(unless_lost(&ticket, work)).await;
        mem::forget(unfinished);
        let outcome = unless_panicked(&ticket, job, outcome).await;
        leave_job(ticket, job, claim, outcome).await
    }
}

/// Reports work that is cancelled because its call is dropped, as by a timeout.
struct Unfinished<'a> {
    ticket: &'a Ticket,
    job: &'a Job,
}

impl Drop for Unfinished<'_> {
    fn drop(&mut self) {
        let Self { ticket, job } = self;
        warn!(key = ticket.key(), number = job.number(), "the job failed, because its call was dropped");
        if let Ok(report) = ticket.reporter() {
            // The report continues in the background, ahead of the release.
            drop(report(stopped(job)));
        }
    }
}

/// Returns a future that reports blocking work as soon as it is told to stop, because it may outlast the hold (`JB-6`).
/// The future completes at the latest when the ticket ends.
///
/// The caller clears `is_working` when the work returns, before it checks whether the work was told to stop.
pub fn report_stop(
    ticket: &Ticket,
    job: &Job,
    is_working: Arc<AtomicBool>,
) -> impl Future<Output = ()> + Send + use<> {
    let signal = watch_signal(ticket);
    let reporter = ticket.reporter();
    let key = ticket.key().to_owned();
    let token = ticket.token();
    let job = job.clone();
    async move {
        let Some(loss) = signal.await else { return };
        if !is_working.load(SeqCst) {
            return;
        }
        let Ok(report) = reporter else { return };
        match report(stopped(&job)).await {
            Ok(_) => job.stopped_token.store(token.value(), Relaxed),
            Err(error) if is_working.load(SeqCst) => {
                let number = job.number();
                warn!(key, number, %loss, %error, "cannot record the failure of work that has not stopped");
            }
            // The report that follows the work logs the cause.
            Err(_) => {}
        }
    }
}

fn stopped(job: &Job) -> Report {
    job.report(RunResult::Failure(Label::truncated(STOPPED)))
}

async fn catching_panic<R>(work: impl Future<Output = R>) -> thread::Result<R> {
    let mut work = pin!(work);
    poll_fn(|cx| match catch_unwind(AssertUnwindSafe(|| work.as_mut().poll(cx))) {
        Ok(poll) => poll.map(Ok),
        Err(panic) => Poll::Ready(Err(panic)),
    })
    .await
}

/// Returns the outcome of work, or records its panic as a failure and continues to unwind.
pub async fn unless_panicked<R>(ticket: &Ticket, job: &Job, outcome: thread::Result<R>) -> R {
    match outcome {
        Ok(outcome) => outcome,
        Err(panic) => {
            record_result(ticket, job, Err("panic")).await;
            resume_unwind(panic)
        }
    }
}

/// Acquires the lock and checks the checkpoint. If the work is due, continues with the ticket and, for a job that runs
/// at most once, its record.
///
/// # Errors
/// Fails if the work must not start, and is neither done nor running.
pub async fn enter_job<T, E>(
    client: &Client,
    key: &str,
    job: &Job,
    options: &OnceOptions,
) -> Result<ControlFlow<OnceOutcome<T>, (Ticket, Option<Checkpoint>)>, OnceError<E>> {
    if !options.lock.is_exclusive() {
        return Err(InvalidJob::NotExclusive.into());
    }
    let number = job.number();
    let mut lock = options.lock.clone().explain_timeout();
    if !lock.has_label() {
        let host = hostname::get().unwrap_or_default();
        lock = lock.label_if_supported(format!("{}:{}", host.display(), process::id()));
    }
    let ticket = match enter_scope(client, &[key], &lock).await {
        Ok(ticket) => ticket,
        Err(LockError::Acquire(error)) if error.is_timeout() && error.unreached().is_none() => {
            return Ok(Break(OnceOutcome::RunningElsewhere { number, blocker: error.blocker().cloned() }));
        }
        Err(LockError::Acquire(AcquireError::Unsupported)) => {
            return Err(OnceError::Checkpoint(CallError::Unsupported));
        }
        Err(error) => return Err(OnceError::Lock(error)),
    };
    let result = match job.check(&ticket).await {
        Ok(Verdict::Due) => return Ok(Continue((ticket, None))),
        Ok(Verdict::Claimed(checkpoint)) => return Ok(Continue((ticket, Some(checkpoint)))),
        Ok(Verdict::Done(checkpoint)) => {
            if checkpoint.number > number {
                info!(
                    key,
                    number,
                    recorded = checkpoint.number,
                    "job skipped, because a higher number is done"
                );
            }
            Ok(Break(OnceOutcome::AlreadyDone { number, checkpoint }))
        }
        Err(error) => Err(error),
    };
    release(ticket).await;
    result
}

/// Records the result of the work, and releases the lock. `outcome` is `None` if a loss cancelled the work.
///
/// # Errors
/// Fails if the work failed, or is not known to be recorded.
pub async fn leave_job<T, E>(
    ticket: Ticket,
    job: &Job,
    claim: Option<Checkpoint>,
    outcome: Option<Result<T, E>>,
) -> Result<OnceOutcome<T>, OnceError<E>> {
    let was_stopped = ticket.loss().is_some();
    let (value, record) = match (outcome, claim) {
        (Some(Ok(value)), None) if was_stopped => {
            record_result(&ticket, job, Err(STOPPED)).await;
            (value, Err(CallError::NotHeld))
        }
        (Some(Ok(value)), None) => (value, job.record(&ticket).await),
        (Some(Ok(value)), Some(checkpoint)) if !was_stopped => {
            let finished = record_result(&ticket, job, Ok(())).await;
            (value, Ok(finished.unwrap_or(checkpoint)))
        }
        (outcome, _) => return Err(OnceError::Lock(leave_failed(ticket, job, outcome).await)),
    };
    release(ticket).await;
    let checkpoint = record.map_err(|cause| job.unrecorded(cause))?;
    Ok(OnceOutcome::Ran { number: job.number(), value, checkpoint })
}

/// Records work that failed or was stopped, releases the lock, and returns the error.
async fn leave_failed<T, E>(ticket: Ticket, job: &Job, outcome: Option<Result<T, E>>) -> LockError<E> {
    let was_valid = ticket.loss().is_none();
    let reason = if was_valid { type_name::<E>() } else { STOPPED };
    record_result(&ticket, job, Err(reason)).await;
    match leave_scope(ticket, outcome).await.err().expect("the work failed or the lock is lost") {
        // The work had ended in time, and only its record outlasted the ticket (`JB-8`).
        LockError::Lost { loss, work_error: Some(error), .. } if was_valid && loss != Loss::NotHeld => {
            LockError::Work(error)
        }
        error => error,
    }
}

/// Records a result that does not affect the call's own, and returns the checkpoint if that was confirmed (`JB-8`).
async fn record_result(ticket: &Ticket, job: &Job, result: Result<(), &str>) -> Option<Checkpoint> {
    if job.stopped_token.load(Relaxed) == ticket.token().value() {
        return None;
    }
    match job.record_result(ticket, result).await {
        Ok(checkpoint) => return Some(checkpoint),
        Err(CallError::Unsupported) => {}
        Err(error) => {
            warn!(key = ticket.key(), number = job.number(), %error, "cannot record the job's result");
        }
    }
    None
}

/// Releases a ticket whose fate no longer affects the result.
async fn release(ticket: Ticket) {
    _ = leave_scope(ticket, Some(Ok::<(), ()>(()))).await;
}
