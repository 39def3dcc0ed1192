//! The `--report` file: one line of JSON that describes the outcome of a run.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::ExitStatus;
use std::time::Duration;

use serde::Serialize;
use ticketing_program::Escaped;
use ticketing_tokio::{Blocker, Checkpoint, Token};

use crate::exit::Failure;
use crate::json::{json, rounded};
use crate::streams::create_output;

/// The fields of the report. `None` means unknown or not applicable.
#[derive(Default)]
pub(crate) struct ReportFields {
    pub(crate) acquired: Option<bool>,
    pub(crate) waited: Option<Duration>,
    /// Whether to query the server for `waited_for`.
    pub(crate) wants_blocker: bool,
    /// What kept the acquire waiting for the longest time.
    pub(crate) waited_for: Option<Blocker>,
    pub(crate) token: Option<u64>,
    /// `--limit` or `--shared` was given.
    pub(crate) has_limit: bool,
    pub(crate) slot: Option<u16>,
    /// The remaining lease at the time of the grant.
    pub(crate) lease_left: Option<Duration>,
    /// `--hold-at-least` was given.
    pub(crate) has_min_hold: bool,
    /// The lock was lost while the command ran.
    pub(crate) lost: Option<bool>,
    /// The command was stopped because the lease expired.
    pub(crate) lease_over: Option<bool>,
    /// The lock was held for `--hold-at-least`.
    pub(crate) min_hold_kept: Option<bool>,
    /// The command's exit status.
    pub(crate) status: Option<ExitStatus>,
    /// The number of a job. Without one, `result` and `checkpoint` are omitted.
    pub(crate) number: Option<u64>,
    pub(crate) result: Option<JobResult>,
    pub(crate) checkpoint: Option<Checkpoint>,
}

/// What became of a job (`ON-4`).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum JobResult {
    Ran,
    AlreadyDone,
    Forced,
    RunningElsewhere,
    Failed,
    Unrecorded,
    NotRun,
}

/// The report file, which stays empty until the run ends.
pub(crate) struct Report(File);

impl Report {
    /// Creates or truncates the file. `-` means stdout.
    pub(crate) fn create(path: &Path) -> Result<Self, Failure> {
        let file = match path.to_str() {
            Some("-") => io::stdout().as_fd().try_clone_to_owned().map(File::from),
            _ => create_output(path),
        };
        file.map(Self).map_err(|error| {
            let shown = path.to_string_lossy();
            Failure::usage(format_args!("cannot write the report to {}: {error}", Escaped(&shown)))
        })
    }

    /// Writes the report with a single call, so that a reader never sees a partial report.
    pub(crate) fn write(mut self, key: &str, fields: &ReportFields, code: u8) -> io::Result<()> {
        let line = line(key, fields, code);
        match self.0.write(line.as_bytes())? {
            len if len == line.len() => Ok(()),
            _ => Err(io::ErrorKind::WriteZero.into()),
        }
    }
}

/// The JSON form of the report. A field with two `Option`s is omitted if the outer one is `None`.
#[derive(Serialize)]
#[expect(clippy::option_option, reason = "an omitted field differs from null")]
struct Line<'a> {
    key: &'a str,
    acquired: Option<bool>,
    waited: Option<f64>,
    waited_for: Option<WaitedFor<'a>>,
    token: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    slot: Option<Option<u16>>,
    lease_left: Option<f64>,
    lost: Option<bool>,
    lease_over: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    min_hold_kept: Option<Option<bool>>,
    #[serde(flatten)]
    job: Option<Job<'a>>,
    command_code: Option<i32>,
    command_signal: Option<i32>,
    code: u8,
}

#[derive(Serialize)]
struct WaitedFor<'a> {
    key: &'a str,
    label: Option<&'a str>,
    token: Option<u64>,
}

#[derive(Serialize)]
struct Job<'a> {
    number: u64,
    result: Option<JobResult>,
    checkpoint: Option<Recorded<'a>>,
}

#[derive(Serialize)]
struct Recorded<'a> {
    number: u64,
    token: u64,
    label: &'a str,
    time: u64,
}

fn line(key: &str, fields: &ReportFields, code: u8) -> String {
    let seconds = |span: Duration| rounded(span.as_secs_f64());
    let waited_for = fields.waited_for.as_ref().map(|Blocker { key, holder, .. }| WaitedFor {
        key: key.as_str(),
        label: holder.as_ref().map(|holder| holder.label.as_str()),
        token: holder.as_ref().map(|holder| holder.token.value()),
    });
    let checkpoint = fields.checkpoint.as_ref().map(|checkpoint| Recorded {
        number: checkpoint.number,
        token: checkpoint.token.map_or(0, Token::value),
        label: checkpoint.label.as_str(),
        time: checkpoint.time,
    });
    let line = Line {
        key,
        acquired: fields.acquired,
        waited: fields.waited.map(seconds),
        waited_for,
        token: fields.token,
        slot: fields.has_limit.then_some(fields.slot),
        lease_left: fields.lease_left.map(seconds),
        lost: fields.lost,
        lease_over: fields.lease_over,
        min_hold_kept: fields.has_min_hold.then_some(fields.min_hold_kept),
        job: fields.number.map(|number| Job { number, result: fields.result, checkpoint }),
        command_code: fields.status.and_then(|status| status.code()),
        command_signal: fields.status.and_then(|status| status.signal()),
        code,
    };
    json(&line) + "\n"
}
