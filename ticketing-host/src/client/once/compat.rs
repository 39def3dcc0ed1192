//! The separate steps of a scoped call and a job that the adapters and the CLI of earlier releases use.
//!
//! These callers keep only a ticket between the steps, so each step brings a new [`Scope`] to the right point.

use std::ops::ControlFlow::{self, Break, Continue};
use std::panic::resume_unwind;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::thread;
use std::time::Duration;

use ticketing_proto::checkpoint::{Checkpoint, Report, RunResult};
use ticketing_proto::client::{
    CallError, JobOptions, LockOptions, Loss, Scope, ScopeAction, ScopeInput, ScopeOutcome,
};
use ticketing_proto::label::Label;
use ticketing_proto::time::Instant;
use tracing::warn;

use super::{Job, OnceError, OnceOptions, OnceOutcome, scope};
use crate::client::scoped::{self, Ended, PANIC, STOPPED, Scoped, watch_signal};
use crate::client::{Client, LockError, Ticket};
use crate::clock::now;

/// The result of [`Job::check`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// The work must not run.
    Done(Checkpoint),
    /// The work must run, and then be [recorded](Job::record).
    Due,
    /// The work must run, and is already recorded.
    Claimed(Checkpoint),
}

/// Returns a scope that has acquired `ticket`.
fn granted(ticket: &Ticket, job: Option<JobOptions>) -> Scope {
    let options = LockOptions::renewing();
    let mut scope = match job {
        Some(job) => Scope::job(now(), ticket.key(), &options, job),
        None => Scope::new(now(), &[ticket.key()], &options),
    };
    scope.handle_input(now(), ScopeInput::Acquired(Ok(ticket.token())));
    scope
}

/// Returns a scope whose work has started, after a job's read and its `claim`. It knows of no loss.
fn working(ticket: &Ticket, job: Option<&Job>, claim: Option<Checkpoint>) -> Scope {
    let mut options = job.map(Job::options);
    options.iter_mut().for_each(|options| options.is_at_most_once = claim.is_some());
    let mut scope = granted(ticket, options);
    let never = Instant::from_origin(Duration::MAX);
    scope.handle_input(now(), ScopeInput::Validity { signal_at: never, until: never, loss: Loss::Expired });
    for reply in job.map(|_| Checkpoint::default()).into_iter().chain(claim) {
        _ = scope.poll_action(now());
        scope.handle_input(now(), ScopeInput::Checkpoint(Ok(reply)));
    }
    _ = scope.poll_action(now());
    scope
}

/// Acquires a renewing ticket that is lost as soon as the client starts to close.
///
/// # Errors
/// Fails if the lock is not acquired.
#[deprecated(note = "use `Client::with_lock`, or `Scope` of `ticketing-proto`")]
pub async fn enter_scope<E>(
    client: &Client,
    keys: &[impl AsRef<str>],
    options: &LockOptions,
) -> Result<Ticket, LockError<E>> {
    let mut scope = Scope::new(now(), keys, options);
    scoped::acquire(client, keys, &mut scope).await.map_err(Ended::<(), E>::into_lock_error)
}

/// Releases the ticket of work that has returned `outcome`, or that a loss has cancelled.
///
/// # Errors
/// Fails if the lock was lost or the work failed.
#[deprecated(note = "use `Client::with_lock`, or `Scope` of `ticketing-proto`")]
pub async fn leave_scope<T, E>(ticket: Ticket, outcome: Option<Result<T, E>>) -> Result<T, LockError<E>> {
    let call = Scoped { scope: working(&ticket, None, None), job: None, ticket };
    call.leave(now(), Ok(outcome)).await.into_lock_result()
}

/// Acquires the lock and checks the checkpoint. If the work is due, continues with the ticket and, for a job that runs
/// at most once, its record.
///
/// # Errors
/// Fails if the work must not start, and is neither done nor running.
#[deprecated(note = "use `Client::once`, or `Scope` of `ticketing-proto`")]
pub async fn enter_job<T, E>(
    client: &Client,
    key: &str,
    job: &Job,
    options: &OnceOptions,
) -> Result<ControlFlow<OnceOutcome<T>, (Ticket, Option<Checkpoint>)>, OnceError<E>> {
    match scoped::enter(client, &[key], scope(key, job, options)?, Some(job)).await {
        Continue((call, checkpoint)) => {
            Ok(Continue((call.ticket, checkpoint.filter(|_| job.options().is_at_most_once))))
        }
        Break(ended) => ended.into_job_result(key, job).map(Break),
    }
}

/// Records the result of the work, and releases the lock. `outcome` is `None` if a loss cancelled the work.
///
/// # Errors
/// Fails if the work failed, or is not known to be recorded.
#[deprecated(note = "use `Client::once`, or `Scope` of `ticketing-proto`")]
pub async fn leave_job<T, E>(
    ticket: Ticket,
    job: &Job,
    claim: Option<Checkpoint>,
    outcome: Option<Result<T, E>>,
) -> Result<OnceOutcome<T>, OnceError<E>> {
    let key = ticket.key().to_owned();
    let call = Scoped { scope: working(&ticket, Some(job), claim), job: Some(job), ticket };
    call.leave(now(), Ok(outcome)).await.into_job_result(&key, job)
}

