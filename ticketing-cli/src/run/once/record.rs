//! Records the success or failure of a job's command (`ON-4`, `JB-6` to `JB-8`).

use std::convert::Infallible;
use std::future::pending;
use std::os::unix::process::ExitStatusExt as _;
use std::time::Duration;

use nix::sys::signal::Signal;
use ticketing_tokio::{CallError, Checkpoint, now};
use tokio::sync::Notify;
use tokio::task::yield_now;
use tokio::time::sleep;

use crate::clock::sleep_interval;
use crate::lock::client::Held;
use crate::lock::report::{JobResult, ReportFields};
use crate::lock::signals::Signals;
use crate::run::{Run, work};

/// How long the record of a finished command is attempted in spite of a signal.
const RECORD_IN_ANY_CASE: Duration = Duration::from_secs(5);
const MAX_HOLD_REASON: &str = "stopped by --max-hold";

impl Run<'_> {
    /// Records how a job's command ended, and stores the result in `fields`. Returns whether the server confirmed the
    /// number after the command.
    pub(in crate::run) async fn record_job(
        &self,
        held: &Held,
        end: &work::End,
        signals: &mut Signals,
        fields: &mut ReportFields,
    ) -> bool {
        let Some(job) = self.job_now(held) else { return false };
        let number = job.number();
        let is_at_most_once = self.args.once.at_most_once;
        // A service manager signals the command too, which can exit before `run` has read its own signal.
        yield_now().await;
        signals.note_pending().await;
        if let Some(reason) = self.failure_reason(held, end, end.was_interrupted || signals.has_exit_request)
        {
            if end.status.success() && !end.lease_over && !is_at_most_once {
                fields.result = Some(JobResult::Unrecorded);
                self.warn(&format!("number {number} stays due, because the command was asked to stop"));
            }
            self.record_failure(held, &reason).await;
            return false;
        }
        if is_at_most_once {
            fields.result = Some(JobResult::Ran);
            if let Some(checkpoint) = self.record_result(held, Ok(())).await {
                fields.checkpoint = Some(checkpoint);
            }
            return false;
        }
        let interrupt = async {
            sleep(RECORD_IN_ANY_CASE).await;
            signals.next_terminating().await
        };
        let record = tokio::select! {
            record = job.record(held.ticket()) => record,
            _ = interrupt => Err(CallError::Unconfirmed),
        };
        match record {
            Ok(checkpoint) => {
                self.detail(&format!("recorded number {number}"));
                fields.result = Some(JobResult::Ran);
                fields.checkpoint = Some(checkpoint);
                true
            }
            Err(cause) => {
                self.warn(&job.unrecorded::<Infallible>(cause).to_string());
                fields.result = Some(JobResult::Unrecorded);
                false
            }
        }
    }

    /// Returns why the command's work is not known to be complete.
    fn failure_reason(&self, held: &Held, end: &work::End, was_asked_to_stop: bool) -> Option<String> {
        if end.lease_over {
            let reason = if held.is_lost() {
                "stopped as the lock was lost"
            } else if held.is_at_max_hold(self.plan) {
                MAX_HOLD_REASON
            } else {
                "stopped as the lease ended"
            };
            return Some(reason.to_owned());
        }
        if let Some(number) = end.status.signal() {
            let name = Signal::try_from(number).map(|name| format!(" ({name})"));
            return Some(format!("signal {number}{}", name.unwrap_or_default()));
        }
        match end.status.code() {
            Some(code @ 1..) => Some(format!("exit code {code}")),
            _ => was_asked_to_stop.then(|| "stopped by a signal".to_owned()),
        }
    }

    /// Records the failure of a job that was due.
    pub(in crate::run) async fn record_failure(&self, held: &Held, reason: &str) {
        let Some(job) = &self.job else { return };
        if self.args.once.at_most_once {
            let number = job.number();
            self.warn(&format!(
                "number {number} failed ({reason}), but --at-most-once has used it, so it will not run again"
            ));
        }
        if !self.is_failure_recorded.get() {
            self.record_result(held, Err(reason)).await;
        }
    }

    /// Records the failure of a command that `--max-hold` is stopping, if it is still running after half of the grace
    /// period. SIGKILL comes too late for that, as the hold ends.
    pub(in crate::run) async fn record_slow_stop(&self, held: &Held, lease_stop: &Notify) -> Infallible {
        if self.job.is_none() || self.plan.max_hold.is_none() {
            return pending().await;
        }
        // The time alone does not show a failure, because the command may have exited by itself.
        lease_stop.notified().await;
        loop {
            let halfway = self.deadlines(held.valid_until()).term_at + self.plan.grace / 2;
            if now() < halfway {
                sleep(sleep_interval(now(), halfway)).await;
                continue;
            }
            if held.is_at_max_hold(self.plan) {
                self.record_result(held, Err(MAX_HOLD_REASON)).await;
                self.is_failure_recorded.set(true);
            }
            return pending().await;
        }
    }

    /// Reports a result for operators, without changing how `run` exits. Returns the checkpoint if that is confirmed.
    pub(super) async fn record_result(&self, held: &Held, result: Result<(), &str>) -> Option<Checkpoint> {
        let job = self.job_now(held)?;
        let cause = match job.record_result(held.ticket(), result).await {
            Ok(checkpoint) => return Some(checkpoint),
            Err(CallError::Unsupported) => return None,
            Err(CallError::NotHeld) => "the lock is no longer held".to_owned(),
            // The error's own text advises a retry, which an operator would apply to the job.
            Err(CallError::Unconfirmed) => "the server did not confirm it in time".to_owned(),
            Err(error) => error.to_string(),
        };
        let outcome = if result.is_ok() { "success" } else { "failure" };
        self.warn(&format!("the {outcome} of number {} may not be recorded: {cause}", job.number()));
        None
    }
}
