//! The arguments of `ticketing run`.

use std::env;
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use clap::builder::ArgPredicate::IsPresent;
use ticketing_program::Escaped;
use ticketing_proto::client::max_grace;
use ticketing_proto::limits::MAX_LEASE;

use super::job::OnceArgs;
use super::mistakes::{self, FORM};
use super::search::find;
use crate::exit::Failure;
use crate::lock::args::LockArgs;
use crate::lock::plan::{self, Plan, suggest};
use crate::options::flags::ClientArgs;
use crate::options::value_parsers::seconds;

/// Run a command while holding a lock.
///
/// Acquires the lock KEY, runs COMMAND, releases the lock, and exits with the command's code.
///
/// The lease is renewed for as long as the command runs. If the lock is about to expire or is lost, or
/// `ticketing run` is killed, the command and its descendants receive SIGTERM, and then SIGKILL.
/// --lease WITHOUT --renew IS A FIXED LEASE, at whose end the command is stopped in the same way. Processes of
/// another user cannot be stopped, so use `sudo ticketing run`, not `ticketing run … sudo`.
///
/// With --schedule, --once or --once-per, the command is a job, which runs one time across all hosts. A job
/// implies --renew and does not wait by default. If it fails, it runs again on the next host.
///
/// The command runs without a shell. PUT PIPES, REDIRECTIONS AND && INSIDE THE COMMAND, or the calling shell
/// runs the rest of the line on every host, outside the lock:
///
/// ticketing run … -- bash -o pipefail -c 'dump | gzip > f && upload'
///
/// The manual has the full rules, in docs/using.md, docs/once.md and docs/reference.md.
#[derive(Args, Debug)]
#[command(after_long_help = RUN_EXIT_CODES, override_usage = "ticketing run [OPTIONS] <KEY> <COMMAND>...")]
#[command(mut_arg("wait", |wait| wait.default_value_ifs(["schedule", "once", "once_per"].map(|job| (job, IsPresent, "0")))))]
pub(crate) struct RunArgs {
    /// Lock name: 1 to 128 bytes of UTF-8, without spaces or line breaks
    ///
    /// May be omitted if --key is given and `--` precedes the command.
    #[arg(value_name = "KEY")]
    key: String,

    /// Renew the lease even if --lease is given
    ///
    /// Also refuses to fall back to a fixed lease, as on a server that cannot renew.
    #[arg(short, long, conflicts_with = "base_protocol", help_heading = "Lock")]
    renew: bool,

    /// Limit the total time that the lock is held
    ///
    /// The command is stopped as if its lease expired at that time. Implies --renew.
    #[arg(long, value_name = "SECS", conflicts_with = "base_protocol", value_parser = seconds, help_heading = "Lock")]
    pub(crate) max_hold: Option<Duration>,

    #[command(flatten)]
    pub(crate) lock: LockArgs,

    /// Minimum remaining lease needed to start the command
    ///
    /// Defaults to 10, or half of --lease if that is less. It is never shorter than --grace.
    #[arg(long, value_name = "SECS", value_parser = seconds, help_heading = "Lock")]
    pub(crate) budget: Option<Duration>,

    /// Send SIGTERM this long before the lease expires
    ///
    /// Defaults to a tenth of the lease or of --max-hold, and at most 5. If given, it also replaces the 30 s
    /// that the command's background work may take to finish. With renewal, it is at most 125.
    #[arg(long, value_name = "SECS", value_parser = seconds, help_heading = "Lock")]
    pub(crate) grace: Option<Duration>,

    /// Stop the processes that the command leaves, and keep its exit code
    ///
    /// For a helper such as `kubectl port-forward &`, which otherwise causes exit code 85.
    #[arg(long, help_heading = "Lock")]
    pub(crate) stop_leftovers: bool,

    /// Hold the lock this long even if the command exits sooner
    ///
    /// `ticketing run` keeps running until then. For a scheduled job, prefer --schedule.
    #[arg(long, value_name = "SECS", default_value = "0", value_parser = seconds, help_heading = "Lock")]
    pub(crate) hold_at_least: Duration,

    #[command(flatten)]
    pub(super) once: OnceArgs,

    /// Exit code if the lock is held or the server is busy
    ///
    /// For a job, it applies only if the lock is held.
    #[arg(short = 'E', long, value_name = "CODE", default_value_t = crate::exit::NOT_ACQUIRED, help_heading = "Output")]
    pub(crate) conflict_exit_code: u8,

    /// Print progress, the token and the remaining lease to stderr
    #[arg(short, long, help_heading = "Output")]
    pub(crate) verbose: bool,

    /// Suppress messages about the lock
    ///
    /// Usage errors and failures to execute the command are still printed.
    #[arg(short, long, conflicts_with = "verbose", help_heading = "Output")]
    pub(crate) quiet: bool,

    /// Write the outcome as JSON to FILE (- for stdout)
    ///
    /// The report is one line. It distinguishes the command's exit code from those of `ticketing run`.
    /// docs/reference.md lists the fields.
    #[arg(long, value_name = "FILE", help_heading = "Output")]
    pub(crate) report: Option<PathBuf>,

