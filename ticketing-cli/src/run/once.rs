//! `--once` and `--once-per`: checks the key's checkpoint before the command, and records its success.

use std::convert::Infallible;
use std::time::{Duration, SystemTime};

use clap::{ArgGroup, Args};
use jiff::Timestamp;
use ticketing_program::Escaped;
use ticketing_tokio::{CallError, Checkpoint, Instant, Job, OnceError, OnceOptions, Verdict, now};
use tokio::task::yield_now;
use tokio::time::sleep;

use super::guard::Guard;
use super::search::find;
use super::{End, Run, end_after_signal, work};
use crate::exit::{self, Failure};
use crate::lock::client::Held;
use crate::lock::report::{JobResult, ReportFields};
use crate::lock::request::Request;
use crate::lock::signals::Signals;
use crate::values::seconds;

/// How often the guard learns of renewals while no command runs.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(50);
/// How long the record of a finished command is attempted in spite of a signal.
const RECORD_IN_ANY_CASE: Duration = Duration::from_secs(5);

/// The options that run the command one time across all hosts.
#[derive(Args, Debug)]
#[command(group = ArgGroup::new("job").args(["once", "once_per"]).conflicts_with_all(["base_protocol", "hold_at_least"]))]
pub(crate) struct OnceArgs {
    /// Run the command unless number N or a higher one is done
    ///
    /// N is 1 to 9007199254740991, such as a schema version. It is recorded on the server when the command exits
    /// with 0 without having been asked to stop. Otherwise N stays due, and the next caller runs it. If N is already
    /// done, `ticketing run` prints nothing and exits with 0; -v and --report show who did it and when.
    ///
    /// Implies --renew, and changes the default of --wait to 0. Needs an exclusive lock on one key, and a cluster or a
    /// server with --state-dir.
    #[arg(long, value_name = "N", allow_negative_numbers = true, help_heading = "Once")]
    once: Option<u64>,

    /// Run the command once in each PERIOD, such as 15m, 1d or 1w
    ///
    /// This is --once with the start of the current period, in seconds, as the number. Periods of up to an hour follow
    /// UTC. Longer ones follow the wall clock of --zone, and weeks start on Monday. A start up to 1 s early belongs to
    /// the coming period. For a monthly job, use --once with a number such as 202612.
    #[arg(long, value_name = "PERIOD", value_parser = period, help_heading = "Once")]
    once_per: Option<Duration>,

    /// Record the number first, so that a failed run is not repeated
    #[arg(long, requires = "job", help_heading = "Once")]
    at_most_once: bool,

    /// The scheduler's time zone [default: TZ, or the system's]
    ///
    /// An IANA name such as Europe/Berlin, for --once-per.
    #[arg(long, value_name = "NAME", requires = "once_per", conflicts_with = "once", help_heading = "Once")]
    zone: Option<String>,

    /// The time for which this run was scheduled [default: now]
    ///
    /// Unix seconds, or RFC 3339 such as 2026-12-01T03:00:00Z. With --once-per, it keeps a run that starts late from
    /// counting as the next period's.
    #[arg(long, value_name = "TIME", value_parser = time, requires = "once_per", conflicts_with = "once", help_heading = "Once")]
    at: Option<SystemTime>,
}

fn period(text: &str) -> Result<Duration, String> {
    // Units ignore case, so `1M` would be a minute.
    if text.ends_with('M') || text.contains("mo") {
        return Err(
            "months differ in length; use --once with a number such as 202612 on a new key, or `m` for minutes".into()
        );
    }
    seconds(text)
}

fn time(text: &str) -> Result<SystemTime, &'static str> {
    // As Unix seconds, 202612 or 20261201 would be in 1970, and the job would always count as done.
    if matches!(text.len(), 6 | 8) && text.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err("this looks like a date; use Unix seconds, or RFC 3339 such as 2026-12-01T03:00:00Z");
    }
    let time = text.parse().map_or_else(|_| text.parse(), Timestamp::from_second);
    time.and_then(TryInto::try_into).map_err(|_| "use Unix seconds, or RFC 3339 such as 2026-12-01T03:00:00Z")
}

impl OnceArgs {
    pub(super) const fn is_given(&self) -> bool {
        self.once.is_some() || self.once_per.is_some()
    }

    /// Validates the options, and numbers the run.
    pub(super) fn job(&self, request: &Request) -> Result<Option<Job>, Failure> {
        let mut options = OnceOptions::default();
        options = if self.at_most_once { options.at_most_once() } else { options };
        options = self.zone.iter().fold(options, OnceOptions::zone);
        options = self.at.into_iter().fold(options, OnceOptions::at);
        let (flag, job) = match (self.once, self.once_per) {
            (Some(number), _) => ("--once", Job::numbered(number, &options)),
            (None, Some(period)) => ("--once-per", Job::periodic(period, &options)),
            (None, None) => return Ok(None),
        };
        if let Some(other) = request.sharing_option.or((request.keys.len() > 1).then_some("several keys")) {
            return Err(Failure::usage(format_args!(
                "{flag} cannot be used with {other}; a job needs an exclusive lock on one key"
            )));
        }
        job.map(Some).map_err(|error| Failure::usage(format_args!("{flag}: {error}")))
    }
}

impl Run<'_> {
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
        let job = self.job.as_ref()?;
        let (number, is_at_most_once) = (job.number(), self.args.once.at_most_once);
        // A mistyped command must not use up the number.
        if is_at_most_once && find(&self.command[0]).is_none() {
            exit::say(format_args!("{}: not found", Escaped(&self.command[0].to_string_lossy())));
            return Some(End::Code(exit::NOT_FOUND));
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
                self.detail(&format!("number {number} is already done: {}", describe(&checkpoint)));
                (fields.result, fields.checkpoint) = (Some(JobResult::AlreadyDone), Some(checkpoint));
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

    /// Records a job whose command has succeeded, and stores the result in `fields`. Returns whether the server
    /// confirmed a record after the command.
    pub(super) async fn record_job(
        &self,
        held: &Held,
        end: &work::End,
        signals: &mut Signals,
        fields: &mut ReportFields,
    ) -> bool {
        let Some(job) = self.job.as_ref().filter(|_| end.status.success() && !end.lease_over) else {
            return false;
        };
        // A service manager signals the command too, which can exit before `run` has read its own signal.
        yield_now().await;
        signals.note_pending().await;
        let (number, is_complete) = (job.number(), !end.was_interrupted && !signals.has_exit_request);
        if self.args.once.at_most_once {
            fields.result = Some(if is_complete { JobResult::Ran } else { JobResult::Failed });
            return false;
        }
        fields.result = Some(JobResult::Unrecorded);
        if !is_complete {
            self.warn(&format!("number {number} stays due, because the command was asked to stop"));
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
                (fields.result, fields.checkpoint) = (Some(JobResult::Ran), Some(checkpoint));
            }
            Err(cause) => self.warn(&job.unrecorded::<Infallible>(cause).to_string()),
        }
        fields.result == Some(JobResult::Ran)
    }
}

/// Describes who recorded a checkpoint, and when.
fn describe(Checkpoint { number, label, time, .. }: &Checkpoint) -> String {
    let by = (!label.is_empty()).then(|| format!(" by {}", Escaped(label.as_str())));
    let at =
        Timestamp::from_second(*time as i64).ok().filter(|_| *time > 0).map(|time| format!(" at {time}"));
    format!("{number} was recorded{}{}", by.unwrap_or_default(), at.unwrap_or_default())
}
