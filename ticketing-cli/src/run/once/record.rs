//! Tells a job's scope how the command ended, and prints what it recorded (`SC-7`, `SC-8`).

use std::future::pending;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::time::Duration;

use jiff::Timestamp;
use nix::sys::signal::Signal;
use ticketing_proto::client::{Scope, ScopeAction, ScopeInput, ScopeOutcome};
use ticketing_tokio::{CallError, now};
use tokio::sync::Notify;
use tokio::time::sleep;

use crate::clock::sleep_interval;
use crate::lock::client::Held;
use crate::lock::report::{JobResult, ReportFields};
use crate::lock::signals::Signals;
use crate::run::context::Run;
use crate::run::job::PlannedJob;
use crate::run::lifecycle::State;
use crate::run::monitor::Monitor;
use crate::run::release::{LEASE_ENDED, LEFTOVERS};
use crate::run::work;

/// How long the record of a finished command is attempted in spite of a signal.
const RECORD_IN_ANY_CASE: Duration = Duration::from_secs(5);
const MAX_HOLD_REASON: &str = "stopped by --max-hold";

/// A job whose lock is held.
pub(in crate::run) struct JobRun<'a> {
    pub(super) planned: &'a PlannedJob,
    pub(super) scope: Scope,
}

impl Run<'_> {
    /// Lets the monitor record a job's success if `run` is killed before it has done so.
    pub(in crate::run) fn share_success(&self, held: &Held, monitor: &Monitor) {
        let Some(planned) = &self.job else { return };
        let duration = now().saturating_since(held.since);
        monitor.note_success(planned.stored_due_time(Timestamp::now(), duration, self.plan));
    }

    /// Records how a job's command ended, and stores the result in `fields`. Returns whether the server confirmed the
    /// number after the command.
    pub(in crate::run) async fn record_job(
        &self,
        held: &Held,
        job: Option<JobRun<'_>>,
        end: &work::End,
        signals: &mut Signals,
        fields: &mut ReportFields,
    ) -> bool {
        let Some(mut job) = job else { return false };
        let number = job.planned.number();
        let failure = if end.lease_over {
            Some(self.lease_reason(held).to_owned())
        } else if end.is_incomplete {
            Some(LEFTOVERS.to_owned())
        } else {
            failure(end.status)
        };
        if let Some(reason) = failure {
            self.record_failure(held, &mut job, &reason).await;
            return false;
        }
        let was_asked_to_stop = end.state == State::Interrupted;
        if was_asked_to_stop {
            if !self.args.once.at_most_once {
                self.warn(&format!("number {number} stays due, because the command was asked to stop"));
            }
            self.stop(&mut job, "stopped by a signal");
        }
        job.scope.handle_work_end(now(), Ok(()));
        let is_record = !was_asked_to_stop && !self.args.once.at_most_once;
        let interrupt = async {
            sleep(RECORD_IN_ANY_CASE).await;
            signals.next_terminating().await
        };
        let result = if was_asked_to_stop { "failure" } else { "success" };
        let outcome = tokio::select! {
            outcome = self.finish(held, &mut job, result) => outcome,
            _ = interrupt, if is_record => {
                job.scope.handle_input(now(), ScopeInput::Checkpoint(Err(CallError::Unconfirmed)));
                self.finish(held, &mut job, result).await
            }
        };
        match outcome {
            Some(ScopeOutcome::Ran(checkpoint)) => {
                if is_record {
                    self.detail(&format!("recorded number {number}"));
                }
                fields.result = Some(JobResult::Ran);
                fields.checkpoint = Some(checkpoint);
                return is_record;
            }
            Some(ScopeOutcome::Unrecorded(None)) => fields.result = Some(JobResult::Unrecorded),
            Some(outcome @ ScopeOutcome::Unrecorded(_)) => {
                let error = job.planned.job.error::<!>(self.request.key(), &outcome);
                error.inspect(|error| self.warn(&error.to_string()));
                fields.result = Some(JobResult::Unrecorded);
            }
            _ => {}
        }
        false
    }

    /// Records the failure of a job whose command has ended.
    pub(in crate::run) async fn record_failure(&self, held: &Held, job: &mut JobRun<'_>, reason: &str) {
        // This reason replaces that of a slow stop.
        self.stop(job, reason);
        job.scope.handle_work_end(now(), Err(reason));
        self.finish(held, job, "failure").await;
    }

    /// Stops a job that is still running after half of the grace period of `--max-hold`, so that its failure is
    /// recorded. SIGKILL comes too late for that, as the hold ends.
    pub(in crate::run) async fn record_slow_stop(
        &self,
        held: &Held,
        job: Option<&mut JobRun<'_>>,
        lease_stop: &Notify,
    ) -> ! {
        if let Some(job) = job.filter(|_| self.plan.max_hold.is_some()) {
            // The time alone does not show a failure, because the command may have exited by itself.
            lease_stop.notified().await;
            let halfway = || self.deadlines(held.valid_until()).term_at + self.plan.grace / 2;
            while now() < halfway() {
                sleep(sleep_interval(now(), halfway())).await;
            }
            if held.is_at_max_hold(self.plan) {
                job.scope.stop(now(), MAX_HOLD_REASON);
                self.finish(held, job, "failure").await;
            }
        }
        pending().await
    }

    /// Makes the scope's requests with the due time that a report would store now, and returns its next other action.
    pub(super) async fn drive(&self, held: &Held, job: &mut JobRun<'_>) -> Option<ScopeAction> {
        let duration = now().saturating_since(held.since);
        let reported = job.planned.reported_at(Timestamp::now(), duration, self.plan);
        reported.drive(&mut job.scope, held.ticket()).await
    }

    /// Drives the scope as far as it goes, and returns its outcome if it has one. `result` names what it reports.
    pub(super) async fn finish(
        &self,
        held: &Held,
        job: &mut JobRun<'_>,
        result: &str,
    ) -> Option<ScopeOutcome> {
        loop {
            match self.drive(held, job).await? {
                ScopeAction::Finish(outcome) => return Some(outcome),
                ScopeAction::Warn(error) => self.warn_of_result(job, result, error),
                _ => {}
            }
        }
    }

    pub(super) fn warn_of_result(&self, job: &JobRun<'_>, result: &str, error: CallError) {
        let cause = match error {
            CallError::Unsupported => return,
            CallError::NotHeld => "the lock is no longer held".to_owned(),
            // The error's own text advises a retry, which an operator would apply to the job.
            CallError::Unconfirmed => "the server did not confirm it in time".to_owned(),
            error => error.to_string(),
        };
        self.warn(&format!("the {result} of number {} may not be recorded: {cause}", job.planned.number()));
    }

    /// Marks the command's work as incomplete.
    fn stop(&self, job: &mut JobRun<'_>, reason: &str) {
        if self.args.once.at_most_once {
            let number = job.planned.number();
            self.warn(&format!(
                "number {number} failed ({reason}), but --at-most-once has used it, so it will not run again"
            ));
        }
        job.scope.stop(now(), reason);
    }

    /// Returns why the monitor stopped the command.
    fn lease_reason(&self, held: &Held) -> &'static str {
        if held.is_lost() {
            "stopped as the lock was lost"
        } else if held.is_at_max_hold(self.plan) {
            MAX_HOLD_REASON
        } else {
            LEASE_ENDED
        }
    }
}

/// Returns the reason for a failure that the command's status shows.
fn failure(status: ExitStatus) -> Option<String> {
    if let Some(number) = status.signal() {
        let name = Signal::try_from(number).map(|name| format!(" ({name})"));
        return Some(format!("signal {number}{}", name.unwrap_or_default()));
    }
    status.code().filter(|&code| code > 0).map(|code| format!("exit code {code}"))
}
