//! Checkpoints: one durable number per key, with which a job runs once, and that job's results. See
//! `conformance/CHECKPOINTS.md` and `conformance/JOBS.md`.

mod job_fields;

use alloc::boxed::Box;
use core::num::NonZeroU32;

use crate::id::Token;
use crate::label::Label;

/// The highest number and the highest time of a checkpoint: 2^53 − 1, which is exact in JSON (`CP-1`).
pub const MAX_NUMBER: u64 = (1 << 53) - 1;

/// The reason of the failure that an interrupted run becomes when the next run starts (`JB-15`).
const INTERRUPTED: &str = "interrupted";

/// A key's number, and the hold that last raised it (`CP-1`). The default has never been raised.
///
/// The fields from `due` on are the *job fields*. Only a [`Report`] sets them, and only its reply has them.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Checkpoint {
    /// The highest number that was recorded.
    pub number: u64,
    /// The token of the hold that recorded it, or `None` if it was imported or never raised.
    pub token: Option<Token>,
    /// When it was recorded by that holder's clock, in seconds since the Unix epoch, or 0 if unknown.
    pub time: u64,
    /// The label of that hold.
    pub label: Label,
    /// When the next success is expected at the latest, in seconds since the Unix epoch, or 0 if never (`JB-9`).
    pub due: u64,
    /// Whether the number was recorded before its work, which has reported no result (`JB-7`).
    pub is_started: bool,
    /// The [last success](Self::last_success), if it was not at `time`.
    #[doc(hidden)]
    pub earlier_success: Option<u64>,
    /// The latest failure since the last success (`JB-6`).
    pub failure: Option<Box<Failure>>,
}

/// The latest of a job's consecutive failures (`JB-6`).
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Failure {
    /// The number of failures since the last success.
    pub count: NonZeroU32,
    /// The token of the hold that failed, or `None` if the failure was imported.
    pub token: Option<Token>,
    /// When it failed by that holder's clock, in seconds since the Unix epoch, or 0 if unknown.
    pub time: u64,
    /// The label of that hold.
    pub label: Label,
    /// An exit code, a signal or an error's type.
    pub reason: Label,
}

impl Default for Failure {
    fn default() -> Self {
        Self { count: NonZeroU32::MIN, token: None, time: 0, label: Label::EMPTY, reason: Label::EMPTY }
    }
}

/// What a holder reports about one run of its job (`JB-15`). The default only reads the checkpoint.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Report {
    /// What happened.
    pub result: RunResult,
    /// The number of the run. 0 reads, and stores `due` if there is no due time.
    pub number: u64,
    /// The holder's clock, in seconds since the Unix epoch, or 0 if unknown.
    pub time: u64,
    /// The due time to store, or 0 for none.
    pub due: u64,
}

/// The event that a [`Report`] describes.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum RunResult {
    /// The work succeeded.
    #[default]
    Success,
    /// The work is about to start, and must not be repeated (`ON-3`).
    Start,
    /// The work failed for this reason, which must not contain an error's text (`JB-6`).
    Failure(Label),
}

impl Report {
    /// Creates a report.
    #[must_use]
    pub const fn new(result: RunResult, number: u64, time: u64, due: u64) -> Self {
        Self { result, number, time, due }
    }

    pub(crate) fn is_in_range(&self) -> bool {
        self.number.max(self.time).max(self.due) <= MAX_NUMBER
    }
}

impl Checkpoint {
    /// Returns when the job last succeeded, in seconds since the Unix epoch, or 0 if that is unknown or it never has.
    #[must_use]
    pub fn last_success(&self) -> u64 {
        self.earlier_success.unwrap_or(self.time)
    }

    /// Returns whether a job field is set. Storing one needs [`Format::Jobs`](crate::lock::Format::Jobs).
    #[must_use]
    pub fn has_job_fields(&self) -> bool {
        self.due > 0 || self.is_started || self.last_success() != self.time || self.failure.is_some()
    }

    pub(crate) fn is_in_range(&self) -> bool {
        let failed_at = self.failure.as_ref().map_or(0, |failure| failure.time);
        [self.number, self.time, self.due, self.last_success(), failed_at].iter().all(|&it| it <= MAX_NUMBER)
    }

    /// Applies the report of the hold with this token and label, and returns whether anything changed (`JB-15`).
    pub(crate) fn apply(&mut self, report: &Report, token: Token, label: Label) -> bool {
        let Report { ref result, number, time, due } = *report;
        let is_raised = number > self.number;
        let is_own_start = self.is_started && self.token == Some(token) && number == self.number;
        let is_open = is_raised || is_own_start;
        let has_failed = self.failure.as_ref().is_some_and(|failure| failure.token == Some(token));
        match result {
            RunResult::Success if is_open => {
                *self = Self { number, token: Some(token), time, label, due, ..Self::default() };
            }
            RunResult::Start if is_raised => {
                if self.is_started && self.token != Some(token) {
                    // Otherwise a job that is interrupted every time would look healthy while it runs.
                    self.add_failure(
                        self.token,
                        self.time,
                        self.label.clone(),
                        Label::truncated(INTERRUPTED),
                    );
                }
                let earlier_success = Some(self.last_success()).filter(|&success| success != time);
                let failure = self.failure.take();
                let token = Some(token);
                *self = Self { number, token, time, label, due, is_started: true, earlier_success, failure };
            }
            RunResult::Failure(reason) if is_open && !has_failed => {
                self.add_failure(Some(token), time, label, reason.clone());
                self.is_started &= !is_own_start;
                if self.due == 0 {
                    self.due = due;
                }
            }
            // A job whose first run dies without a result must still become overdue.
            _ if number == 0 && self.due == 0 && due > 0 => self.due = due,
            _ => return false,
        }
        true
    }

    fn add_failure(&mut self, token: Option<Token>, time: u64, label: Label, reason: Label) {
        let count = self.failure.as_ref().map_or(NonZeroU32::MIN, |it| it.count.saturating_add(1));
        self.failure = Some(Box::new(Failure { count, token, time, label, reason }));
    }
}
