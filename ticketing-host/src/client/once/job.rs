//! Decides whether a job is due, and records its result, under a lock that the caller holds (`ON-1` to `ON-6`,
//! `JB-5` to `JB-9`).

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use jiff::Timestamp;
use ticketing_proto::checkpoint::{Checkpoint, MAX_NUMBER, Report, RunResult};
use ticketing_proto::client::CallError;
use ticketing_proto::label::Label;

use super::OnceOptions;
use super::error::{InvalidJob, OnceError};
use super::period::{MAX_LENGTH, MAX_SKEW, Period};
use crate::client::Ticket;

/// One numbered run of a job.
#[derive(Clone, Debug)]
pub struct Job {
    number: u64,
    is_at_most_once: bool,
    numbering: Numbering,
    due: Due,
    /// The token of a hold whose failure was recorded while its work was still running, or 0.
    pub(super) stopped_token: Arc<AtomicU64>,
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
        Ok(Self {
            number,
            is_at_most_once: options.is_at_most_once,
            numbering: Numbering::Unrelated,
            due,
            stopped_token: Arc::default(),
        })
    }

    /// Creates the run of the current period, or of the scheduled time's.
    ///
    /// # Errors
    /// Fails if the period, the zone or the scheduled time is invalid.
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
        if numbering.is_ahead(number) {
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

    /// Reads the checkpoint. A job that runs at most once is also recorded as started, if it is due.
    ///
    /// # Errors
    /// Fails if the work must not start, although it may not be done.
    pub async fn check<E>(&self, ticket: &Ticket) -> Result<Verdict, OnceError<E>> {
        let checkpoint = self.read(ticket).await?;
        if checkpoint.number >= self.number {
            return Ok(Verdict::Done(checkpoint));
        } else if !self.is_at_most_once {
            return Ok(Verdict::Due);
        }
        let is_own = |it: &Checkpoint| it.number == self.number && it.token == Some(ticket.token());
        match self.raise(ticket, RunResult::Start).await {
            Ok(checkpoint) if is_own(&checkpoint) && ticket.signal().is_none() => {
                Ok(Verdict::Claimed(checkpoint))
            }
            Ok(_) | Err(CallError::Unconfirmed) => Err(self.not_run()),
            Err(error) => Err(OnceError::Checkpoint(error)),
        }
    }

    /// Reads the checkpoint, and stores the due time if it has none.
    ///
    /// # Errors
    /// Fails if the server cannot run this job, or the checkpoint is in the future.
    pub async fn read<E>(&self, ticket: &Ticket) -> Result<Checkpoint, OnceError<E>> {
        let read = Report::new(RunResult::Success, 0, 0, self.report(RunResult::Success).due);
        let checkpoint = self.send(ticket, read).await.map_err(OnceError::Checkpoint)?;
        if self.numbering.is_ahead(checkpoint.number) {
            return Err(OnceError::ClockAhead { key: ticket.key().to_owned(), checkpoint });
        }
        Ok(checkpoint)
    }

    /// Records the run as done.
    ///
    /// # Errors
    /// Fails with `NotHeld` after a loss even if the server still has the hold, because the work may have returned
    /// only for being told to stop.
    pub async fn record(&self, ticket: &Ticket) -> Result<Checkpoint, CallError> {
        self.raise(ticket, RunResult::Success).await
    }

    /// Records the success of a [claimed](Verdict::Claimed) run, or the reason for any run's failure, within 5 s
    /// (`JB-8`). The reason is cut to 128 bytes.
    ///
    /// # Errors
    /// Fails with `Unsupported` if the server does not store results.
    pub async fn record_result(
        &self,
        ticket: &Ticket,
        result: Result<(), &str>,
    ) -> Result<Checkpoint, CallError> {
        let result = match result {
            Ok(()) => RunResult::Success,
            Err(reason) => RunResult::Failure(Label::truncated(reason)),
        };
        ticket.report_briefly(self.report(result)).await
    }

    /// Returns the error for a [`check`](Self::check) that may have recorded work which will not start.
    #[must_use]
    pub const fn not_run<E>(&self) -> OnceError<E> {
        OnceError::NotRun { number: self.number }
    }

    /// Returns the error for a failed [`record`](Self::record).
    #[must_use]
    pub const fn unrecorded<E>(&self, cause: CallError) -> OnceError<E> {
        OnceError::Unrecorded { number: self.number, cause }
    }

    async fn raise(&self, ticket: &Ticket, result: RunResult) -> Result<Checkpoint, CallError> {
        if ticket.loss().is_some() {
            return Err(CallError::NotHeld);
        }
        self.send(ticket, self.report(result)).await
    }

    /// Sends a report, or only its number and time if that is all that the server supports and the job needs.
    async fn send(&self, ticket: &Ticket, report: Report) -> Result<Checkpoint, CallError> {
        let Report { number, time, .. } = report;
        match ticket.report(report).await {
            Err(CallError::Unsupported) if !self.needs_due_time() => ticket.advance(number, time).await,
            result => result,
        }
    }

    pub(super) fn report(&self, result: RunResult) -> Report {
        let now = unix_seconds(SystemTime::now());
        let due = match self.due {
            Due::Never => 0,
            Due::After(delay) => now + delay.as_secs(),
            Due::At(time) => unix_seconds(time),
        };
        Report::new(result, self.number, now, due.min(MAX_NUMBER))
    }

    const fn needs_due_time(&self) -> bool {
        matches!(self.due, Due::After(_))
    }
}

impl Numbering {
    /// Returns whether `number` is too far ahead of the clock for every host to be right (`ON-6`, `JB-5`).
    fn is_ahead(&self, number: u64) -> bool {
        let now = Timestamp::now();
        match self {
            Self::Unrelated => false,
            Self::Periods(period) => period.is_ahead(number, now),
            Self::UnixTime => i128::from(number) > i128::from(now.as_second() + MAX_SKEW),
        }
    }
}

fn unix_seconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}
