//! Runs the command as a job. The core's [`Scope`] decides what to check before the command and what to record after it.
//!
//! `run` acquires and releases the lock itself, and its monitor times the signals, as for any other command.

mod record;

use std::io::{self, IsTerminal as _};
use std::ops::ControlFlow::{self, Break, Continue};
use std::time::Duration;

use jiff::Timestamp;
use ticketing_program::Escaped;
use ticketing_proto::client::{Scope, ScopeAction, ScopeInput, ScopeOutcome};
use ticketing_tokio::{CallError, Checkpoint, Instant, Loss, OnceError, now};
use tokio::time::sleep;

pub(super) use self::record::JobRun;
use super::context::{End, Run, end_after_signal};
use super::executable::check_executable;
use super::job::PlannedJob;
use super::monitor::Monitor;
use crate::exit;
use crate::lock::client::Held;
use crate::lock::report::{JobResult, ReportFields};
use crate::lock::signals::Signals;

/// How often the monitor learns of renewals while no command runs.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(50);

impl Run<'_> {
    /// Checks whether the job, if there is one, is due. Breaks with how `run` exits if the command must not start.
    ///
    /// `until` is the end of the lease as the monitor knows it.
    pub(super) async fn check_job(
        &self,
        held: &Held,
        monitor: &Monitor,
        until: &mut Instant,
        signals: &mut Signals,
        fields: &mut ReportFields,
    ) -> ControlFlow<End, Option<JobRun<'_>>> {
        let Some(planned) = &self.job else { return Continue(None) };
        let mut options = planned.job.options();
        let number = options.number;
        options.is_forced = self.args.once.force;
        // A command that cannot start must not use up the number.
        let unstartable = options.is_at_most_once.then(|| check_executable(&self.command[0]).err()).flatten();
        options.is_at_most_once &= unstartable.is_none();
        let scope = Scope::job(now(), self.request.key(), &self.request.options, options);
        let mut job = JobRun { planned, scope };
        job.scope.handle_input(now(), ScopeInput::Acquired(Ok(held.token())));
        let mut received = None;
        let action = tokio::select! {
            biased;
            signal = signals.next_terminating() => {
                self.detail(&format!("received {signal} before the command started"));
                received = Some(signal);
                None
            }
            // The monitor stops a command whose lease is about to expire, even one that has not started.
            () = self.follow_renewals(held, monitor, until) => None,
            action = self.drive(held, &mut job) => action,
        };
        let outcome = match (action, unstartable) {
            (Some(ScopeAction::Finish(ScopeOutcome::AlreadyDone(checkpoint))), _) => {
                self.report_done(planned, &checkpoint);
                fields.result = Some(JobResult::AlreadyDone);
                fields.checkpoint = Some(checkpoint);
                return Break(End::Code(0));
            }
            (Some(action), Some(failure)) => {
                exit::say(format_args!("{}", failure.message));
                fields.result = Some(JobResult::Failed);
                if let ScopeAction::Finish(ScopeOutcome::CheckFailed(error)) = action {
                    self.warn_of_result(&job, "failure", error);
                }
                job.scope.handle_work_end(now(), Err(&format!("exit code {}", failure.code)));
                self.finish(held, &mut job, "failure").await;
                return Break(End::Code(failure.code));
            }
            // The scope continues a forced repeat as a plain call, which `run` makes without one (`SC-10`).
            (Some(ScopeAction::Start { checkpoint: Some(checkpoint), .. }), None)
                if options.is_forced && checkpoint.number >= number =>
            {
                self.detail(&format!("repeating number {number}: {}", describe(&checkpoint)));
                fields.result = Some(JobResult::Forced);
                fields.checkpoint = Some(checkpoint);
                return Continue(None);
            }
            (Some(ScopeAction::Start { checkpoint, .. }), None) => {
                monitor.note_job(number);
                self.report_due(planned);
                fields.result = Some(JobResult::Failed);
                fields.checkpoint = checkpoint.filter(|_| options.is_at_most_once);
                // Only the monitor knows whether the command exits in time, however late `run` learns of that.
                let never = Instant::from_origin(Duration::MAX);
                let validity = ScopeInput::Validity { signal_at: never, until: never, loss: Loss::Expired };
                job.scope.handle_input(now(), validity);
                return Continue(Some(job));
            }
            (Some(ScopeAction::Finish(outcome)), None) => Some(outcome),
            _ => {
                job.scope.stop(now(), "stopped");
                self.finish(held, &mut job, "failure").await
            }
        };
        let error = match (outcome, received) {
            (Some(ScopeOutcome::Cancelled), Some(signal)) => return Break(end_after_signal(signal)),
            (Some(ScopeOutcome::Cancelled), None) => Some(OnceError::Checkpoint(CallError::Unconfirmed)),
            (outcome, _) => outcome.and_then(|outcome| planned.job.error(self.request.key(), &outcome)),
        };
        Break(self.refuse(error.unwrap_or(OnceError::Checkpoint(CallError::NotHeld)), fields))
    }

    /// Prints that the number is due. Only a trigger long after its occurrence causes a warning (`JB-5`).
    fn report_due(&self, planned: &PlannedJob) {
        self.detail(&format!("number {} is due", planned.number()));
        if planned.is_unexpectedly_late() && self.args.once.at.is_none() && !self.args.once.force {
            self.warn(&format!(
                "this trigger came long after {}; if it is punctual, pass the scheduler's --zone and --schedule, or \
                 the job may be reported as overdue; if it is late, pass --at or --expect-next",
                describe_occurrence(planned)
            ));
        }
    }

    /// Prints that the number is done. Only an ordinary exact repeat is silent (`JB-5`).
    fn report_done(&self, planned: &PlannedJob, checkpoint: &Checkpoint) {
        let number = planned.number();
        let message = format!("number {number} is already done: {}", describe(checkpoint));
        if checkpoint.number > number {
            self.warn(&message);
        } else if let Some(doubt) = self.doubt_about(planned, checkpoint) {
            self.warn(&format!("{message}, {doubt}"));
        } else {
            self.detail(&message);
        }
    }

    /// Prints why the command does not start, and returns how `run` exits.
    fn refuse(&self, error: OnceError<!>, fields: &mut ReportFields) -> End {
        self.warn(&error.to_string());
        End::Code(match error {
            OnceError::NotRun { .. } => {
                fields.result = Some(JobResult::NotRun);
                exit::NOT_RUN
            }
            OnceError::ClockAhead { checkpoint, .. } => {
                fields.checkpoint = Some(checkpoint);
                exit::CLOCK_AHEAD
            }
            OnceError::Checkpoint(CallError::Unsupported | CallError::NoStateDir) => exit::UNSUPPORTED,
            OnceError::Checkpoint(CallError::TooManyCheckpoints | CallError::StorageFailed) => {
                exit::STORAGE_FAILED
            }
            OnceError::Checkpoint(CallError::Auth | CallError::Forbidden) => exit::AUTH,
            OnceError::Checkpoint(CallError::Unconfirmed) => exit::NO_SERVER,
            OnceError::Checkpoint(CallError::NotHeld) => exit::LEASE_OVER,
            _ => exit::INTERNAL,
        })
    }

    /// Returns why the caller may not expect this exact repeat to be skipped.
    fn doubt_about(&self, planned: &PlannedJob, checkpoint: &Checkpoint) -> Option<String> {
        // Another hold's failure is that of a higher number.
        let failed_token = checkpoint.failure.as_ref().and_then(|failure| failure.token);
        let has_failed = failed_token.is_some() && failed_token == checkpoint.token;
        if has_failed || checkpoint.is_started {
            Some(
                "but that at-most-once run did not succeed; `ticketing checkpoints forget` lets it run again"
                    .into(),
            )
        } else if planned.is_due_time_foreign(checkpoint.due) {
            Some("apparently by a job with another schedule; give each job its own key".into())
        } else if planned.is_triggered_long_after(checkpoint.time)
            && (planned.is_unexpectedly_late() || io::stderr().is_terminal())
        {
            let in_place_of = if self.args.once.at_most_once { " in place of --at-most-once" } else { "" };
            Some(format!(
                "long before this trigger; to run it again, pass --force{in_place_of}; if a scheduler sent the trigger, \
                 --schedule or --zone is not the scheduler's, because the job counts for {}",
                describe_occurrence(planned)
            ))
        } else {
            None
        }
    }

    /// Passes renewals on to the monitor. Returns when the monitor is due to stop the command.
    async fn follow_renewals(&self, held: &Held, monitor: &Monitor, until: &mut Instant) {
        while now() < self.deadlines(*until).term_at {
            if held.valid_until() > *until {
                *until = held.valid_until();
                monitor.note_renewal(*until);
            }
            sleep(FOLLOW_INTERVAL).await;
        }
    }
}

/// Describes a scheduled run's occurrence, and names its zone.
fn describe_occurrence(planned: &PlannedJob) -> String {
    let time = planned.local_occurrence().map(|time| time.strftime(" at %F %R in the zone %:Q").to_string());
    format!("its occurrence{}", time.unwrap_or_default())
}

/// Describes who recorded a checkpoint, and when.
fn describe(Checkpoint { number, label, time, .. }: &Checkpoint) -> String {
    let by = (!label.is_empty()).then(|| format!(" by {}", Escaped(label.as_str())));
    let at =
        Timestamp::from_second(*time as i64).ok().filter(|_| *time > 0).map(|time| format!(" at {time}"));
    format!("{number} was recorded{}{}", by.unwrap_or_default(), at.unwrap_or_default())
}
