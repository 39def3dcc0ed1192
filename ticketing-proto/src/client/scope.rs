//! The scoped call and the job. See `conformance/SCOPES.md`.

// Rustdoc lists methods in the order of these declarations.
mod constructors;

mod binding;
mod interface;
mod job;

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::time::Duration;

use self::binding::Binding;
pub use self::interface::{JobOptions, ScopeAction, ScopeInput, ScopeOutcome};
use self::job::Job;
use super::acquire::IMMEDIATE_TIMEOUT;
use super::error::{AcquireError, CallError, Loss, Released};
use super::options::LockOptions;
use crate::checkpoint::RunResult;
use crate::id::Token;
use crate::label::Label;
use crate::time::Instant;

/// The reason that is recorded for work that a loss has stopped.
const STOPPED: &str = "stopped";

/// A sans-IO state machine that runs work under a renewing lock: a scoped call, or one run of a [job](Self::job).
///
/// It decides when to acquire, start, signal, report and release, and returns the outcome. The caller runs the work.
/// `with_lock` and `once` drive this machine. So does `ticketing run`, but its monitor times the signals itself.
///
/// # Event loop
///
/// Add these steps to the [broker's loop](super#event-loop). Any number of scopes can share a broker, which must be
/// [extended](super::Broker::with_extension).
///
/// 1. After each input to the broker or the scope, call [`drive`](Self::drive) until it returns `None`, and do what it
///    returns. It may start requests, so drain the broker's events and output afterwards.
/// 2. When the work has ended in any way, call [`handle_work_end`](Self::handle_work_end).
/// 3. Wake at [`poll_timeout`](Self::poll_timeout) as well as at the broker's.
///
/// Drive a scope until it finishes. To end it early, call [`stop`](Self::stop): a scope that is dropped leaves its
/// ticket renewing. An input that does not fit the current step is ignored, and the lock is never released between
/// [`Start`](ScopeAction::Start) and the end of the work (`SC-5`).
///
/// ```
/// use core::time::Duration;
/// use ticketing_proto::client::{Broker, BrokerConfig, LockOptions, Scope, ScopeAction, ScopeOutcome};
/// use ticketing_proto::time::Instant;
/// # use ticketing_proto::{client::Event, lock::TokenRange, server::{Server, ServerConfig}};
/// # let tokens = TokenRange::fresh(Duration::ZERO, 1);
/// # let mut server = Server::new(Instant::ORIGIN, ServerConfig::new(Default::default(), tokens, [1, 2]))?;
/// # server.change(Instant::ORIGIN, |hub| hub.offer_extension(true));
/// # let mut links = Vec::new();
/// # let mut exchange_bytes = |now, broker: &mut Broker| {
/// #     while let Some(event) = broker.poll_event() {
/// #         if let Event::Connect { connection, .. } = event {
/// #             links.push((connection, server.accept(now, [0; 32]).unwrap()));
/// #             broker.handle_connected(now, connection);
/// #         }
/// #     }
/// #     for &(near, far) in &links {
/// #         let (mut requests, mut replies) = (Vec::new(), Vec::new());
/// #         broker.poll_transmit(now, near, &mut requests);
/// #         broker.handle_transmitted(now, near, requests.len());
/// #         server.handle_data(now, far, &requests);
/// #         _ = server.poll_transmit(far, &mut replies);
/// #         server.handle_transmitted(now, far, replies.len());
/// #         broker.handle_data(now, near, &replies);
/// #     }
/// # };
/// # let random_seed = [7; 32];
///
/// let mut now = Instant::ORIGIN;
/// let mut broker = Broker::with_extension(now, BrokerConfig::new(["127.0.0.1:5225"], 1), random_seed)?;
/// let mut scope = Scope::new(now, &["report"], &LockOptions::renewing());
/// // This work takes 100 s, so the broker renews the lease of 30 s several times.
/// let mut work_ends_at = None;
///
/// let outcome = 'call: loop {
///     broker.handle_timeout(now);
///     if work_ends_at.take_if(|end| *end <= now).is_some() {
///         scope.handle_work_end(now, Ok(()));
///     }
///     while let Some(action) = scope.drive(now, &mut broker) {
///         match action {
///             ScopeAction::Start { .. } => work_ends_at = Some(now + Duration::from_secs(100)),
///             ScopeAction::Stop(_) => work_ends_at = Some(now),
///             ScopeAction::Warn(error) => eprintln!("cannot record the result: {error}"),
///             ScopeAction::Finish(outcome) => break 'call outcome,
///             _ => {}
///         }
///     }
///     exchange_bytes(now, &mut broker);
///     // A real loop waits for its sockets, its work, and the earlier of both `poll_timeout`s.
///     now = now + Duration::from_millis(50);
/// };
/// assert_eq!(outcome, ScopeOutcome::Succeeded);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// # Other drivers
///
/// A driver that cannot lend its broker makes the requests itself. In place of `drive`, it calls
/// [`poll_action`](Self::poll_action), [`handle_input`](Self::handle_input) and
/// [`handle_timeout`](Self::handle_timeout).
#[derive(Debug)]
pub struct Scope {
    now: Instant,
    keys: Vec<Box<str>>,
    options: LockOptions,
    wait_ends_at: Instant,
    /// `None` if there is nothing to record.
    job: Option<Job>,
    is_term: bool,
    step: Step,
    /// Whether the step's request has been returned, and is unanswered.
    is_waiting: bool,
    token: Option<Token>,
    validity: Validity,
    stop: Option<Stop>,
    warning: Option<CallError>,
    binding: Binding,
}

