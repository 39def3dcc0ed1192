//! The arguments of the subcommands that serve, run and ping, and what all clients take.

use std::ffi::OsString;
use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use ticketing_program::{
    ENDING, Escaped, Failure, NOTES, READY, SECRET, SecretVariables, secret_source, switch,
};
use ticketing_tokio::Secret;

use crate::options::Options;
use crate::values::{List, ServerAddress, seconds, step_timeout};

/// Run a standalone server or a cluster node.
#[derive(Args, Debug)]
#[command(long_about = serve_about(), after_long_help = NOTES)]
pub(crate) struct ServeArgs {
    /// Read options from a TOML file
    #[arg(
        long,
        env = "TICKETING_CONFIG",
        hide_env_values = true,
        value_name = "FILE",
        help_heading = "Configuration"
    )]
    pub(crate) config: Option<PathBuf>,

    /// Run as a node of the cluster defined in this TOML file
    ///
    /// All nodes use the same file. The node listens for clients on its `client` address from the file,
    /// unless --listen overrides it. It stores its Raft log in --state-dir.
    #[arg(
        long,
        env = "TICKETING_CLUSTER",
        hide_env_values = true,
        value_name = "FILE",
        requires = "node",
        help_heading = "Cluster"
    )]
    pub(crate) cluster: Option<PathBuf>,

    /// This node's `id` or `peer` address in the cluster file
    #[arg(
        long,
        env = "TICKETING_NODE",
        hide_env_values = true,
        value_name = "NODE",
        requires = "cluster",
        help_heading = "Cluster"
    )]
    pub(crate) node: Option<String>,

    /// Bind address for peer connections
    ///
    /// Defaults to this node's `peer` address. Set it when the node is behind NAT or its hostname resolves to
    /// loopback.
    #[arg(
        long,
        env = "TICKETING_LISTEN_PEERS",
        hide_env_values = true,
        value_name = "ADDR",
        requires = "cluster",
        help_heading = "Cluster"
    )]
    pub(crate) listen_peers: Option<SocketAddr>,

    #[command(flatten)]
    pub(crate) options: Options,
}

fn serve_about() -> String {
    format!(
        "Run a standalone server or a cluster node.\n\n\
         {READY}\n\n\
         Options come from flags, environment variables and the --config file, in that order of precedence. \
         A key in the file is the flag's name without the leading dashes: `max-keys = 5000`, \
         `listen = \"127.0.0.1:5225\"`. Paths are relative to the file, and unknown keys are errors. The file \
         cannot set --cluster, --node, --listen-peers or --check-config.\n\n\
         {ENDING}"
    )
}

/// Run a command while holding a lock.
///
/// Acquires the lock KEY, runs COMMAND, releases the lock, and exits with the command's code.
///
/// THE COMMAND IS STOPPED AFTER 250 S, or after --lease: there is no renewal. The lease starts when the lock
/// is requested. The command's process group receives SIGTERM 5 s before the lease expires (--grace) and
/// SIGKILL at expiry. In that case the lock is not released; it expires with the lease.
///
/// The command runs without a shell, in its own process group. TERM, INT, HUP, QUIT, USR1 and USR2 are
/// forwarded to that group. On a terminal, the command runs in the foreground. If stdin or stdout is a pipe,
/// it moves to the foreground only when it accesses the terminal. Processes of another user cannot be
/// stopped, so use `sudo ticketing run`, not `ticketing run … sudo`.
///
/// A guard process enforces the lease even if `ticketing run` is killed or suspended. If `ticketing run` is
/// killed, the guard sends SIGTERM to the group immediately, sends SIGKILL after the grace period, and
/// releases the lock. If both processes are killed together, nothing stops the command, and the lock expires
/// with its lease.
///
/// When the command exits, the rest of its process group is terminated in the same way before the lock is
/// released. The command itself is stopped even if it leaves the group. Descendants that leave the group
/// (setsid, daemons, jobs of an interactive shell) are not stopped, so do not start them under a lock.
#[derive(Args, Debug)]
#[command(after_long_help = RUN_EXIT_CODES)]
pub(crate) struct RunArgs {
    /// Lock name: 1 to 128 bytes of UTF-8, without spaces or line breaks
    #[arg(value_name = "KEY")]
    pub(crate) key: String,

