//! The `--report` file: one line of JSON that describes the outcome of a run.

use std::fmt;
use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::ExitStatus;
use std::time::Duration;

use serde::Serialize;
use serde_json::json;
use ticketing_program::{Escaped, Json};
use ticketing_tokio::{Blocker, Checkpoint, Token};

use crate::exit::Failure;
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
        let file = create_output(if path.as_os_str() == "-" { Path::new("/dev/stdout") } else { path });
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

fn line(key: &str, fields: &ReportFields, code: u8) -> String {
    let seconds = |span: Option<Duration>| span.map(|span| format!("{:.3}", span.as_secs_f64()));
    let min_hold =
        fields.has_min_hold.then(|| format!("\"min_hold_kept\":{},", OrNull(fields.min_hold_kept)));
    let slot = fields.has_limit.then(|| format!("\"slot\":{},", OrNull(fields.slot)));
    let job = fields.number.map(|number| {
        let checkpoint = OrNull(fields.checkpoint.as_ref().map(checkpoint));
        format!("\"number\":{number},\"result\":{},\"checkpoint\":{checkpoint},", json!(fields.result))
    });
    format!(
        "{{\"key\":{},\"acquired\":{},\"waited\":{},\"waited_for\":{},\"token\":{},{}\"lease_left\":{},\"lost\":{},\
         \"lease_over\":{},{}{}\"command_code\":{},\"command_signal\":{},\"code\":{code}}}\n",
        Json(key),
        OrNull(fields.acquired),
        OrNull(seconds(fields.waited)),
        OrNull(fields.waited_for.as_ref().map(blocker)),
        OrNull(fields.token),
        slot.unwrap_or_default(),
        OrNull(seconds(fields.lease_left)),
        OrNull(fields.lost),
        OrNull(fields.lease_over),
        min_hold.unwrap_or_default(),
        job.unwrap_or_default(),
        OrNull(fields.status.and_then(|status| status.code())),
        OrNull(fields.status.and_then(|status| status.signal())),
    )
}

fn blocker(Blocker { key, holder, .. }: &Blocker) -> String {
    let label = OrNull(holder.as_ref().map(|holder| Json(holder.label.as_str())));
    let token = OrNull(holder.as_ref().map(|holder| holder.token.value()));
    format!("{{\"key\":{},\"label\":{label},\"token\":{token}}}", Json(key.as_str()))
}

fn checkpoint(Checkpoint { number, token, time, label, .. }: &Checkpoint) -> String {
    let token = token.map_or(0, Token::value);
    let label = Json(label.as_str());
    format!("{{\"number\":{number},\"token\":{token},\"label\":{label},\"time\":{time}}}")
}

/// Formats a JSON value, or `null` for `None`.
struct OrNull<T>(Option<T>);

impl<T: fmt::Display> fmt::Display for OrNull<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Some(value) => value.fmt(f),
            None => f.write_str("null"),
        }
    }
}