/// The progress of a call, in order. A plain scoped call skips the steps that use the checkpoint.
#[derive(Clone, Debug)]
enum Step {
    Acquire,
    /// Queueing for the rest of a short wait, whose try ended with this timeout.
    Queue(AcquireError),
    Read,
    /// Recording an at-most-once run as started.
    Claim,
    Start,
    Work(Work),
    /// Recording the number of work that has succeeded.
    Record,
    /// Reporting a result that does not decide the outcome.
    Report(RunResult, ScopeOutcome),
    Release(ScopeOutcome),
    Finish(ScopeOutcome),
    Finished,
}

/// The progress of a stop while the work runs.
#[derive(Clone, Copy, Debug)]
enum Work {
    Running,
    /// The work has yet to be told.
    Signal,
    ReportStop,
    Stopping,
}

#[derive(Clone, Copy, Debug)]
struct Validity {
    signal_at: Instant,
    until: Instant,
    loss: Loss,
}

/// Why the work must stop.
#[derive(Debug)]
struct Stop {
    /// `None` if only the caller wants it.
    loss: Option<Loss>,
    /// What a job records.
    reason: Label,
}

impl Scope {
    /// Supplies the ticket's validity, or the reply to a request from [`poll_action`](Self::poll_action).
    pub fn handle_input(&mut self, now: Instant, input: ScopeInput) {
        self.advance(now);
        match (input, &self.step) {
            (ScopeInput::Validity { signal_at, until, loss }, _) => {
                self.validity = Validity { signal_at: signal_at.min(until), until, loss };
            }
            (ScopeInput::Acquired(result), Step::Acquire | Step::Queue(_)) => self.handle_acquired(result),
            (ScopeInput::Checkpoint(result), _) if self.is_waiting => self.handle_checkpoint(result),
            (ScopeInput::Released(result), Step::Release(outcome)) if self.is_waiting => {
                // A later reply shows only that the lease expired while the release was delayed (`SC-6`).
                let is_gone = result == Ok(Released::NotHeld) && self.loss().is_none();
                self.go(Step::Finish(unless_gone(outcome.clone(), is_gone)));
            }
            _ => {}
        }
    }

    /// Signals running work if its ticket has ended or its grace has started (`SC-3`).
    pub fn handle_timeout(&mut self, now: Instant) {
        self.advance(now);
        if matches!(self.step, Step::Work(Work::Running)) && self.stop_if_due() {
            self.go(Step::Work(Work::Signal));
        }
    }

    /// Reports that the work has ended, with its success or the reason for its failure.
    ///
    /// A job records the reason, cut to 128 bytes. Use an exit code or an error's type, and never an error's text,
    /// which may contain secrets (`JB-6`).
    pub fn handle_work_end(&mut self, now: Instant, result: Result<(), &str>) {
        self.advance(now);
        if matches!(self.step, Step::Work(_)) {
            self.end_work(result);
        }
    }

