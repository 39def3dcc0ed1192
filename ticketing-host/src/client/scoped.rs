//! Drives the core's [`Scope`] on a [`Ticket`], for async and for blocking work.
//!
//! The scope does not follow the broker here. The ticket's validity has its own mutex and timer thread, so that a
//! blocked I/O task delays no signal, and it is copied into the scope before each step.

use std::any::{self, Any};
use std::future::poll_fn;
use std::mem::DropGuard;
use std::ops::ControlFlow::{self, Break, Continue};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;

use ticketing_proto::checkpoint::Checkpoint;
use ticketing_proto::client::internal::Notice;
use ticketing_proto::client::{CallError, Scope, ScopeAction, ScopeInput, ScopeOutcome};
use ticketing_proto::time::Instant;
use tracing::warn;

use super::{Client, LossWatch, Ticket};
use crate::clock;

/// The reason that is recorded for work that was told to stop, or whose call was dropped.
pub(super) const STOPPED: &str = "stopped";
pub(super) const PANIC: &str = "panic";
const GUARDED: &str = "unfinished work";
/// How long a call waits for its release if `close` has returned, so that an outage barely delays an exit (`SC-5`).
const LATE_RELEASE_WAIT: Duration = Duration::from_secs(1);

/// A panic of the work, until it is reported. The mutex keeps the future of a scoped call `Sync`.
pub(super) struct Panic(Mutex<Box<dyn Any + Send>>);

impl Panic {
    fn new(payload: Box<dyn Any + Send>) -> Self {
        Self(Mutex::new(payload))
    }

    fn resume(self) -> ! {
        resume_unwind(self.0.into_inner().unwrap_or_else(PoisonError::into_inner))
    }
}

/// The part of a job that stays outside the core.
pub(super) trait Numbered: Sync {
    fn number(&self) -> u64;

    /// Supplies the current wall clock to `scope`.
    fn tell_time(&self, scope: &mut Scope);
}

/// A scoped call that has its ticket.
pub(super) struct Scoped<'a> {
    pub(super) scope: Scope,
    pub(super) job: Option<&'a dyn Numbered>,
    pub(super) ticket: Ticket,
}

/// The end of a scoped call.
pub(super) struct Ended<T, E> {
    pub(super) outcome: ScopeOutcome,
    /// `None` if the work did not start, or was cancelled.
    pub(super) result: Option<Result<T, E>>,
    pub(super) renewal_error: Option<CallError>,
}

/// Runs async `work`, which is signalled by dropping its future.
pub(super) async fn run<T, E>(
    client: &Client,
    keys: &[impl AsRef<str>],
    scope: Scope,
    job: Option<&dyn Numbered>,
    work: impl AsyncFnOnce(&Ticket) -> Result<T, E>,
) -> Ended<T, E> {
    let mut call = match enter(client, keys, scope, job).await {
        Continue((call, _)) => call,
        Break(ended) => return ended,
    };
    let unfinished = DropGuard::new(&mut call, end_dropped_call);
    let ticket = &unfinished.ticket;
    // The block defers the call, which can itself start the work, until the signal has been checked.
    let result = until_signal(watch_signal(ticket), async { work(ticket).await }).await;
    DropGuard::dismiss(unfinished);
    if matches!(result, Ok(None)) {
        call.ticket.end_work();
    }
    call.leave(clock::now(), result).await
}

/// Runs blocking `work` in one poll, with an alias of the ticket.
pub(super) async fn run_blocking<T, E>(
    client: &Client,
    keys: &[impl AsRef<str>],
    scope: Scope,
    job: Option<&dyn Numbered>,
    work: impl FnOnce(Ticket) -> Result<T, E>,
) -> Ended<T, E> {
    let mut call = match enter(client, keys, scope, job).await {
        Continue((call, _)) => call,
        Break(ended) => return ended,
    };
    let Scoped { scope, ticket, .. } = &mut call;
    let ticket = &*ticket;
    let ended_at = OnceLock::new();
    let result = thread::scope(|threads| {
        // Without a thread, the report of a stop follows the work.
        let reporter = job.and_then(|job| {
            let ended_at = &ended_at;
            let report = move || poll_until(ended_at, report_stop(scope, job, ticket));
            thread::Builder::new().name("ticketing-job".into()).spawn_scoped(threads, report).ok()
        });
        let result = catch_unwind(AssertUnwindSafe(|| Some(work(ticket.alias())))).map_err(Panic::new);
        ticket.end_work();
        ended_at.get_or_init(clock::now);
        reporter.inspect(|reporter| reporter.thread().unpark());
        result
    });
    call.leave(*ended_at.get_or_init(clock::now), result).await
}

