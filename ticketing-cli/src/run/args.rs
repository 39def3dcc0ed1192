//! The arguments of `ticketing run`.

use std::env;
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use clap::builder::ArgPredicate::IsPresent;
use ticketing_program::Escaped;

use super::job::OnceArgs;
use super::mistakes::{self, FORM};
use super::search::find;
use crate::exit::Failure;
use crate::lock::args::LockArgs;
use crate::lock::plan::{Plan, suggest};
use crate::options::flags::ClientArgs;
use crate::options::value_parsers::seconds;

/// Run a command while holding a lock.
///
/// Acquires the lock KEY, runs COMMAND, releases the lock, and exits with the command's code.
///
/// The lease is renewed after each third of its length, for as long as the command runs, and the token stays
/// the same. If no renewal is confirmed in time, the command and all its descendants receive SIGTERM shortly
/// before the lease expires (--grace) and SIGKILL at expiry. If the server reports that the lock is lost,
/// SIGTERM is sent immediately. Suspending `ticketing run` (Ctrl-Z) also suspends renewal.
///
/// --lease WITHOUT --renew IS A FIXED LEASE, at whose end the command is stopped in the same way. With
/// --base-protocol, or a server that cannot renew, the lease is also fixed, and defaults to 250 s.
///
/// With --schedule, --once or --once-per, the command is a job, which runs one time across all hosts: it is
/// skipped if the server has recorded that it already succeeded. A job implies --renew, and does not wait
/// unless --wait is given. `ticketing checkpoints list` shows the jobs that have failed or are overdue.
/// A job that fails quickly runs again on the next host, unless it has --at-most-once.
///
/// PUT PIPES, REDIRECTIONS AND && INSIDE THE COMMAND. Otherwise the calling shell runs the rest of the line on
/// every host, outside the lock, and a skipped job can overwrite a backup with an empty one. For example:
///
/// ticketing run … -- bash -o pipefail -c 'dump | gzip > f && upload'
///
/// The command runs without a shell, in its own process group. Signals are forwarded to that group, except
/// KILL, STOP, CHLD, PIPE and faults such as SEGV. On a terminal, the command runs in the foreground. If
/// stdin or stdout is a pipe, it moves to the foreground only when it accesses the terminal. Processes of
/// another user cannot be stopped, so use `sudo ticketing run`, not `ticketing run … sudo`.
///
/// A guard process enforces the lease even if `ticketing run` is killed or suspended. If `ticketing run` is
/// killed, the guard sends SIGTERM immediately, sends SIGKILL after the grace period, and releases the lock.
/// If both processes are killed, only the command's process group is killed, and the lock expires with its
/// lease.
///
/// When the command succeeds, the lock is kept until the rest of its process group has exited, for up to 30 s
/// or --grace. Processes that are still running then are terminated, and the exit code is 85. Descendants that
/// leave the group, such as daemons, keep running.
///
/// When the command fails or was asked to exit, all its remaining descendants get 2 s to finish, and are then
/// terminated before the lock is released. A process that has been asked to exit gets no further SIGTERM.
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
    /// Without --lease, renewal is the default. This option then only refuses to fall back to a fixed lease.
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
    /// Includes the grace period and is never shorter than it. Defaults to 10, or half of --lease if that is
    /// less. Without --lease, a budget that does not fit 30 s selects the shortest lease that it fits.
    #[arg(long, value_name = "SECS", value_parser = seconds, help_heading = "Lock")]
    pub(crate) budget: Option<Duration>,

    /// Send SIGTERM this long before the lease expires
    ///
    /// Defaults to 5, or a tenth of --lease or --max-hold if that is less. With renewal, it can be at most
    /// half the lease. Without --lease, the lease grows to fit, and above 125 it is a fixed one of 250 s.
    ///
    /// If the command succeeds, or exits because a signal asked it to, this is also how long the processes that
    /// it leaves may take to finish while the lock is valid. That time defaults to 30.
    #[arg(long, value_name = "SECS", value_parser = seconds, help_heading = "Lock")]
    pub(crate) grace: Option<Duration>,

    /// Stop the processes that the command leaves, and keep its exit code
    ///
    /// For a script that leaves a helper running, such as `kubectl port-forward &`. The processes get 2 s to
    /// finish, and are then terminated without a warning. A job still counts as done.
    #[arg(long, help_heading = "Lock")]
    pub(crate) stop_leftovers: bool,

    /// Hold the lock this long even if the command exits sooner
    ///
    /// Prevents a short scheduled job from running again on a host whose clock is behind, though --schedule
    /// does that better. `ticketing run` keeps running until the time has passed. If it receives a signal or is
    /// killed, the lock is released early. With renewal, the lease is extended to cover the remaining time, up to
    /// 250 s ahead, so that an outage does not end the hold. If the lock is lost anyway, a successful command
    /// results in exit code 80.
    #[arg(long, value_name = "SECS", default_value = "0", value_parser = seconds, help_heading = "Lock")]
    pub(crate) hold_at_least: Duration,

    #[command(flatten)]
    pub(super) once: OnceArgs,

    /// Exit code if the lock is held or the server is busy
    ///
    /// For a job, it applies only if the lock is held, because otherwise the job may have run nowhere.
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
    /// The report is one line with the fields `key`, `acquired`, `waited`, `waited_for` (the `key`, `label` and
    /// `token` of the holder that blocked it the longest), `token`, `slot` (only with
    /// --limit or --shared), `lease_left` (at the grant), `lost` (while the command ran), `lease_over`,
    /// `min_hold_kept` (only with --hold-at-least), `command_code` (126 or 127 if the command could not be
    /// executed), `command_signal` and `code` (the exit code). Times are in seconds. Unknown or inapplicable
    /// values are null. The file is truncated before the lock is requested, unless it is an inherited descriptor
    /// such as /dev/stderr, and filled with a single write on exit.
    ///
    /// A job adds `number`, `result` and `checkpoint`. The result is "ran", "already_done", "forced",
    /// "running_elsewhere", "failed", "unrecorded" (exit code 82), "not_run" (83), or null after another error. The
    /// checkpoint has the `number`, `token`, `label` and `time` (Unix seconds) of the recorded run.
    #[arg(long, value_name = "FILE", help_heading = "Output")]
    pub(crate) report: Option<PathBuf>,

    #[command(flatten)]
    pub(crate) client: ClientArgs,

    /// Command to run, with its arguments
    ///
    /// Everything after the command name is passed to the command. The `--` separator is optional, but
    /// without it a key that looks like part of the command, such as `nice` or `DRY_RUN=1`, is an error.
    #[arg(trailing_var_arg = true, required_unless_present = "keys", value_name = "COMMAND")]
    command: Vec<OsString>,
}