    /// Ends the call early, as the caller's own stop signal (`SC-9`). It has no effect once the work has ended.
    ///
    /// Running work gets [`ScopeAction::Stop`], and keeps the lock until it has ended. A job records `reason` as its
    /// failure.
    pub fn stop(&mut self, now: Instant, reason: &str) {
        self.advance(now);
        match self.step {
            Step::Acquire | Step::Queue(_) => self.go(Step::Finish(ScopeOutcome::Cancelled)),
            Step::Read | Step::Claim => self.abandon_check(),
            Step::Start | Step::Work(_) => {
                let loss = self.stop.take().and_then(|stop| stop.loss);
                self.stop = Some(Stop { loss, reason: Label::truncated(reason) });
                if matches!(self.step, Step::Work(Work::Running)) {
                    self.go(Step::Work(Work::Signal));
                }
            }
            _ => {}
        }
    }

    /// Returns the next action, including the requests that [`drive`](Self::drive) would make.
    #[must_use]
    pub fn poll_action(&mut self, now: Instant) -> Option<ScopeAction> {
        self.advance(now);
        if let Some(error) = self.warning.take() {
            return Some(ScopeAction::Warn(error));
        } else if self.is_waiting {
            return None;
        }
        self.skip_what_is_too_late();
        let request = match &self.step {
            Step::Acquire => {
                let wait = self.options.acquire_options().wait;
                self.acquire(if self.tries_first() { Duration::ZERO } else { wait })
            }
            Step::Queue(_) => self.acquire(self.wait_ends_at.saturating_since(self.now)),
            Step::Read => self.job.as_ref()?.read(),
            Step::Claim => self.job.as_ref()?.raise(RunResult::Start),
            Step::Start => {
                let checkpoint = self.job.as_ref().map(|job| job.checkpoint.clone());
                self.job.take_if(|job| job.is_repeat);
                self.go(Step::Work(Work::Running));
                return Some(ScopeAction::Start { token: self.token?, checkpoint });
            }
            Step::Work(Work::Running | Work::Stopping) | Step::Finished => return None,
            Step::Work(Work::Signal) => {
                let wants_report = self.job.as_ref().is_some_and(Job::wants_result);
                self.go(Step::Work(if wants_report { Work::ReportStop } else { Work::Stopping }));
                return Some(ScopeAction::Stop(self.stop.as_ref()?.loss));
            }
            Step::Work(Work::ReportStop) => {
                self.job.as_ref()?.report_result(RunResult::Failure(self.stop.as_ref()?.reason.clone()))
            }
            Step::Record => self.job.as_ref()?.raise(RunResult::Success),
            Step::Report(result, _) => self.job.as_ref()?.report_result(result.clone()),
            // No server may be reachable, so the outcome does not wait for the release.
            Step::Release(outcome) if self.final_loss().is_some() => {
                let is_gone = self.loss() == Some(Loss::NotHeld);
                self.go(Step::Finish(unless_gone(outcome.clone(), is_gone)));
                return Some(ScopeAction::Discard);
            }
            Step::Release(_) => ScopeAction::Release,
            Step::Finish(outcome) => {
                let action = ScopeAction::Finish(outcome.clone());
                self.go(Step::Finished);
                return Some(action);
            }
        };
        self.is_waiting = true;
        Some(request)
    }