    /// Maximum time to wait for the lock, 0 to 255
    ///
    /// Fractions are rounded up to whole seconds. If the server stops responding, the client waits up to 5 s
    /// longer for a definite result.
    #[arg(short, long, value_name = "SECS", default_value = "10", value_parser = seconds, help_heading = "Lock")]
    pub(crate) wait: Duration,

    /// Try once and fail if the lock is held
    ///
    /// Allows 5 s in total to connect and receive a response.
    #[arg(short, long, conflicts_with = "wait", help_heading = "Lock")]
    pub(crate) no_wait: bool,

    /// Lease duration, 1 to 250 [default: 250]
    ///
    /// The command is stopped before the lease expires. The lease starts with the request, so time spent
    /// waiting counts against it. To allow the full wait, set it higher than --wait plus --budget.
    #[arg(long, value_name = "SECS", value_parser = seconds, help_heading = "Lock")]
    pub(crate) lease: Option<Duration>,

    /// Minimum remaining lease needed to start the command
    ///
    /// Includes the grace period and is never shorter than it. Defaults to 10, or half of --lease if that is
    /// less.
    #[arg(long, value_name = "SECS", value_parser = seconds, help_heading = "Lock")]
    pub(crate) budget: Option<Duration>,

    /// Send SIGTERM this long before the lease expires
    ///
    /// Defaults to 5, or a tenth of --lease if that is less.
    #[arg(long, value_name = "SECS", value_parser = seconds, help_heading = "Lock")]
    pub(crate) grace: Option<Duration>,

    /// Hold the lock this long even if the command exits sooner
    ///
    /// Prevents a short scheduled job from running again on a host whose clock is behind. `ticketing run`
    /// keeps running until the time has passed. If it receives a signal or is killed, the lock is released
    /// early.
    #[arg(long, value_name = "SECS", default_value = "0", value_parser = seconds, help_heading = "Lock")]
    pub(crate) hold_at_least: Duration,

    /// Exit code if the lock is held or the server is busy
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
    /// The report is one line with the fields `key`, `acquired`, `waited`, `token`, `lease_left` (at the
    /// grant), `lost`, `lease_over`, `command_code` (126 or 127 if the command could not be executed),
    /// `command_signal` and `code` (the exit code). Times are in seconds. Unknown or inapplicable values are
    /// null. The file is truncated before the lock is requested and filled with a single write on exit.
    #[arg(long, value_name = "FILE", help_heading = "Output")]
    pub(crate) report: Option<PathBuf>,

    #[command(flatten)]
    pub(crate) client: ClientArgs,

    /// Command to run, with its arguments
    ///
    /// Everything after the command name is passed to the command. The `--` separator is optional.
    #[arg(trailing_var_arg = true, required = true, value_name = "COMMAND")]
    pub(crate) command: Vec<OsString>,
}

const RUN_EXIT_CODES: &str = "\
Environment of the command:
  TICKETING_KEY          the key
  TICKETING_FENCE        the fencing token, which increases with every grant.
                         Pass it to the protected resource. To be safe from
                         delayed writes, the resource must reject any token
                         lower than the highest it has seen
  TICKETING_VALID_UNTIL  lease expiry in Unix seconds, rounded down. Use it
                         only for planning: it is computed once from the wall
                         clock and is invalid after a clock change or suspend
TICKETING_SECRET and TICKETING_SECRET_FILE are removed. Give a nested
`ticketing run` its secret with --secret-file or `env TICKETING_SECRET_FILE=FILE`.

Exit codes:
  The command's exit code, or 128+n if signal n ended the command or the wait.
  64   invalid arguments or environment, or waiting used up too much of the
       lease because --lease is less than --wait plus --budget
  69   no server was reachable or granting locks before the deadline; the lock
       may be free or held
  70   internal error
  75   not acquired: the wait timed out or the server is busy (-E changes this
       code; with -n, add -v to see the reason)
  76   indeterminate: the command did not run, but the lock may stay held until
       its lease expires
  77   wrong or missing secret, or every server's certificate was rejected
       (reported without waiting)
  79   the lease expired and the command was stopped, or it left processes of
       another user running. A command that exited on its own keeps its code,
       even if the exit was noticed after expiry (-v reports this)
  80   the command succeeded, but the server lost the lock or an operator broke
       it, so another client may have held it. A failed command keeps its code
  126  the command cannot be executed
  127  the command was not found";