/// Returns a future that reports blocking work as soon as it is told to stop, unless the caller has cleared
/// `is_working`. The future completes at the latest when the ticket ends.
#[deprecated(note = "use the blocking client's `once`, or `Scope` of `ticketing-proto`")]
pub fn report_stop(
    ticket: &Ticket,
    job: &Job,
    is_working: Arc<AtomicBool>,
) -> impl Future<Output = ()> + Send + use<> {
    let signal = watch_signal(ticket);
    let reporter = ticket.reporter();
    let key = ticket.key().to_owned();
    let job = job.clone();
    async move {
        let (Some(loss), Ok(report)) = (signal.await, reporter) else { return };
        if is_working.load(SeqCst)
            && let Err(error) = report(job.result(Err(STOPPED))).await
            && is_working.load(SeqCst)
        {
            let number = job.number();
            warn!(key, number, %loss, %error, "cannot record the failure of work that has not stopped");
        }
    }
}

/// Returns the outcome of work, or records its panic as a failure and continues to unwind.
#[deprecated(note = "use `Client::once`, or `Scope` of `ticketing-proto`")]
pub async fn unless_panicked<R>(ticket: &Ticket, job: &Job, outcome: thread::Result<R>) -> R {
    let panic = match outcome {
        Ok(outcome) => return outcome,
        Err(panic) => panic,
    };
    let mut scope = working(ticket, Some(job), None);
    scope.handle_work_end(now(), Err(PANIC));
    if let Some(ScopeAction::Warn(error)) = job.drive(&mut scope, ticket).await {
        scoped::warn_of_result(ticket, Some(job), error);
    }
    resume_unwind(panic)
}

impl Job {
    /// Reads the checkpoint. A job that runs at most once is also recorded as started, if it is due.
    ///
    /// # Errors
    /// Fails if the work must not start, although it may not be done.
    #[deprecated(note = "use `drive`")]
    pub async fn check<E>(&self, ticket: &Ticket) -> Result<Verdict, OnceError<E>> {
        Ok(match self.start(ticket, self.options()).await? {
            Break(checkpoint) => Verdict::Done(checkpoint),
            Continue(checkpoint) if self.options().is_at_most_once => Verdict::Claimed(checkpoint),
            Continue(_) => Verdict::Due,
        })
    }

    /// Reads the checkpoint, and stores the due time if it has none.
    ///
    /// # Errors
    /// Fails if the server cannot run this job, or the checkpoint is in the future.
    #[deprecated(note = "use `drive`")]
    pub async fn read<E>(&self, ticket: &Ticket) -> Result<Checkpoint, OnceError<E>> {
        let mut options = self.options();
        options.is_at_most_once = false;
        let (Break(checkpoint) | Continue(checkpoint)) = self.start(ticket, options).await?;
        Ok(checkpoint)
    }

    /// Records the run as done.
    ///
    /// # Errors
    /// Fails with `NotHeld` after a loss even if the server still has the hold.
    #[deprecated(note = "use `drive`")]
    pub async fn record(&self, ticket: &Ticket) -> Result<Checkpoint, CallError> {
        let mut scope = working(ticket, Some(self), None);
        scope.handle_work_end(now(), Ok(()));
        match self.drive(&mut scope, ticket).await {
            Some(ScopeAction::Finish(ScopeOutcome::Ran(checkpoint))) => Ok(checkpoint),
            Some(ScopeAction::Finish(ScopeOutcome::Unrecorded(Some(error)))) => Err(error),
            _ => unreachable!("work that has succeeded is recorded or unrecorded"),
        }
    }

    /// Records the success of a [claimed](Verdict::Claimed) run, or the reason for any run's failure, within 5 s
    /// (`JB-8`). The reason is cut to 128 bytes.
    ///
    /// # Errors
    /// Fails with `Unsupported` if the server does not store results.
    #[deprecated(note = "use `drive`")]
    pub async fn record_result(
        &self,
        ticket: &Ticket,
        result: Result<(), &str>,
    ) -> Result<Checkpoint, CallError> {
        ticket.report_briefly(self.result(result)).await
    }

    /// Returns the checkpoint, and continues if the work is due.
    async fn start<E>(
        &self,
        ticket: &Ticket,
        options: JobOptions,
    ) -> Result<ControlFlow<Checkpoint, Checkpoint>, OnceError<E>> {
        let error = match self.drive(&mut granted(ticket, Some(options)), ticket).await {
            Some(ScopeAction::Start { checkpoint, .. }) => {
                return Ok(Continue(checkpoint.unwrap_or_default()));
            }
            Some(ScopeAction::Finish(ScopeOutcome::AlreadyDone(checkpoint))) => return Ok(Break(checkpoint)),
            Some(ScopeAction::Finish(outcome)) => self.error(ticket.key(), &outcome),
            _ => None,
        };
        Err(error.unwrap_or(OnceError::Checkpoint(CallError::NotHeld)))
    }

    /// Returns the error for a [`check`](Self::check) that may have recorded work which will not start.
    #[must_use]
    #[deprecated(note = "use `error`")]
    pub const fn not_run<E>(&self) -> OnceError<E> {
        OnceError::NotRun { number: self.number() }
    }

    /// Returns the error for a failed [`record`](Self::record).
    #[must_use]
    #[deprecated(note = "use `error`")]
    pub const fn unrecorded<E>(&self, cause: CallError) -> OnceError<E> {
        OnceError::Unrecorded { number: self.number(), cause }
    }

    fn result(&self, result: Result<(), &str>) -> Report {
        let result =
            result.map_or_else(|why| RunResult::Failure(Label::truncated(why)), |()| RunResult::Success);
        let (time, due) = self.times();
        Report::new(result, self.number(), time, due)
    }
}