    /// Returns when running work must be signalled, unless a renewal is confirmed first. Call [`drive`](Self::drive) or
    /// [`handle_timeout`](Self::handle_timeout) then.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        matches!(self.step, Step::Work(Work::Running)).then_some(self.validity.signal_at)
    }

    fn advance(&mut self, now: Instant) {
        self.now = self.now.max(now);
    }

    /// Moves to `step`, and stops waiting for the previous one's reply.
    fn go(&mut self, step: Step) {
        self.step = step;
        self.is_waiting = false;
    }

    /// Returns why the ticket has ended.
    fn loss(&self) -> Option<Loss> {
        (self.now >= self.validity.until).then_some(self.validity.loss)
    }

    /// Like [`loss`](Self::loss), but a signal is final even if the ticket has been renewed since (`SC-4`).
    fn final_loss(&self) -> Option<Loss> {
        self.loss().or(self.stop.as_ref().and_then(|stop| stop.loss))
    }

    /// Returns why work must not run now.
    fn due_signal(&self) -> Option<Loss> {
        self.loss().or((self.now >= self.validity.signal_at).then_some(Loss::Expired))
    }

    /// Notes a signal that is due, and returns whether the work must stop.
    fn stop_if_due(&mut self) -> bool {
        if let Some(loss) = self.due_signal() {
            self.note_loss(loss);
        }
        self.stop.is_some()
    }

    fn note_loss(&mut self, loss: Loss) {
        let reason = self.stop.take().map_or_else(|| Label::truncated(STOPPED), |stop| stop.reason);
        self.stop = Some(Stop { loss: Some(loss), reason });
    }

    /// Checks a step when its action is taken, because the process may have paused since the step was reached.
    fn skip_what_is_too_late(&mut self) {
        match &self.step {
            Step::Queue(timeout) if self.now >= self.wait_ends_at => self.miss(timeout.clone()),
            Step::Claim | Step::Record if self.loss().is_some() => {
                self.handle_checkpoint(Err(CallError::NotHeld));
            }
            Step::Start => self.skip_stopped_work(),
            _ => {}
        }
    }

    /// Ends work that would be signalled as soon as it started (`SC-2`).
    fn skip_stopped_work(&mut self) {
        if self.stop_if_due() {
            self.job.take_if(|job| job.is_repeat);
            self.end_work(Err(STOPPED));
        }
    }

    /// A try runs to its reply, so starting with one keeps a short wait from doing worse than no wait (`SC-1`).
    fn tries_first(&self) -> bool {
        self.options.acquire_options().wait < IMMEDIATE_TIMEOUT
    }

    fn acquire(&self, wait: Duration) -> ScopeAction {
        ScopeAction::Acquire(self.options.clone().exact_wait(wait))
    }

    fn handle_acquired(&mut self, result: Result<Token, AcquireError>) {
        match (result, &self.step) {
            (Ok(token), _) => {
                self.token = Some(token);
                self.go(if self.job.is_some() { Step::Read } else { Step::Start });
            }
            (Err(error), Step::Acquire) if error.is_timeout() && self.tries_first() => {
                self.go(Step::Queue(error));
            }
            // The try's timeout has finished a request ID that the caller chose.
            (Err(error), Step::Queue(timeout)) if error.is_timeout() || error == AcquireError::Finished => {
                let has_later_blocker = error.blocker().is_some() && timeout.unreached().is_none();
                self.miss(if has_later_blocker { error } else { timeout.clone() });
            }
            (Err(error), _) => self.miss(error),
        }
    }

    fn miss(&mut self, error: AcquireError) {
        let outcome = if self.job.is_some() { job::missed(error) } else { ScopeOutcome::NotAcquired(error) };
        self.go(Step::Finish(outcome));
    }

    /// Decides the outcome (`SC-6`). A grace that has started does not count unless the work was signalled.
    fn end_work(&mut self, result: Result<(), &str>) {
        if let Some(loss) = self.loss() {
            self.note_loss(loss);
        }
        let outcome = match (&self.stop, result) {
            (Some(stop), _) => stop.loss.map_or(ScopeOutcome::Cancelled, ScopeOutcome::Lost),
            (None, Ok(())) => ScopeOutcome::Succeeded,
            (None, Err(_)) => ScopeOutcome::Failed,
        };
        let step = match &self.job {
            Some(job) => job.after_work(result, self.stop.as_ref(), outcome),
            None => Step::Release(outcome),
        };
        self.go(step);
    }
}

/// Replaces the work's own result if the server has reported that it no longer had the hold (`SC-6`).
fn unless_gone(outcome: ScopeOutcome, is_gone: bool) -> ScopeOutcome {
    match outcome {
        ScopeOutcome::Succeeded | ScopeOutcome::Failed if is_gone => ScopeOutcome::Lost(Loss::NotHeld),
        outcome => outcome,
    }
}