/// Makes the acquires of `scope`.
pub(super) async fn acquire<T, E>(
    client: &Client,
    keys: &[impl AsRef<str>],
    scope: &mut Scope,
) -> Result<Ticket, Ended<T, E>> {
    loop {
        match scope.poll_action(clock::now()) {
            Some(ScopeAction::Acquire(options)) => match client.acquire_with(keys, &options).await {
                Ok(ticket) => {
                    if scope.is_term() {
                        ticket.begin_term();
                    }
                    scope.handle_input(clock::now(), ScopeInput::Acquired(Ok(ticket.token())));
                    return Ok(ticket);
                }
                Err(error) => scope.handle_input(clock::now(), ScopeInput::Acquired(Err(error))),
            },
            action => return Err(Ended { outcome: outcome(action), result: None, renewal_error: None }),
        }
    }
}

/// Runs `scope` until its work must start, or it has ended without that.
pub(super) async fn enter<'a, T, E>(
    client: &Client,
    keys: &[impl AsRef<str>],
    mut scope: Scope,
    job: Option<&'a dyn Numbered>,
) -> ControlFlow<Ended<T, E>, (Scoped<'a>, Option<Checkpoint>)> {
    let mut call = match acquire(client, keys, &mut scope).await {
        Ok(ticket) => Scoped { scope, job, ticket },
        Err(ended) => return Break(ended),
    };
    match call.next_action().await {
        Some(ScopeAction::Start { checkpoint, .. }) => Continue((call, checkpoint)),
        action => Break(call.release(action, None).await),
    }
}

/// Makes the checkpoint requests of `scope`, and returns its next other action.
pub(super) async fn next_action(
    scope: &mut Scope,
    job: Option<&dyn Numbered>,
    ticket: &Ticket,
) -> Option<ScopeAction> {
    let mut now = update(scope, job, ticket);
    loop {
        let reply = match scope.poll_action(now)? {
            ScopeAction::Report(report) => ticket.report(report).await,
            ScopeAction::Advance(report) => ticket.advance(report.number, report.time).await,
            ScopeAction::ReportResult(report) => ticket.report_briefly(report).await,
            action => return Some(action),
        };
        now = update(scope, job, ticket);
        scope.handle_input(now, ScopeInput::Checkpoint(reply));
    }
}

/// Supplies the wall clock and the ticket's validity, and returns the time at which that validity was current.
fn update(scope: &mut Scope, job: Option<&dyn Numbered>, ticket: &Ticket) -> Instant {
    job.inspect(|job| job.tell_time(scope));
    let (now, validity) = ticket.validity();
    scope.handle_input(now, validity);
    now
}

