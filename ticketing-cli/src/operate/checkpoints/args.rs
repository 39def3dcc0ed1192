//! The arguments of `checkpoints`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use crate::operate::args::EndpointArgs;

/// List, forget, clear, export and import the records of jobs that run once.
#[derive(Args, Debug)]
#[command(after_long_help = EXIT_CODES)]
pub(crate) struct CheckpointsArgs {
    #[command(subcommand)]
    pub(super) command: CheckpointsCommand,
}

#[derive(Subcommand, Debug)]
pub(super) enum CheckpointsCommand {
    List(ListArgs),
    Forget(ForgetArgs),
    Clear(ClearArgs),
    Export(ExportArgs),
    Import(ImportArgs),
}

/// List each job's state, last success and due time.
///
/// The state is the first that applies of overdue, running, interrupted, failed and ok. Problems come first. Times
/// are in UTC, by the clock of the job's host. A number near the time of its run is shown as a time, which for
/// --once-per above an hour is in the job's time zone. --json has the plain number.
///
/// In a pipe, the columns are LAST RUN, NUMBER, KEY and LABEL, in key order, and problems go to stderr. LAST RUN is
/// when the number was recorded, which with --at-most-once does not imply a success.
#[derive(Args, Debug)]
#[command(after_long_help = EXIT_CODES)]
pub(super) struct ListArgs {
    /// List only keys with this prefix
    #[arg(short, long, value_name = "TEXT", default_value = "")]
    pub(super) prefix: String,

    /// Print one JSON object per checkpoint
    #[arg(long)]
    pub(super) json: bool,

    /// Exit with 75 if a job is overdue, interrupted or failed
    ///
    /// A job that is running again keeps its problem. A prefix that matches no job also gives 75. The states are
    /// printed in a pipe too.
    #[arg(long)]
    pub(super) check: bool,

    #[command(flatten)]
    pub(super) endpoint: EndpointArgs,
}

/// Forget a job's checkpoint, so that it runs again.
///
/// A key that is held is refused.
#[derive(Args, Debug)]
#[command(after_long_help = EXIT_CODES)]
pub(super) struct ForgetArgs {
    /// Key, as `checkpoints list` prints it
    ///
    /// `\u{HEX}` stands for one character, unless a checkpoint has exactly this key. Put `--` before a key that
    /// starts with a hyphen.
    pub(super) key: String,

    /// Reason to record in the server log
    #[arg(short, long, value_name = "TEXT")]
    pub(super) reason: Option<String>,

    /// Skip the confirmation prompt
    #[arg(short, long)]
    pub(super) yes: bool,

    #[command(flatten)]
    pub(super) endpoint: EndpointArgs,
}

/// Retire a job: remove its failure and due time.
///
/// An interrupted run is dismissed too. The number is kept, so nothing runs again. A key that is held is refused.
#[derive(Args, Debug)]
#[command(after_long_help = EXIT_CODES)]
pub(super) struct ClearArgs {
    /// Key, as `checkpoints list` prints it
    ///
    /// `\u{HEX}` stands for one character, unless a checkpoint has exactly this key. Put `--` before a key that
    /// starts with a hyphen.
    pub(super) key: String,

    /// Reason to record in the server log
    #[arg(short, long, value_name = "TEXT")]
    pub(super) reason: Option<String>,

    #[command(flatten)]
    pub(super) endpoint: EndpointArgs,
}

/// Print the checkpoints as JSON, for `import`.
#[derive(Args, Debug)]
#[command(after_long_help = EXIT_CODES)]
pub(super) struct ExportArgs {
    /// Export only keys with this prefix
    #[arg(short, long, value_name = "TEXT", default_value = "")]
    pub(super) prefix: String,

    /// Read a stopped server's or node's directory
    ///
    /// The admin API is not used. A cluster node has only the changes that reached it.
    #[arg(long, value_name = "DIR")]
    pub(super) state_dir: Option<PathBuf>,

    #[command(flatten)]
    pub(super) endpoint: EndpointArgs,
}

/// Raise checkpoints to those of an export.
///
/// No number is lowered. If an entry is invalid, a key is held, or the result would exceed --max-checkpoints,
/// nothing changes. A large import is then applied in pages. If it is interrupted, it exits 76 and is safe to repeat.
#[derive(Args, Debug)]
#[command(after_long_help = EXIT_CODES)]
pub(super) struct ImportArgs {
    /// Output of `checkpoints export`, or - for stdin
    pub(super) file: PathBuf,

    /// Write to the directory of a server that has not started
    ///
    /// The admin API is not used. The directory must have neither checkpoints nor a Raft log, and is created if
    /// it is missing. A standalone server starts with these checkpoints, and so does a new cluster if one of its
    /// initial nodes has them. Run the command as the server's user, or as root, whose files take the directory's owner.
    #[arg(long, value_name = "DIR", conflicts_with = "reason")]
    pub(super) state_dir: Option<PathBuf>,

    /// Reason to record in the server log
    #[arg(short, long, value_name = "TEXT")]
    pub(super) reason: Option<String>,

    #[command(flatten)]
    pub(super) endpoint: EndpointArgs,
}

const EXIT_CODES: &str = "\
Exit codes:
  0   success
  64  invalid arguments, environment or import file
  69  the admin API is unreachable, or the node cannot reach the leader
  70  unexpected response
  71  cannot write the output, or the state directory is unusable
  74  with --check: the server cannot save checkpoints
  75  no such checkpoint, a key is held, the limit would be exceeded, or you declined the prompt;
      with --check: a job has a problem, or none has the prefix
  76  the change may or may not have been applied; repeat it
  77  wrong, missing or read-only admin token, or the certificate was rejected
  78  the server has no state directory";
