//! Decides whether a job is due, and records it, under a lock that the caller holds (`ON-1` to `ON-6`).

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use jiff::Timestamp;
use ticketing_proto::checkpoint::{Checkpoint, MAX_NUMBER};
use ticketing_proto::client::CallError;

use super::OnceOptions;
use super::error::{InvalidJob, OnceError};
use super::period::Period;
use crate::client::Ticket;

/// One numbered run of a job.
#[derive(Clone, Debug)]
pub struct Job {
    number: u64,
    is_at_most_once: bool,
    period: Option<Period>,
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
    /// Fails if the number is out of range.
    pub fn numbered(number: u64, options: &OnceOptions) -> Result<Self, InvalidJob> {
        if !(1..=MAX_NUMBER).contains(&number) {
            return Err(InvalidJob::Number(number));
        }
        Ok(Self { number, is_at_most_once: options.is_at_most_once, period: None })
    }

    /// Creates the run of the current period, or of the scheduled time's.
    ///
    /// # Errors
    /// Fails if the period, the zone or the scheduled time is invalid.
    pub fn periodic(length: Duration, options: &OnceOptions) -> Result<Self, InvalidJob> {
        let (period, now) = (Period::new(length, options.zone.as_deref())?, Timestamp::now());
        let time = options.at.map_or(Some(now), |at| at.try_into().ok());
        let number = time.and_then(|time| period.number(time)).filter(|&it| !period.is_ahead(it, now));
        let job = Self::numbered(number.ok_or(InvalidJob::ScheduledTime)?, options)?;
        Ok(Self { period: Some(period), ..job })
    }

    /// Returns the number of the run.
    #[must_use]
    pub const fn number(&self) -> u64 {
        self.number
    }

    /// Reads the checkpoint. A job that runs at most once is also recorded, if it is due.
    ///
    /// # Errors
    /// Fails if the work must not start, although it may not be done.
    pub async fn check<E>(&self, ticket: &Ticket) -> Result<Verdict, OnceError<E>> {
        let checkpoint = ticket.advance(0, 0).await.map_err(OnceError::Checkpoint)?;
        if self.period.as_ref().is_some_and(|period| period.is_ahead(checkpoint.number, Timestamp::now())) {
            return Err(OnceError::ClockAhead { key: ticket.key().to_owned(), checkpoint });
        } else if checkpoint.number >= self.number {
            return Ok(Verdict::Done(checkpoint));
        } else if !self.is_at_most_once {
            return Ok(Verdict::Due);
        }
        let is_own = |it: &Checkpoint| it.number == self.number && it.token == Some(ticket.token());
        match self.record(ticket).await {
            Ok(checkpoint) if is_own(&checkpoint) && ticket.signal().is_none() => {
                Ok(Verdict::Claimed(checkpoint))
            }
            Ok(_) | Err(CallError::Unconfirmed) => Err(self.not_run()),
            Err(error) => Err(OnceError::Checkpoint(error)),
        }
    }

    /// Records the run as done.
    ///
    /// # Errors
    /// Fails with `NotHeld` after a loss even if the server still has the hold, because the work may have returned
    /// only for being told to stop.
    pub async fn record(&self, ticket: &Ticket) -> Result<Checkpoint, CallError> {
        if ticket.loss().is_some() {
            return Err(CallError::NotHeld);
        }
        let time = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        ticket.advance(self.number, time.as_secs()).await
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
}
