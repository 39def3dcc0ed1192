//! The number of a job's run, and its relation to the wall clock (`ON-5`, `ON-6`, `JB-9`).

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use jiff::Timestamp;
use ticketing_proto::checkpoint::MAX_NUMBER;
use ticketing_proto::client::{
    CallError, JobOptions, ReleaseError, Scope, ScopeAction, ScopeInput, ScopeOutcome,
};

use super::OnceOptions;
use super::error::{InvalidJob, OnceError};
use super::period::{MAX_LENGTH, MAX_SKEW, Period};
use crate::client::Ticket;
use crate::client::scoped::{self, Numbered};
use crate::clock;

/// One numbered run of a job.
#[derive(Clone, Debug)]
pub struct Job {
    number: u64,
    is_at_most_once: bool,
    numbering: Numbering,
    due: Due,
}

/// How a job's numbers relate to the clock.
#[derive(Clone, Debug)]
enum Numbering {
    Unrelated,
    Periods(Period),
    UnixTime,
}

/// The due time that a job's reports store (`JB-9`).
#[derive(Clone, Copy, Debug)]
enum Due {
    Never,
    /// This long after each report. The server must support it.
    After(Duration),
    /// At this time, if the server supports it.
    At(SystemTime),
}

impl Job {
    /// Creates the run with this number.
    ///
    /// # Errors
    /// Fails if the number or the time until the next expected success is out of range.
    pub fn numbered(number: u64, options: &OnceOptions) -> Result<Self, InvalidJob> {
        if !(1..=MAX_NUMBER).contains(&number) {
            return Err(InvalidJob::Number(number));
        }
        let due = match options.expect_next {
            None => Due::Never,
            Some(delay) if delay.is_zero() || delay.subsec_nanos() > 0 || delay > MAX_LENGTH => {
                return Err(InvalidJob::ExpectNext(delay));
            }
            Some(delay) => Due::After(delay),
        };
        Ok(Self { number, is_at_most_once: options.is_at_most_once, numbering: Numbering::Unrelated, due })
    }

    /// Creates the run of the current period, or of the scheduled time's.
    ///
    /// # Errors
    /// Fails if the period, the zone or the scheduled time is invalid, or if the period needs a zone and has none.
    pub fn periodic(length: Duration, options: &OnceOptions) -> Result<Self, InvalidJob> {
        let period = Period::new(length, options.zone.as_deref())?;
        let time = options.at.map_or(Some(Timestamp::now()), |at| at.try_into().ok());
        let number = time.and_then(|time| period.number(time)).ok_or(InvalidJob::ScheduledTime)?;
        Self::timed(number, Numbering::Periods(period), options)
    }

    /// Creates the run of an occurrence of a schedule, whose number is its Unix time (`JB-1`).
    ///
    /// # Errors
    /// Fails if the occurrence is more than 60 s from now.
    pub fn scheduled(number: u64, options: &OnceOptions) -> Result<Self, InvalidJob> {
        Self::timed(number, Numbering::UnixTime, options)
    }

    fn timed(number: u64, numbering: Numbering, options: &OnceOptions) -> Result<Self, InvalidJob> {
        if numbering.highest().is_some_and(|highest| number > highest) {
            return Err(InvalidJob::ScheduledTime);
        }
        Ok(Self { numbering, ..Self::numbered(number, options)? })
    }

    /// Returns a copy whose reports store this due time if the server supports it. The option `expect_next` takes
    /// precedence.
    #[must_use]
    pub fn due_at(&self, time: SystemTime) -> Self {
        let due = if self.needs_due_time() { self.due } else { Due::At(time) };
        Self { due, ..self.clone() }
    }

    /// Returns the number of the run.
    #[must_use]
    pub const fn number(&self) -> u64 {
        self.number
    }

    /// Returns the options of this run's [`Scope`].
    #[must_use]
    pub const fn options(&self) -> JobOptions {
        let mut options = JobOptions::new(self.number);
        options.is_at_most_once = self.is_at_most_once;
        options.requires_due_time = self.needs_due_time();
        options
    }

    /// Makes the requests of this run's `scope` on `ticket`, and returns its next other action. The caller releases the
    /// ticket after `Finish`.
    ///
    /// Dropping the future abandons its request, which `scope` then still awaits.
    pub async fn drive(&self, scope: &mut Scope, ticket: &Ticket) -> Option<ScopeAction> {
        loop {
            match scoped::next_action(scope, Some(self), ticket).await? {
                ScopeAction::Release | ScopeAction::Discard => {
                    scope.handle_input(clock::now(), ScopeInput::Released(Err(ReleaseError::Unconfirmed)));
                }
                action => return Some(action),
            }
        }
    }

    /// Returns the error for an `outcome` of this run that concerns its checkpoint.
    #[must_use]
    pub fn error<E>(&self, key: &str, outcome: &ScopeOutcome) -> Option<OnceError<E>> {
        let number = self.number;
        Some(match outcome {
            ScopeOutcome::Unrecorded(cause) => {
                OnceError::Unrecorded { number, cause: cause.unwrap_or(CallError::NotHeld) }
            }
            ScopeOutcome::NotRun => OnceError::NotRun { number },
            ScopeOutcome::ClockAhead(checkpoint) => {
                OnceError::ClockAhead { key: key.to_owned(), checkpoint: checkpoint.clone() }
            }
            ScopeOutcome::CheckFailed(error) => OnceError::Checkpoint(*error),
            _ => return None,
        })
    }

    /// Returns the time and the due time of a report that is made now.
    pub(super) fn times(&self) -> (u64, u64) {
        let now = unix_seconds(SystemTime::now());
        let due = match self.due {
            Due::Never => 0,
            Due::After(delay) => now + delay.as_secs(),
            Due::At(time) => unix_seconds(time),
        };
        (now, due.min(MAX_NUMBER))
    }

    const fn needs_due_time(&self) -> bool {
        matches!(self.due, Due::After(_))
    }
}

impl Numbered for Job {
    fn number(&self) -> u64 {
        self.number
    }

    fn tell_time(&self, scope: &mut Scope) {
        let (time, due) = self.times();
        scope.handle_wall_clock(time, due, self.numbering.highest());
    }
}

impl Numbering {
    /// Returns the highest number that a host with a correct clock can have recorded (`ON-6`, `JB-5`).
    fn highest(&self) -> Option<u64> {
        let now = Timestamp::now();
        let highest = match self {
            Self::Unrelated => return None,
            Self::Periods(period) => period.highest(now),
            Self::UnixTime => now.as_second() + MAX_SKEW,
        };
        Some(highest.try_into().unwrap_or(0))
    }
}

fn unix_seconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}
