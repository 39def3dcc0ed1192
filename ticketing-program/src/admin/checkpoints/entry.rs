//! The JSON form of a checkpoint.

use std::num::NonZeroU32;

use serde::{Deserialize, Serialize};
use ticketing_host::calendar::utc;
use ticketing_proto::checkpoint::{self, Checkpoint, MAX_NUMBER};
use ticketing_proto::id::Token;
use ticketing_proto::key::KeyRef;
use ticketing_proto::label::{Label, MAX_LABEL_LEN};
use ticketing_proto::lock::Checkpoints;

/// A checkpoint in a listing, an export or an import. Times are in seconds since the Unix epoch.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Entry {
    /// The key.
    pub key: String,
    /// The highest number that was recorded, or 0.
    pub number: u64,
    /// The token of the hold that recorded it, or 0. An import ignores it.
    #[serde(default)]
    pub token: u64,
    /// The label of that hold.
    #[serde(default)]
    pub label: String,
    /// When it was recorded by that holder's clock, or 0 if unknown.
    #[serde(default)]
    pub time: u64,
    /// When the job last succeeded, or 0 if that is unknown or it never has. `None` stands for `time`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_success: Option<u64>,
    /// When the next success is expected at the latest, or 0 if never (`JB-9`).
    #[serde(default, skip_serializing_if = "is_default")]
    pub due: u64,
    /// Whether the number was recorded before its work, which has reported no result (`JB-7`).
    #[serde(default, skip_serializing_if = "is_default")]
    pub started: bool,
    /// The latest failure since the last success (`JB-6`).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure: Option<Failure>,
    /// The job's state (`JB-11`). Only a listing has it, and only if the server stores results.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state: Option<String>,
    /// `overdue`, `interrupted` or `failed`, even while the state is `running`. Only a listing has it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
}

/// The latest of a job's consecutive failures.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Failure {
    /// The number of failures since the last success.
    pub count: NonZeroU32,
    /// The token of the hold that failed, or 0. An import ignores it.
    #[serde(default)]
    pub token: u64,
    /// When it failed by that holder's clock, or 0 if unknown.
    #[serde(default)]
    pub time: u64,
    /// The label of that hold.
    #[serde(default)]
    pub label: String,
    /// An exit code, a signal or an error's type.
    #[serde(default)]
    pub reason: String,
}

impl Entry {
    /// Describes the checkpoint of `key`, as an export does.
    #[must_use]
    pub fn new((key, checkpoint): (KeyRef<'_>, Checkpoint)) -> Self {
        let entry = Self {
            key: key.as_str().to_owned(),
            number: checkpoint.number,
            token: checkpoint.token.map_or(0, Token::value),
            label: checkpoint.label.as_str().to_owned(),
            time: checkpoint.time,
            last_success: Some(checkpoint.last_success()),
            due: checkpoint.due,
            started: checkpoint.is_started,
            failure: checkpoint.failure.as_deref().map(Failure::new),
            state: None,
            problem: None,
        };
        entry.into_export()
    }

    /// Removes what a listing adds to the stored fields.
    #[must_use]
    pub fn into_export(self) -> Self {
        let last_success = self.last_success.filter(|&success| success != self.time);
        Self { last_success, state: None, problem: None, ..self }
    }

    /// Returns the time of the last run in RFC 3339, `never` or `unknown`.
    #[must_use]
    pub fn last_run(&self) -> String {
        if self.number == 0 { "never".to_owned() } else { timestamp(self.time) }
    }

    pub(super) fn import_into(&self, checkpoints: &mut Checkpoints) -> Result<(), String> {
        let key = KeyRef::new(self.key.as_bytes()).map_err(|error| error.to_string())?;
        if self.number.max(self.time) > MAX_NUMBER {
            return Err(format!("the number and the time must be at most {MAX_NUMBER}"));
        }
        let label = Label::new(&self.label).map_err(|error| error.to_string())?;
        let last_success = checked_time("last_success", self.last_success.unwrap_or(self.time))?;
        let mut checkpoint = Checkpoint::default();
        checkpoint.due = checked_time("due", self.due)?;
        checkpoint.failure = self.failure.as_ref().map(Failure::validate).transpose()?.map(Box::new);
        if self.number > 0 {
            checkpoint.number = self.number;
            checkpoint.time = self.time;
            checkpoint.label = label;
            checkpoint.is_started = self.started;
            checkpoint.earlier_success = (last_success != self.time).then_some(last_success);
        } else if self.started || self.last_success > Some(0) {
            return Err("`started` and `last_success` need a number above 0".to_owned());
        }
        checkpoints.raise(key, &checkpoint);
        Ok(())
    }
}

impl Failure {
    fn new(failure: &checkpoint::Failure) -> Self {
        Self {
            count: failure.count,
            token: failure.token.map_or(0, Token::value),
            time: failure.time,
            label: failure.label.as_str().to_owned(),
            reason: failure.reason.as_str().to_owned(),
        }
    }

    /// Converts the failure without its token.
    fn validate(&self) -> Result<checkpoint::Failure, String> {
        let mut failure = checkpoint::Failure::default();
        failure.count = self.count;
        failure.time = checked_time("failure.time", self.time)?;
        failure.label = checked_text("failure.label", &self.label)?;
        failure.reason = checked_text("failure.reason", &self.reason)?;
        Ok(failure)
    }
}

/// Returns one of an entry's times in RFC 3339, or `unknown`.
#[must_use]
pub fn timestamp(seconds: u64) -> String {
    if seconds == 0 { "unknown".to_owned() } else { utc(seconds) }
}

fn checked_time(field: &str, time: u64) -> Result<u64, String> {
    if time <= MAX_NUMBER { Ok(time) } else { Err(format!("`{field}` must be at most {MAX_NUMBER}")) }
}

fn checked_text(field: &str, text: &str) -> Result<Label, String> {
    Label::new(text).map_err(|_| format!("`{field}` has {} bytes; use at most {MAX_LABEL_LEN}", text.len()))
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