    #[command(flatten)]
    pub(crate) client: ClientArgs,

    /// Command to run, with its arguments
    ///
    /// Without `--` before it, a key that looks like part of the command is an error.
    #[arg(trailing_var_arg = true, required_unless_present = "keys", value_name = "COMMAND")]
    command: Vec<OsString>,
}

const RUN_EXIT_CODES: &str = "\
Environment of the command:
  TICKETING_KEY          the first key
  TICKETING_KEYS         all keys, separated by spaces
  TICKETING_FENCE        the fencing token, for the protected resource to check
  TICKETING_SLOT         a number below --limit that no other holder has
  TICKETING_VALID_UNTIL  the first lease's expiry in Unix seconds, for planning
  TICKETING_NUMBER       for a job, the number of this run
TICKETING_SECRET and TICKETING_SECRET_FILE are removed. If the command is a
client too, start it with `env TICKETING_SECRET_FILE=FILE`.

Exit codes:
  The command's exit code, or 128+n if signal n ended the command or the wait.
  0    also if a job's number is already done
  64   invalid arguments or environment, a standalone server in a list of
       several, or the wait used up the lease on the base protocol
  69   no server was reachable or granting locks before the deadline
  70   internal error
  74   the server cannot write its state, or has reached --max-checkpoints
  75   the lock is held or the server is busy (-E changes this code)
  76   indeterminate: the command did not run, but the lock may be held
  77   the secret or certificate was rejected, or the secret does not cover a key
  78   the server does not support an option, or needs --state-dir for a job
  79   the command or its background work was stopped: the lease expired,
       --max-hold was reached or the lock was lost
  80   the command succeeded, but the lock was lost meanwhile
  82   a job's command exited with 0, but its number may not be recorded, or it
       had been asked to stop
  83   an at-most-once job did not run, but its number may be recorded
  84   a job's recorded number is in the future: check clocks and zones
  85   the command succeeded, but its background work took too long, or was
       interrupted by a request to exit
  126  the command cannot be executed
  127  the command was not found";

impl RunArgs {
    /// Validates the durations. Returns the plan, and the one to use if the server cannot renew.
    pub(super) fn plans(&self) -> Result<(Plan, Option<Plan>), Failure> {
        let Self { budget, grace, max_hold, hold_at_least, .. } = *self;
        let wait = self.lock.wait();
        let lease = self.lock.lease;
        let fixed = Plan::of(wait, lease, budget, grace)
            .map_err(|why| suggest("--renew", &self.lock, why))
            .and_then(|plan| plan.held_at_least(hold_at_least));
        let renewed = match lease {
            Some(_) => Plan::renewed(wait, lease, budget, grace, max_hold),
            None => Plan::renewed_to_fit(wait, budget, grace, max_hold),
        };
        let renewed = renewed.and_then(|plan| plan.held_at_least(hold_at_least));
        let must_renew = self.renew || max_hold.is_some() || self.once.flag().is_some();
        let plans = if !must_renew && (lease.is_some() || self.lock.base_protocol) {
            fixed.map(|plan| (plan, None))
        } else if let Some(grace) = grace.filter(|&grace| grace > max_grace(MAX_LEASE)) {
            Err(format!(
                "--grace is {}; with renewal it can be at most half of the longest lease, or {}; lower it, and make the \
                 command wait for background work that takes longer",
                plan::seconds(grace),
                plan::seconds(max_grace(MAX_LEASE))
            ))
        } else if must_renew {
            renewed.map(|plan| (plan, None))
        } else {
            renewed.map(|plan| (plan, fixed.ok()))
        };
        plans.map_err(Failure::usage)
    }

    /// Returns the positional key, if there is one, and the command.
    ///
    /// In `run -- WORD…`, clap takes the first word as KEY. Scripts rely on that for keys that start with a
    /// dash, so the form is rejected only if the key is a program.
    pub(super) fn key_and_command(&self) -> Result<(Option<&str>, Vec<OsString>), Failure> {
        let mut before_command = env::args_os().rev().skip(self.command.len());
        let follows_separator =
            [&self.key, "--"].iter().all(|word| before_command.next().is_some_and(|given| given == **word));
        if follows_separator && !self.lock.keys.is_empty() {
            return Ok((None, [&[self.key.clone().into()], &self.command[..]].concat()));
        }
        if self.command.is_empty() {
            return Err(Failure::usage(format_args!("missing COMMAND; {FORM}")));
        }
        if follows_separator && find(self.key.as_ref()).is_some() {
            return Err(Failure::usage(format_args!(
                "missing KEY before `-- {}`; {FORM}",
                Escaped(&self.key)
            )));
        }
        if !follows_separator
            && env::args_os().rev().nth(self.command.len()).is_some_and(|word| word != "--")
            && let Some(mistake) = mistakes::in_key(&self.key, &self.command, !self.lock.keys.is_empty())
        {
            return Err(Failure::usage(mistake));
        }
        Ok((Some(&self.key), self.command.clone()))
    }
}
