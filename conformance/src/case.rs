//! Test cases and their outcomes.

use std::fmt;

use crate::show::Show;

/// The RFC 2119 requirement level of a case.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Level {
    /// Required for safety or interoperability. A failure fails the run.
    Must,
    /// Recommended. A failure is reported, and fails only a strict run.
    Should,
}

/// How a case is scheduled. Durations assume a conforming implementation.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Pace {
    /// Takes less than 5 s.
    Quick,
    /// Takes 5 s or more, because it waits for a protocol timeout.
    Slow,
    /// Takes a minute or more, and runs only on request.
    Long,
    /// Runs in isolation, because it depends on exact resource counts.
    Alone,
    /// Runs after all other cases, because it stops the implementation under test.
    Last,
}

/// The metadata of a case.
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize)]
#[non_exhaustive]
pub struct CaseInfo {
    /// The stable, unique id, in the form `group/name`.
    pub id: &'static str,
    /// The requirement level.
    pub level: Level,
    /// The scheduling class.
    pub pace: Pace,
    /// The clauses of SPEC.md or its companion documents that the case covers.
    pub clauses: &'static [&'static str],
    /// A short statement of the required behavior.
    pub requirement: &'static str,
    /// Whether the case belongs to a strict run, which also fails on level SHOULD.
    #[serde(skip)]
    pub(crate) is_strict: bool,
}

/// A case that runs in a context `C`.
pub struct Case<C> {
    info: CaseInfo,
    run: fn(&mut C) -> Verdict,
}

impl<C> Case<C> {
    /// Creates a quick case of level MUST.
    #[must_use]
    pub const fn new(
        id: &'static str,
        clauses: &'static [&'static str],
        requirement: &'static str,
        run: fn(&mut C) -> Verdict,
    ) -> Self {
        let info =
            CaseInfo { id, level: Level::Must, pace: Pace::Quick, clauses, requirement, is_strict: false };
        Self { info, run }
    }

    /// Sets the level to SHOULD.
    #[must_use]
    pub const fn should(mut self) -> Self {
        self.info.level = Level::Should;
        self
    }

    /// Marks the case as taking 5 s or more.
    #[must_use]
    pub const fn slow(mut self) -> Self {
        self.info.pace = Pace::Slow;
        self
    }

    /// Marks the case as taking a minute or more, so that it runs only on request.
    #[must_use]
    pub const fn long(mut self) -> Self {
        self.info.pace = Pace::Long;
        self
    }

    /// Makes the case run in isolation.
    #[must_use]
    pub const fn alone(mut self) -> Self {
        self.info.pace = Pace::Alone;
        self
    }

    /// Makes the case run after all others.
    #[must_use]
    pub const fn last(mut self) -> Self {
        self.info.pace = Pace::Last;
        self
    }

    /// Returns the metadata of the case.
    #[must_use]
    pub const fn info(&self) -> CaseInfo {
        self.info
    }

    /// Runs the case.
    ///
    /// # Errors
    /// Returns a [`Stop`] if the requirement was violated or could not be checked.
    pub fn run(&self, context: &mut C) -> Verdict {
        (self.run)(context)
    }
}

impl<C> Clone for Case<C> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<C> Copy for Case<C> {}

impl<C> fmt::Debug for Case<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Case").field(&self.info).finish()
    }
}

/// The result of one attempt at a case: `Ok` if the requirement is met.
pub type Verdict = Result<(), Stop>;

/// The reason an attempt did not pass.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Stop {
    /// The requirement was violated. The case is never retried.
    Failed(Failure),
    /// The expected event was later than the tolerance allows. The case is retried, and fails only if this
    /// recurs while the test machine is not overloaded. Never use it for a violation of safety.
    Late(Failure),
    /// The suite ran too slowly to check the requirement.
    Disturbed(Failure),
    /// A prerequisite is missing, such as limits, half-close support or TLS.
    NotRun(String),
}

impl Stop {
    /// Creates a [`Stop::Failed`] from the observed (`got`) and expected (`right`) behavior.
    pub fn failed(got: impl Into<String>, right: impl Into<String>) -> Self {
        Self::Failed(Failure { got: got.into(), right: vec![right.into()] })
    }

    /// Creates a [`Stop::Late`] from the observed (`got`) and expected (`right`) timing.
    pub fn late(got: impl Into<String>, right: impl Into<String>) -> Self {
        Self::Late(Failure { got: got.into(), right: vec![right.into()] })
    }

    /// Creates a [`Stop::Disturbed`] from the observed (`got`) and required (`right`) conditions.
    pub fn disturbed(got: impl Into<String>, right: impl Into<String>) -> Self {
        Self::Disturbed(Failure { got: got.into(), right: vec![right.into()] })
    }

    /// Turns a failure into [`Stop::Late`], for checks that a scheduling delay can also break.
    pub(crate) fn perhaps_late(self) -> Self {
        match self {
            Self::Failed(failure) => Self::Late(failure),
            stop => stop,
        }
    }

    /// Creates a [`Stop::NotRun`] that names the missing prerequisite.
    pub fn not_run(reason: impl Into<String>) -> Self {
        Self::NotRun(reason.into())
    }
}

/// Checks that the observed value of `what` is the expected one.
pub(crate) fn expect_eq<T: PartialEq + Show>(what: &str, got: &T, right: &T) -> Verdict {
    match got == right {
        true => Ok(()),
        false => Err(Stop::failed(format!("{what}: {}", got.show()), right.show())),
    }
}

/// A mismatch between observed and expected behavior.
#[derive(Clone, PartialEq, Eq, Debug, serde::Serialize)]
pub struct Failure {
    /// The observed behavior.
    pub got: String,
    /// The expected behavior. Any one of these alternatives is acceptable.
    pub right: Vec<String>,
}

/// The final result of a case.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Outcome {
    /// The requirement is met.
    Passed,
    /// The requirement was violated.
    Failed(Failure),
    /// The test machine was too overloaded for a reliable result. Rerun the case under less load.
    Inconclusive(Failure),
    /// A prerequisite is missing.
    NotRun(String),
    /// The case failed, and the known-gaps file lists it as an expected failure.
    KnownGap {
        /// The reason given in the file.
        reason: String,
        /// The observed failure.
        failure: Failure,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mismatch_shows_text_bytes_and_missing_values() {
        let got = (Some(*b"op"), vec![b"k".to_vec()], Some(7_u8));
        let right = (Some([0, 255]), Vec::new(), None);
        let expected = Stop::failed(r#"the fields: ("op", ["k"], 7)"#, "(00 ff, [], none)");
        assert_eq!(expect_eq("the fields", &got, &right), Err(expected));
    }
}