/// Check that servers respond, and measure their latency.
///
/// For each server, connects, performs the TLS handshake if enabled, authenticates, then acquires and
/// releases a lock on a random key. Prints the duration of each step. A cluster follower reports the leader's
/// address instead of granting the lock; this counts as success if another listed server grants it.
///
/// If a hostname has several addresses, the first one that responds is used.
#[derive(Args, Debug)]
#[command(after_long_help = PING_EXIT_CODES)]
pub(crate) struct PingArgs {
    /// Timeout for each step, above 0 and at most 3600
    #[arg(short, long, value_name = "SECS", default_value = "5", value_parser = step_timeout)]
    pub(crate) timeout: Duration,

    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

const PING_EXIT_CODES: &str = "\
Exit codes (for the first server that failed):
  0   success
  64  invalid arguments or environment
  69  cannot resolve the name, connect, or complete the TLS handshake
  71  cannot write the output
  75  the acquire was rejected or timed out, or no listed server is the leader
  76  the release was not confirmed
  77  wrong or missing secret, no valid challenge from the server, or the
      server's certificate was rejected";

/// How to reach servers.
#[derive(Args, Debug)]
pub(crate) struct ClientArgs {
    /// Server address as HOST:PORT [default: 127.0.0.1:5225]
    ///
    /// For a cluster, list every node: repeat the option or separate the addresses with commas.
    #[arg(
        short,
        long = "server",
        value_name = "ADDR",
        env = "TICKETING_SERVERS",
        hide_env_values = true,
        help_heading = "Connection"
    )]
    pub(crate) servers: Vec<List<ServerAddress>>,

    /// File containing the shared secret
    ///
    /// Alternatively, set TICKETING_SECRET_FILE to the path or TICKETING_SECRET to the secret. The secret
    /// itself is never accepted as an argument. One trailing newline (LF or CRLF) in the file is ignored;
    /// TICKETING_SECRET is used exactly as given.
    #[arg(long, alias = "token-file", value_name = "FILE", help_heading = "Connection")]
    pub(crate) secret_file: Option<PathBuf>,

    #[command(flatten)]
    pub(crate) tls: TlsArgs,
}

/// Whether servers are inside TLS, and which are trusted.
#[derive(Args, Debug)]
pub(crate) struct TlsArgs {
    /// Connect over TLS, trusting the system's CAs
    ///
    /// The other TLS options imply --tls. --tls=false overrides them and disables TLS.
    #[arg(
        long, env = "TICKETING_TLS", hide_env_values = true,
        num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = switch,
        value_name = "BOOL",
        help_heading = "TLS"
    )]
    pub(crate) tls: Option<bool>,

    /// Trust only the CAs in this PEM file
    #[arg(long, env = "TICKETING_TLS_CA", hide_env_values = true, value_name = "FILE", help_heading = "TLS")]
    pub(crate) tls_ca: Option<PathBuf>,

    /// Name to verify in the server's certificate
    ///
    /// A DNS name or an IP address. Defaults to the host in the server's address.
    #[arg(
        long,
        env = "TICKETING_TLS_NAME",
        hide_env_values = true,
        value_name = "NAME",
        help_heading = "TLS"
    )]
    pub(crate) tls_name: Option<String>,

    /// Accept any certificate (insecure)
    ///
    /// For testing only: an attacker on the network path can read all traffic and impersonate the server.
    /// This option has no environment variable.
    #[arg(long, conflicts_with = "tls_ca", help_heading = "TLS")]
    pub(crate) tls_dangerously_without_verification: bool,
}

