//! The steps of a scoped call that use a job's checkpoint (`ON-1` to `ON-4`, `SC-7` to `SC-10`).

use super::interface::{JobOptions, ScopeAction, ScopeOutcome};
use super::{Scope, Step, Stop, Work};
use crate::checkpoint::{Checkpoint, MAX_NUMBER, Report, RunResult};
use crate::client::{AcquireError, CallError};
use crate::label::Label;

#[derive(Debug)]
pub(super) struct Job {
    options: JobOptions,
    time: u64,
    due: u64,
    highest_number: Option<u64>,
    /// The reply to the read, and then to the claim.
    pub(super) checkpoint: Checkpoint,
    /// Whether the number is done, and the run is forced.
    pub(super) is_repeat: bool,
    /// Whether the server has only checkpoints. Asking for jobs again would replace a connection.
    lacks_jobs: bool,
    /// Whether the failure was confirmed while the work was still running.
    is_stop_recorded: bool,
}

impl Job {
    pub(super) fn new(options: JobOptions) -> Self {
        Self {
            options,
            time: 0,
            due: 0,
            highest_number: None,
            checkpoint: Checkpoint::default(),
            is_repeat: false,
            lacks_jobs: false,
            is_stop_recorded: false,
        }
    }

    /// Returns the request that reads the checkpoint, and stores the due time if it has none (`JB-9`).
    pub(super) fn read(&self) -> ScopeAction {
        self.request(Report::new(RunResult::Success, 0, 0, self.due))
    }

    pub(super) fn raise(&self, result: RunResult) -> ScopeAction {
        self.request(self.report(result))
    }

    pub(super) fn report_result(&self, result: RunResult) -> ScopeAction {
        ScopeAction::ReportResult(self.report(result))
    }

    /// Returns whether the server stores results, and does not have this run's yet.
    pub(super) const fn wants_result(&self) -> bool {
        !self.lacks_jobs && !self.is_stop_recorded
    }

    /// Returns the step after work whose `outcome` is that of a plain scoped call (`SC-7`).
    pub(super) fn after_work(
        &self,
        result: Result<(), &str>,
        stop: Option<&Stop>,
        outcome: ScopeOutcome,
    ) -> Step {
        let is_claimed = self.options.is_at_most_once;
        let (result, outcome) = match (result, stop) {
            (Ok(()), None) if is_claimed => (RunResult::Success, ScopeOutcome::Ran(self.checkpoint.clone())),
            (Ok(()), None) => return Step::Record,
            // The work may have returned only because it was told to stop.
            (Ok(()), Some(stop)) if !is_claimed => {
                (RunResult::Failure(stop.reason.clone()), ScopeOutcome::Unrecorded(None))
            }
            (_, Some(stop)) => (RunResult::Failure(stop.reason.clone()), outcome),
            (Err(reason), None) => (RunResult::Failure(Label::truncated(reason)), outcome),
        };
        if self.wants_result() { Step::Report(result, outcome) } else { Step::Release(outcome) }
    }

    fn after_read(&mut self, checkpoint: Checkpoint) -> Step {
        let is_done = checkpoint.number >= self.options.number;
        if self.highest_number.is_some_and(|highest| checkpoint.number > highest) {
            return Step::Release(ScopeOutcome::ClockAhead(checkpoint));
        } else if is_done && !self.options.is_forced {
            return Step::Release(ScopeOutcome::AlreadyDone(checkpoint));
        }
        self.checkpoint = checkpoint;
        self.is_repeat = is_done;
        if self.options.is_at_most_once && !is_done { Step::Claim } else { Step::Start }
    }

    fn request(&self, report: Report) -> ScopeAction {
        if self.lacks_jobs { ScopeAction::Advance(report) } else { ScopeAction::Report(report) }
    }

    const fn report(&self, result: RunResult) -> Report {
        Report::new(result, self.options.number, self.time, self.due)
    }
}

/// Returns the outcome of a job whose lock was not acquired.
pub(super) fn missed(error: AcquireError) -> ScopeOutcome {
    if error.is_timeout() && error.unreached().is_none() {
        ScopeOutcome::RunningElsewhere(error.blocker().cloned())
    } else if error == AcquireError::Unsupported {
        ScopeOutcome::CheckFailed(CallError::Unsupported)
    } else {
        ScopeOutcome::NotAcquired(error)
    }
}

impl Scope {
    /// Supplies what a job derives from the wall clock. Call it before each other call, or never if there is no clock.
    ///
    /// The next report carries `time` and stores `due` (`JB-9`). Both are in Unix seconds, and 0 means none. A
    /// checkpoint above `highest_number` shows that some host's clock is wrong (`ON-6`); pass `None` if the job's numbers
    /// are not times.
    pub fn handle_wall_clock(&mut self, time: u64, due: u64, highest_number: Option<u64>) {
        if let Some(job) = &mut self.job {
            job.time = time.min(MAX_NUMBER);
            job.due = due.min(MAX_NUMBER);
            job.highest_number = highest_number;
        }
    }

    pub(super) fn handle_checkpoint(&mut self, result: Result<Checkpoint, CallError>) {
        let may_start = self.due_signal().is_none();
        let Some(job) = &mut self.job else { return };
        let may_fall_back = !job.lacks_jobs && !job.options.requires_due_time;
        let step = match (&self.step, result) {
            (step @ (Step::Read | Step::Claim | Step::Record), Err(CallError::Unsupported))
                if may_fall_back =>
            {
                job.lacks_jobs = true;
                step.clone()
            }
            (Step::Read, Ok(checkpoint)) => job.after_read(checkpoint),
            (Step::Claim, Ok(checkpoint))
                if may_start && checkpoint.number == job.options.number && checkpoint.token == self.token =>
            {
                job.checkpoint = checkpoint;
                Step::Start
            }
            (Step::Claim, Ok(_) | Err(CallError::Unconfirmed)) => Step::Release(ScopeOutcome::NotRun),
            (Step::Read | Step::Claim, Err(error)) => Step::Release(ScopeOutcome::CheckFailed(error)),
            (Step::Work(Work::ReportStop), result) => {
                job.is_stop_recorded = result.is_ok();
                self.warning = warning(result.err());
                Step::Work(Work::Stopping)
            }
            (Step::Record, Ok(checkpoint)) | (Step::Report(RunResult::Success, _), Ok(checkpoint)) => {
                Step::Release(ScopeOutcome::Ran(checkpoint))
            }
            (Step::Record, Err(error)) => Step::Release(ScopeOutcome::Unrecorded(Some(error))),
            (Step::Report(_, outcome), result) => {
                self.warning = warning(result.err());
                Step::Release(outcome.clone())
            }
            _ => return,
        };
        self.go(step);
    }

    /// Gives up before the work, without waiting for the server (`SC-9`).
    pub(super) fn abandon_check(&mut self) {
        let is_at_most_once = self.job.as_ref().is_some_and(|job| job.options.is_at_most_once);
        self.go(Step::Release(if is_at_most_once { ScopeOutcome::NotRun } else { ScopeOutcome::Cancelled }));
    }
}

/// A server that stores no results causes no warning (`JB-8`).
fn warning(error: Option<CallError>) -> Option<CallError> {
    error.filter(|&error| error != CallError::Unsupported)
}
