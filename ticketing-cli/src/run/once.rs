//! Runs the command as a job: checks the key's checkpoint before the command, and records the result after it.

mod args;
mod record;
mod zone;

use std::convert::Infallible;
use std::time::Duration;

use jiff::Timestamp;
use ticketing_program::Escaped;
use ticketing_tokio::{CallError, Checkpoint, Instant, Job, OnceError, Verdict, now};
use tokio::time::sleep;

pub(super) use self::args::{OnceArgs, PlannedJob};
use super::executable::check_executable;
use super::guard::Guard;
use super::{End, Run, end_after_signal};
use crate::exit;
use crate::lock::client::Held;
use crate::lock::report::{JobResult, ReportFields};
use crate::lock::signals::Signals;

/// How often the guard learns of renewals while no command runs.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(50);

impl Run<'_> {
    /// Returns the job, with the due time that a report would store now.
    fn job_now(&self, held: &Held) -> Option<Job> {
        let duration = now().saturating_since(held.since);
        Some(self.job.as_ref()?.reported_at(Timestamp::now(), duration, self.plan))
    }

    /// Checks whether the job is due. Returns how `run` exits if the command must not start.
    ///
    /// `until` is the end of the lease as the guard knows it.
    pub(super) async fn check_job(
        &self,
        held: &Held,
        guard: &Guard,
        until: &mut Instant,
        signals: &mut Signals,
        fields: &mut ReportFields,
    ) -> Option<End> {
        let job = self.job_now(held)?;
        let number = job.number();
        let is_at_most_once = self.args.once.at_most_once;
        // A command that cannot start must not use up the number.
        if is_at_most_once
            && let Err(failure) = check_executable(&self.command[0])
            && !job.read::<Infallible>(held.ticket()).await.is_ok_and(|stored| stored.number >= number)
        {
            exit::say(format_args!("{}", failure.message));
            fields.result = Some(JobResult::Failed);
            self.record_result(held, Err(&format!("exit code {}", failure.code))).await;
            return Some(End::Code(failure.code));
        }
        // The guard stops a command whose lease is about to expire, even one that has not started.
        let too_late =
            || if is_at_most_once { job.not_run() } else { OnceError::Checkpoint(CallError::Unconfirmed) };
        let verdict = tokio::select! {
            biased;
            signal = signals.next_terminating() => {
                self.detail(&format!("received {signal} before the command started"));
                if !is_at_most_once {
                    return Some(end_after_signal(signal));
                }
                Err(job.not_run())
            }
            () = self.follow_renewals(held, guard, until) => Err(too_late()),
            verdict = job.check::<Infallible>(held.ticket()) => verdict,
        };
        let error = match verdict {
            Ok(Verdict::Done(checkpoint)) => {
                let message = format!("number {number} is already done: {}", describe(&checkpoint));
                // Only an ordinary exact repeat is silent (`JB-5`).
                if checkpoint.number > number {
                    self.warn(&message);
                } else if let Some(doubt) = self.doubt_about(&checkpoint) {
                    self.warn(&format!("{message}, {doubt}"));
                } else {
                    self.detail(&message);
                }
                fields.result = Some(JobResult::AlreadyDone);
                fields.checkpoint = Some(checkpoint);
                return Some(End::Code(0));
            }
            Ok(verdict) => {
                self.detail(&format!("number {number} is due"));
                fields.result = Some(JobResult::Failed);
                fields.checkpoint =
                    if let Verdict::Claimed(checkpoint) = verdict { Some(checkpoint) } else { None };
                return None;
            }
            Err(error) => error,
        };
        self.warn(&error.to_string());
        Some(End::Code(match error {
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
        }))
    }

    /// Returns why the caller may not expect this exact repeat to be skipped.
    fn doubt_about(&self, checkpoint: &Checkpoint) -> Option<&'static str> {
        // Another hold's failure is that of a higher number.
        let failed_token = checkpoint.failure.as_ref().and_then(|failure| failure.token);
        let has_failed = failed_token.is_some() && failed_token == checkpoint.token;
        if has_failed || checkpoint.is_started {
            Some(
                "but that at-most-once run did not succeed; `ticketing checkpoints forget` lets it run again",
            )
        } else if self.job.as_ref()?.is_triggered_long_after(checkpoint.time) {
            Some(
                "long before this trigger; if it should have run, --schedule or --zone is not the scheduler's",
            )
        } else {
            None
        }
    }

    /// Passes renewals on to the guard. Returns when the guard is due to stop the command.
    async fn follow_renewals(&self, held: &Held, guard: &Guard, until: &mut Instant) {
        while now() < self.deadlines(*until).term_at {
            if held.valid_until() > *until {
                *until = held.valid_until();
                guard.extend(*until);
            }
            sleep(FOLLOW_INTERVAL).await;
        }
    }
}

/// Describes who recorded a checkpoint, and when.
fn describe(Checkpoint { number, label, time, .. }: &Checkpoint) -> String {
    let by = (!label.is_empty()).then(|| format!(" by {}", Escaped(label.as_str())));
    let at =
        Timestamp::from_second(*time as i64).ok().filter(|_| *time > 0).map(|time| format!(" at {time}"));
    format!("{number} was recorded{}{}", by.unwrap_or_default(), at.unwrap_or_default())
}
