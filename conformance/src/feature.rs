//! The optional features of the protocol.

use std::fmt;
use std::str::FromStr;

use crate::case::{Case, Failure, Outcome};
use crate::report::CaseReport;
use crate::wire::extended::{CHECKPOINTS, EXTENSION, JOBS, SHARING};

/// An optional feature. Its cases are not run if the implementation lacks it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[non_exhaustive]
pub enum Feature {
    /// The extended protocol of `EXTENSION.md`.
    Extension,
    /// The semaphores, read-write locks and watches of `SHARING.md`.
    Sharing,
    /// The checkpoints of `CHECKPOINTS.md`.
    Checkpoints,
    /// The results and due times of `JOBS.md`.
    Jobs,
}

impl Feature {
    const ALL: [Self; 4] = [Self::Extension, Self::Sharing, Self::Checkpoints, Self::Jobs];

    /// Returns the feature that a server case needs, which is its group, or its name among the sequences.
    pub(crate) fn of_case(id: &str) -> Option<Self> {
        let (group, name) = id.split_once('/')?;
        if group == "sequences" { name.parse().ok() } else { group.parse().ok() }
    }

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Extension => "extension",
            Self::Sharing => "sharing",
            Self::Checkpoints => "checkpoints",
            Self::Jobs => "jobs",
        }
    }

    /// Returns the feature's bit in the mask (`XN-4`).
    pub(crate) const fn bit(self) -> u16 {
        match self {
            Self::Extension => EXTENSION,
            Self::Sharing => SHARING,
            Self::Checkpoints => CHECKPOINTS,
            Self::Jobs => JOBS,
        }
    }

    /// Returns the failure that a report lists if this feature is required and missing.
    pub(crate) fn missing(self, reason: String) -> CaseReport {
        let (id, clauses): (_, &[_]) = match self {
            Self::Extension => ("require/extension", &["XN-4"]),
            Self::Sharing => ("require/sharing", &["SH-10"]),
            Self::Checkpoints => ("require/checkpoints", &["CP-7"]),
            Self::Jobs => ("require/jobs", &["JB-14"]),
        };
        let case =
            Case::<()>::new(id, clauses, "A feature that `--require` names is available.", |()| Ok(()));
        let failure = Failure { got: reason, right: vec![format!("support for `{self}`")] };
        CaseReport::new(case.info(), Outcome::Failed(failure))
    }
}

impl fmt::Display for Feature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Feature {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let feature = Self::ALL.into_iter().find(|feature| feature.name() == name);
        feature
            .ok_or_else(|| format!("unknown feature `{name}`; use {}", Self::ALL.map(Self::name).join(", ")))
    }
}
