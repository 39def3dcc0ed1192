//! Test results and their text, JSON and JUnit formats.

mod json;
mod junit;
mod text;

use std::fmt;
use std::time::Duration;

use crate::case::{CaseInfo, Level, Outcome};
use crate::transcript::Line;

pub use json::json;
pub use junit::junit;
pub use text::text;

const NO_PASS: &str = "no case passed; select at least one case that can run";

/// The results of a run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Report {
    /// The display name of the implementation under test, such as an address or a command.
    pub subject: String,
    /// The reason the implementation could not be tested. If set, there are no cases.
    pub setup_error: Option<String>,
    /// The result of each selected case.
    pub cases: Vec<CaseReport>,
    /// Known-gap entries that match a passing case and no failing one.
    pub stale_gaps: Vec<String>,
    /// The `--seed` value that reproduces the run.
    pub seed: u64,
}

/// The result of one case.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CaseReport {
    /// The metadata of the case.
    pub info: CaseInfo,
    /// The final outcome.
    pub outcome: Outcome,
    /// One line for each [retry](Self::retries), then the traffic and events of the last attempt.
    pub transcript: Vec<Line>,
    /// The duration of the last attempt.
    pub duration: Duration,
}

impl CaseReport {
    /// Creates a report with an empty transcript and zero duration.
    #[must_use]
    pub const fn new(info: CaseInfo, outcome: Outcome) -> Self {
        Self { info, outcome, transcript: Vec::new(), duration: Duration::ZERO }
    }

    /// Returns whether the case failed or was inconclusive. A known gap does not count as a failure.
    #[must_use]
    pub const fn is_failed(&self) -> bool {
        matches!(self.outcome, Outcome::Failed(_) | Outcome::Inconclusive(_))
    }

    /// Returns the cause of each retry, oldest first. Only an attempt that was late is retried.
    pub fn retries(&self) -> impl Iterator<Item = &str> {
        self.transcript.iter().filter(|line| line.is_retry()).map(|line| line.meaning.as_str())
    }

    pub(crate) fn fails_run(&self) -> bool {
        self.is_failed() && (self.info.level == Level::Must || self.info.is_strict)
    }
}

impl Report {
    /// Returns whether the run succeeded: setup worked, at least one case passed, no MUST case failed or was
    /// inconclusive, and no known gap is stale. A strict run treats SHOULD cases like MUST cases.
    #[must_use]
    pub fn is_success(&self) -> bool {
        self.setup_error.is_none()
            && self.stale_gaps.is_empty()
            && !self.lacks_a_pass()
            && !self.cases.iter().any(CaseReport::fails_run)
    }

    /// Returns whether the run fails because no case passed, although none failed it either.
    fn lacks_a_pass(&self) -> bool {
        self.setup_error.is_none()
            && !self.cases.iter().any(|case| case.outcome == Outcome::Passed || case.fails_run())
    }

    /// Returns the process exit code: 0 for success, 1 for failures or stale gaps, 3 for a setup error.
    #[must_use]
    pub fn exit_code(&self) -> u8 {
        match self.setup_error {
            Some(_) => 3,
            None => u8::from(!self.is_success()),
        }
    }

    /// Returns the failed and inconclusive cases of both levels.
    pub fn failed(&self) -> impl Iterator<Item = &CaseReport> {
        self.cases.iter().filter(|case| case.is_failed())
    }

    /// Returns the ids of the [`failed`](Self::failed) cases.
    #[must_use]
    pub fn failed_ids(&self) -> Vec<&'static str> {
        self.failed().map(|case| case.info.id).collect()
    }
}

/// Formats the report with [`text()`].
impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&text(self))
    }
}

#[cfg(test)]
mod tests;