impl ClientArgs {
    /// The secret. `warn` hears of a file that others can read.
    pub(crate) fn secret(&self, warn: impl FnOnce(fmt::Arguments<'_>)) -> Result<Secret, Failure> {
        let source = secret_source(self.secret_file.as_deref(), SecretVariables::from_env(), None)?;
        let secret = source.read(SECRET)?;
        if let Some(warning) = source.warning(SECRET) {
            warn(format_args!("warning: {}", Escaped(&warning)));
        }
        Ok(secret)
    }

    /// The addresses, as the client takes them.
    pub(crate) fn addresses(&self) -> Vec<String> {
        let named: Vec<String> =
            self.servers.iter().flat_map(|list| &list.0).map(|address| address.0.clone()).collect();
        if named.is_empty() {
            vec![format!("127.0.0.1:{}", ticketing_proto::limits::DEFAULT_PORT)]
        } else {
            named
        }
    }
}

/// Acquire a lock and print its fencing token.
///
/// Prints the token and the remaining lease in seconds, then exits. The lock stays held until you pass the
/// token to `ticketing release` or the lease expires.
///
/// NOTHING STOPS YOUR SCRIPT WHEN THE LEASE EXPIRES, and nothing releases the lock if the script dies.
/// `ticketing run` does both, so prefer it when the work can run as one command.
#[derive(Args, Debug)]
#[command(after_long_help = ACQUIRE_NOTES)]
pub(crate) struct AcquireArgs {
    /// Lock name: 1 to 128 bytes of UTF-8, without spaces or line breaks
    #[arg(value_name = "KEY")]
    pub(crate) key: String,

    /// Maximum time to wait for the lock, 0 to 255
    ///
    /// Fractions are rounded up to whole seconds. If the server stops responding, the client waits up to 5 s
    /// longer for a definite result.
    #[arg(short, long, value_name = "SECS", default_value = "10", value_parser = seconds, help_heading = "Lock")]
    pub(crate) wait: Duration,

    /// Try once and fail if the lock is held
    ///
    /// Allows 5 s in total to connect and receive a response.
    #[arg(short, long, conflicts_with = "wait", help_heading = "Lock")]
    pub(crate) no_wait: bool,

    /// Lease duration, 1 to 250 [default: 250]
    ///
    /// The lease starts with the request, so time spent waiting counts against it.
    #[arg(long, value_name = "SECS", value_parser = seconds, help_heading = "Lock")]
    pub(crate) lease: Option<Duration>,

    /// Fail if less lease than this remains when granted
    ///
    /// A lock granted with less time remaining is released immediately. Defaults to 10, or half of --lease if
    /// that is less.
    #[arg(long, value_name = "SECS", value_parser = seconds, help_heading = "Lock")]
    pub(crate) budget: Option<Duration>,

    /// Exit code if the lock is held or the server is busy
    #[arg(short = 'E', long, value_name = "CODE", default_value_t = crate::exit::NOT_ACQUIRED, help_heading = "Output")]
    pub(crate) conflict_exit_code: u8,

    /// Print the lock as one line of JSON
    ///
    /// The fields are `key`, `token`, `lease_left` (seconds) and `valid_until` (lease expiry in Unix seconds,
    /// by this host's wall clock).
    #[arg(long, help_heading = "Output")]
    pub(crate) json: bool,

    /// Print shell variables for `eval`
    ///
    /// Exports TICKETING_KEY, TICKETING_FENCE and TICKETING_VALID_UNTIL, as described in `ticketing run
    /// --help`.
    #[arg(long, conflicts_with = "json", help_heading = "Output")]
    pub(crate) shell: bool,

    /// Print progress and failure details to stderr
    #[arg(short, long, help_heading = "Output")]
    pub(crate) verbose: bool,

    /// Suppress messages about the lock
    #[arg(short, long, conflicts_with = "verbose", help_heading = "Output")]
    pub(crate) quiet: bool,

    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

const ACQUIRE_NOTES: &str = "\
Example:
  lock=$(ticketing acquire --shell deploy) || exit
  eval \"$lock\"
  ...
  echo \"$TICKETING_FENCE\" | ticketing release deploy
Assign the output first: `eval \"$(...)\"` succeeds if `ticketing` fails to start.

Exit codes:
  0      the lock was acquired and its token printed
  64     invalid arguments or environment, or waiting used up too much of the
         lease because --lease is less than --wait plus --budget
  69     no server was reachable or granting locks before the deadline; the
         lock may be free or held
  70     internal error
  71     cannot write the token; the lock was released
  75     not acquired: the wait timed out or the server is busy (-E changes
         this code; with -n, add -v to see the reason)
  76     indeterminate: the lock may stay held until its lease expires
  77     wrong or missing secret, or every server's certificate was rejected
         (reported without waiting)
  128+n  signal n interrupted the wait";