const RUN_EXIT_CODES: &str = "\
Environment of the command:
  TICKETING_KEY          the first key
  TICKETING_KEYS         all keys, separated by spaces
  TICKETING_FENCE        the fencing token, which increases with every grant.
                         Pass it to the protected resource. To be safe from
                         delayed writes, the resource must reject any token
                         lower than the highest it has seen
  TICKETING_SLOT         a number below --limit that no other holder of the
                         key has, and 0 for an exclusive lock. With --limit,
                         the resource must compare tokens per slot. Without
                         --limit, an inherited value is kept
  TICKETING_VALID_UNTIL  lease expiry in Unix seconds, rounded down. Use it
                         only for planning: it is computed once from the wall
                         clock and is invalid after a clock change or suspend.
                         It does not reflect renewals
  TICKETING_NUMBER       for a job, the number of this run
TICKETING_SECRET and TICKETING_SECRET_FILE are removed. Give a nested
`ticketing run` its secret with --secret-file or `env TICKETING_SECRET_FILE=FILE`.

Exit codes:
  The command's exit code, or 128+n if signal n ended the command or the wait.
  0    also if a job's number is already done
  64   invalid arguments or environment, one of several servers is
       standalone, or waiting used up too much of the lease (base protocol, with
       --lease less than --wait plus --budget)
  69   no server was reachable or granting locks before the deadline; the lock
       may be free or held
  70   internal error
  74   not started: the server cannot write its state, or has reached
       --max-checkpoints
  75   not acquired: the wait timed out or the server is busy (-E changes this
       code, but for a job only if it is running elsewhere; with -n, add -v to
       see the reason)
  76   indeterminate: the command did not run, but the lock may stay held until
       its lease expires
  77   wrong or missing secret, or every server's certificate was rejected
       (reported without waiting), or the secret does not cover a key
  78   the server does not support --renew, --max-hold, --key, --label, --limit,
       --shared, --expect-next or jobs, or needs --state-dir for jobs
  79   the command was stopped because the lease expired, --max-hold was
       reached or the lock was lost. Also used if it left processes of another
       user running. A command that exited on its own keeps its code, even if
       the exit was noticed after expiry (-v reports this)
  80   the command succeeded, but the server lost the lock or an operator broke
       it, or it expired before --hold-at-least had passed, so another client
       may have held it. A failed command keeps its code
  82   a job's command exited with 0, but its number may not be recorded, so it
       may run again. Also used if it had been asked to stop
  83   with --at-most-once: the command did not run, but its number may be
       recorded, so it may be skipped
  84   with --schedule or --once-per: the recorded number is in the future,
       because some host's clock or time zone is wrong, or the job's period or
       numbering has changed
  85   the command succeeded, but left processes that had to be stopped, so
       its work may be incomplete. A job records a failure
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
        let plans = if self.renew || max_hold.is_some() || self.once.flag().is_some() {
            renewed.map(|plan| (plan, None))
        } else if lease.is_some() || self.lock.base_protocol || (renewed.is_err() && fixed.is_ok()) {
            fixed.map(|plan| (plan, None))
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
