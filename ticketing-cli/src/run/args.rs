//! The arguments of `ticketing run`.

use std::env;
use std::ffi::OsString;
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::ArgPredicate::IsPresent;
use clap::{ArgGroup, Args};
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
/// WITHOUT --renew, THE COMMAND IS STOPPED AFTER 250 S, or after --lease. It and all its descendants receive
/// SIGTERM shortly before the lease expires (--grace) and SIGKILL at expiry. The lock is then released.
///
/// With --renew, the lease is renewed after each third of its length, and the token stays the same. If no
/// renewal is confirmed in time, the command is stopped in the same way. If the server reports that the lock
/// is lost, SIGTERM is sent immediately. Suspending `ticketing run` (Ctrl-Z) also suspends renewal.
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
/// When the command exits, its remaining descendants get 2 s to finish, and are then terminated in the same
/// way before the lock is released. Only if it succeeds without having been asked to exit do descendants that
/// leave its process group, such as daemons, keep running. A process that has been asked to exit gets no
/// further SIGTERM.
#[derive(Args, Debug)]
#[command(after_long_help = RUN_EXIT_CODES, override_usage = "ticketing run [OPTIONS] <KEY> <COMMAND>...")]
#[command(group = ArgGroup::new("renewing").args(["renew", "schedule", "once", "once_per"]).multiple(true))]
#[command(mut_arg("wait", |wait| wait.default_value_ifs(["schedule", "once", "once_per"].map(|job| (job, IsPresent, "0")))))]
pub(crate) struct RunArgs {
    /// Lock name: 1 to 128 bytes of UTF-8, without spaces or line breaks
    ///
    /// May be omitted if --key is given and `--` precedes the command.
    #[arg(value_name = "KEY")]
    key: String,

    /// Renew the lease for as long as the command runs
    #[arg(short, long, conflicts_with = "base_protocol", help_heading = "Lock")]
    renew: bool,

    /// With --renew, limit the total time that the lock is held
    ///
    /// The command is stopped as if its lease expired at that time.
    #[arg(long, value_name = "SECS", requires = "renewing", value_parser = seconds, help_heading = "Lock")]
    pub(crate) max_hold: Option<Duration>,

    #[command(flatten)]
    pub(crate) lock: LockArgs,

    /// Minimum remaining lease needed to start the command
    ///
    /// Includes the grace period and is never shorter than it. Defaults to 10, or half of --lease if that is
    /// less.
    #[arg(long, value_name = "SECS", value_parser = seconds, help_heading = "Lock")]
    pub(crate) budget: Option<Duration>,

    /// Send SIGTERM this long before the lease expires
    ///
    /// Defaults to 5, or a tenth of --lease or --max-hold if that is less. With --renew, it can be at most
    /// half the lease.
    ///
    /// If the command exits because a signal asked it to, this is also how long its remaining descendants may
    /// clean up while the lock is valid. That time defaults to 30.
    #[arg(long, value_name = "SECS", value_parser = seconds, help_heading = "Lock")]
    pub(crate) grace: Option<Duration>,

    /// Hold the lock this long even if the command exits sooner
    ///
    /// Prevents a short scheduled job from running again on a host whose clock is behind, though --schedule
    /// does that better. `ticketing run` keeps running until the time has passed. If it receives a signal or is
    /// killed, the lock is released early. With --renew, the lease is extended to cover the remaining time, up to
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
    /// values are null. The file is truncated before the lock is requested and filled with a single write on
    /// exit.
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
    /// Everything after the command name is passed to the command. The `--` separator is optional.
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
                         the resource must compare tokens per slot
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
  64   invalid arguments or environment, the servers belong to more than one
       service, or waiting used up too much of the lease (base protocol, with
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
  78   the server does not support --renew, --key, --label, --limit, --shared,
       --expect-next or jobs, or needs --state-dir for jobs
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
  126  the command cannot be executed
  127  the command was not found";

impl RunArgs {
    /// Validates the durations.
    pub(super) fn plan(&self) -> Result<Plan, Failure> {
        let wait = self.lock.wait();
        let lease = self.lock.lease;
        let plan = if self.renew || self.once.flag().is_some() {
            Plan::renewed(wait, lease, self.budget, self.grace, self.max_hold)
        } else {
            Plan::of(wait, lease, self.budget, self.grace).map_err(|why| suggest("--renew", &self.lock, why))
        };
        plan.and_then(|plan| plan.held_at_least(self.hold_at_least)).map_err(Failure::usage)
    }

    /// Returns the positional key, if there is one, and the command.
    ///
    /// In `run -- WORD…`, clap takes the first word as KEY. Scripts rely on that for keys that start with a
    /// dash, so the form is rejected only if the key is a program and the command does not exist.
    pub(super) fn key_and_command(
        &self,
        warn: impl FnOnce(fmt::Arguments<'_>),
    ) -> Result<(Option<&str>, Vec<OsString>), Failure> {
        let mut before_command = env::args_os().rev().skip(self.command.len());
        let follows_separator =
            [&self.key, "--"].iter().all(|word| before_command.next().is_some_and(|given| given == **word));
        if follows_separator && !self.lock.keys.is_empty() {
            return Ok((None, [&[self.key.clone().into()], &self.command[..]].concat()));
        }
        let Some(program) = self.command.first() else {
            return Err(Failure::usage(format_args!("missing COMMAND; {FORM}")));
        };
        if follows_separator && find(self.key.as_ref()).is_some() {
            let key = Escaped(&self.key);
            if find(program).is_none() {
                return Err(Failure::usage(format_args!("missing KEY before `-- {key}`; {FORM}")));
            }
            warn(format_args!("warning: `{key}` is used as the key, not as the command; {FORM}"));
        } else if !follows_separator
            && env::args_os().rev().nth(self.command.len()).is_some_and(|word| word != "--")
            && let Some(warning) = mistakes::warning(&self.key, &self.command, !self.lock.keys.is_empty())
        {
            warn(format_args!("warning: {warning}"));
        }
        Ok((Some(&self.key), self.command.clone()))
    }
}