impl Scoped<'_> {
    /// Reports the `result` of work that ended at `ended_at`, and releases the lock. A panic continues to unwind after
    /// its report.
    pub(super) async fn leave<T, E>(
        mut self,
        ended_at: Instant,
        result: Result<Option<Result<T, E>>, Panic>,
    ) -> Ended<T, E> {
        let (_, validity) = self.ticket.validity();
        self.scope.handle_input(ended_at, validity);
        let end = match &result {
            Ok(Some(Ok(_))) if self.job.is_some() && self.ticket.has_guards() => Err(GUARDED),
            Ok(Some(Ok(_))) => Ok(()),
            Ok(Some(Err(_))) => Err(any::type_name::<E>()),
            Ok(None) => Err(STOPPED),
            Err(_) => {
                // A panic is the reason even if the work had been signalled.
                self.scope.stop(ended_at, PANIC);
                Err(PANIC)
            }
        };
        self.scope.handle_work_end(ended_at, end);
        let action = self.next_action().await;
        match result {
            Ok(result) => self.release(action, result).await,
            Err(panic) => panic.resume(),
        }
    }

    /// Returns the next action after any warning.
    async fn next_action(&mut self) -> Option<ScopeAction> {
        loop {
            match next_action(&mut self.scope, self.job, &self.ticket).await {
                Some(ScopeAction::Warn(error)) => warn_of_result(&self.ticket, self.job, error),
                action => return action,
            }
        }
    }

    /// Performs the scope's last `action`, which is `Release` or `Discard`.
    async fn release<T, E>(self, action: Option<ScopeAction>, result: Option<Result<T, E>>) -> Ended<T, E> {
        let Self { mut scope, ticket, .. } = self;
        let renewal_error = ticket.renewal_error();
        if action == Some(ScopeAction::Release) {
            let released = ticket.release().await;
            scope.handle_input(clock::now(), ScopeInput::Released(released));
        } else {
            // If `close` has returned, nothing else would keep the program from exiting before this release.
            let client = Arc::clone(&**ticket.handle);
            drop(ticket);
            client.finish_late_releases(clock::now() + LATE_RELEASE_WAIT).await;
        }
        Ended { outcome: outcome(scope.poll_action(clock::now())), result, renewal_error }
    }
}

pub(super) fn warn_of_result(ticket: &Ticket, job: Option<&dyn Numbered>, error: CallError) {
    warn!(key = ticket.key(), number = job.map(Numbered::number), %error, "cannot record the job's result");
}

fn outcome(action: Option<ScopeAction>) -> ScopeOutcome {
    let Some(ScopeAction::Finish(outcome)) = action else {
        unreachable!("a scope without a ticket finishes")
    };
    outcome
}

/// Ends the work of a call that is dropped, as by a timeout. Its ticket is dropped next.
fn end_dropped_call(call: &mut Scoped<'_>) {
    let Scoped { scope, job: Some(job), ticket } = call else { return };
    warn!(key = ticket.key(), number = job.number(), "the job failed, because its call was dropped");
    scope.handle_work_end(clock::now(), Err(STOPPED));
    // One poll starts the report, which continues in the background, ahead of the release.
    _ = pin!(next_action(scope, Some(*job), ticket)).poll(&mut Context::from_waker(Waker::noop()));
}

/// Returns the output of `work`, `None` if the signal came first, or its panic.
async fn until_signal<R>(mut signal: LossWatch, work: impl Future<Output = R>) -> Result<Option<R>, Panic> {
    let mut work = pin!(work);
    poll_fn(|cx| {
        if Pin::new(&mut signal).poll(cx).is_ready() {
            return Poll::Ready(Ok(None));
        }
        match catch_unwind(AssertUnwindSafe(|| work.as_mut().poll(cx))) {
            Ok(poll) => poll.map(|output| Ok(Some(output))),
            Err(panic) => Poll::Ready(Err(Panic::new(panic))),
        }
    })
    .await
}

/// Waits for the signal to blocking work, and makes the report that cannot wait for the work's end (`SC-8`).
async fn report_stop(scope: &mut Scope, job: &dyn Numbered, ticket: &Ticket) {
    let Some(loss) = watch_signal(ticket).await else { return };
    let now = update(scope, Some(job), ticket);
    scope.handle_timeout(now);
    while let Some(action) = next_action(scope, Some(job), ticket).await {
        if let ScopeAction::Warn(error) = action {
            let number = job.number();
            warn!(key = ticket.key(), number, %loss, %error, "cannot record the failure of work that has not stopped");
        }
    }
}

/// Polls `future` until it is ready, or this thread is unparked with `ended_at` set.
fn poll_until(ended_at: &OnceLock<Instant>, future: impl Future<Output = ()>) {
    struct Unpark(Thread);
    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }
    let waker = Arc::new(Unpark(thread::current())).into();
    let mut future = pin!(future);
    while ended_at.get().is_none() && future.as_mut().poll(&mut Context::from_waker(&waker)).is_pending() {
        thread::park();
    }
}

/// Returns a future that completes when the work of a scoped call must stop.
pub fn watch_signal(ticket: &Ticket) -> LossWatch {
    ticket.watch_for(Notice::Signal)
}
