//! The arguments of `locks`, `status` and `top`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};

use crate::options::flags::TlsArgs;
use crate::options::value_parsers::{List, seconds};

/// List, inspect and break locks.
#[derive(Args, Debug)]
#[command(after_long_help = EXIT_CODES)]
pub(crate) struct LocksArgs {
    #[command(subcommand)]
    pub(crate) command: LocksCommand,
}

#[derive(Subcommand, Debug)]
pub(crate) enum LocksCommand {
    List(ListArgs),
    Show(ShowArgs),
    Break(BreakArgs),
    History(HistoryArgs),
    Recent(RecentArgs),
}

/// Show who held and waited for what.
///
/// Prints the holds that lasted a second or more, expired or were broken, the waits of a second or more, and the
/// results of jobs. Rows are ordered by their start, and times are in UTC. For holds and waits that have not
/// ended, use `locks list`.
///
/// A server keeps about 10,000 events in memory, and a note on stderr says how far back they are complete. Older
/// events are in its log. In a cluster, every node records holds and jobs, and the leader also records waits.
#[derive(Args, Debug)]
#[command(after_long_help = EXIT_CODES)]
pub(crate) struct HistoryArgs {
    /// Lock name, as this command prints it [default: all keys]
    pub(crate) key: Option<String>,

    /// Show only events that ended within this time, such as 12h
    #[arg(long, value_name = "DURATION", value_parser = seconds, help_heading = "Selection")]
    pub(crate) since: Option<Duration>,

    /// Maximum number of events, 1 to 10000; the latest are shown
    #[arg(short = 'n', long, value_name = "N", default_value = "1000", value_parser = clap::value_parser!(u16).range(1..=10_000), help_heading = "Selection")]
    pub(crate) limit: u16,

    /// Print one JSON object per event, in the admin API's format
    #[arg(long)]
    pub(crate) json: bool,

    #[command(flatten)]
    pub(crate) endpoint: EndpointArgs,
}

/// List recent expiries and breaks.
///
/// Prints the last 100 holds that expired and the last 100 that were broken, newest first. It is a view of
/// `locks history`.
#[derive(Args, Debug)]
#[command(after_long_help = EXIT_CODES)]
pub(crate) struct RecentArgs {
    /// Print one JSON object per hold, in the admin API's format
    #[arg(long)]
    pub(crate) json: bool,

    #[command(flatten)]
    pub(crate) endpoint: EndpointArgs,
}

/// List held locks.
///
/// Prints one row for each hold. The HOLD column has the slot, from 0, of a hold that can share its key, `renews` if
/// it has been renewed, and `blocks` if it is one of several holds and blocks the first waiter. A `(reserved)` key
/// is free, but its first waiter also needs other keys.
#[derive(Args, Debug)]
#[command(after_long_help = EXIT_CODES)]
pub(crate) struct ListArgs {
    /// List only keys with this prefix
    #[arg(short, long, value_name = "TEXT", default_value = "", help_heading = "Selection")]
    pub(crate) prefix: String,

    /// List only holds whose label contains TEXT, ignoring case
    #[arg(long, value_name = "TEXT", help_heading = "Selection")]
    pub(crate) label: Option<String>,

    /// Sort order; unsorted by default
    #[arg(short, long, help_heading = "Selection")]
    pub(crate) order: Option<Order>,

    /// Maximum number of keys, 1 to 1000
    #[arg(short = 'n', long, value_name = "N", default_value = "100", value_parser = clap::value_parser!(u16).range(1..=1000), help_heading = "Selection")]
    pub(crate) limit: u16,

    /// List all locks, unsorted
    #[arg(short, long, conflicts_with_all = ["limit", "order"], help_heading = "Selection")]
    pub(crate) all: bool,

    /// Show the HOLD and LABEL columns even in a pipe or file
    #[arg(short, long)]
    pub(crate) labels: bool,

    /// Print one JSON object per hold, in the admin API's format
    #[arg(long)]
    pub(crate) json: bool,

    #[command(flatten)]
    pub(crate) endpoint: EndpointArgs,
}

/// The sort order of a lock listing.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum Order {
    /// Longest held first
    Age,
    /// Most waiters first
    Queue,
    /// Soonest to expire first
    Lease,
}

impl Order {
    /// Returns the value of the admin API's `order` parameter.
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Age => "age",
            Self::Queue => "queue",
            Self::Lease => "lease",
        }
    }
}

/// The key of an existing lock.
#[derive(Args, Debug)]
pub(crate) struct KeyArgs {
    /// Lock name, as `locks list` prints it
    ///
    /// `\u{HEX}` stands for one character, unless a held lock has exactly this name. Put `--` before a name
    /// that starts with a hyphen.
    pub(crate) key: String,

    /// Do not interpret escapes in KEY, for example if it comes from JSON
    #[arg(long, help_heading = "Selection")]
    pub(crate) literal: bool,
}

/// Show a lock's holders and waiters.
#[derive(Args, Debug)]
#[command(after_long_help = EXIT_CODES)]
pub(crate) struct ShowArgs {
    #[command(flatten)]
    pub(crate) key: KeyArgs,

    /// Print the admin API's JSON response
    #[arg(long)]
    pub(crate) json: bool,

    #[command(flatten)]
    pub(crate) endpoint: EndpointArgs,
}

/// Revoke a lock and grant it to the next waiter.
///
/// The holder finds out only when it next renews or releases the lock, and may still be working. Make sure
/// that it has exited, or that the protected resource checks fencing tokens. The command revokes one specific
/// hold, identified by its token, and never a newer one.
#[derive(Args, Debug)]
#[command(after_long_help = EXIT_CODES)]
pub(crate) struct BreakArgs {
    #[command(flatten)]
    pub(crate) key: KeyArgs,

    /// Fencing token of the hold to revoke [default: the only hold]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..), help_heading = "Selection")]
    pub(crate) token: Option<u64>,

    /// Reason to record in the server log
    #[arg(short, long, value_name = "TEXT")]
    pub(crate) reason: Option<String>,

    /// Skip the confirmation prompt
    #[arg(short, long)]
    pub(crate) yes: bool,

    #[command(flatten)]
    pub(crate) endpoint: EndpointArgs,
}

/// Show server status.
#[derive(Args, Debug)]
#[command(after_long_help = STATUS_EXIT_CODES)]
pub(crate) struct StatusArgs {
    /// Print the admin API's JSON response
    #[arg(long)]
    pub(crate) json: bool,

    #[command(flatten)]
    pub(crate) endpoint: EndpointArgs,
}

/// Show live server activity and locks.
///
/// Press a to sort by age, w by number of waiters, or l by remaining lease. Press q to quit.
#[derive(Args, Debug)]
#[command(after_long_help = EXIT_CODES)]
pub(crate) struct TopArgs {
    /// Sort order
    #[arg(short, long, default_value = "queue")]
    pub(crate) order: Order,

    #[command(flatten)]
    pub(crate) endpoint: EndpointArgs,
}

/// Options for connecting to the admin API.
#[derive(Args, Clone, Default, Debug)]
pub(crate) struct EndpointArgs {
    /// Admin API address [default: 127.0.0.1:5226]
    ///
    /// The address passed to `ticketing serve --admin`: HOST:PORT, a port on 127.0.0.1, or a URL. An https://
    /// URL implies --tls. If no flag or variable names a server, the connection settings come from
    /// /etc/ticketing/client.toml or ~/.config/ticketing/client.toml, if one exists.
    #[arg(
        long,
        env = "TICKETING_ADMIN",
        hide_env_values = true,
        value_name = "ADDR",
        help_heading = "Connection"
    )]
    pub(crate) admin: Option<String>,

    /// Admin API addresses of all nodes
    ///
    /// Separate the addresses with commas. The command uses the first node that is ready, or else the first
    /// that responds. --admin takes precedence.
    #[arg(
        long,
        env = "TICKETING_ADMIN_SERVERS",
        hide_env_values = true,
        value_name = "ADDRS",
        help_heading = "Connection"
    )]
    pub(crate) admin_servers: Option<List<String>>,

    /// File containing the admin token
    #[arg(
        long,
        env = "TICKETING_ADMIN_TOKEN_FILE",
        hide_env_values = true,
        value_name = "FILE",
        help_heading = "Connection"
    )]
    pub(crate) admin_token_file: Option<PathBuf>,

    #[command(flatten)]
    pub(crate) tls: TlsArgs,
}

const EXIT_CODES: &str = "\
Exit codes:
  0   success
  64  invalid arguments or environment
  69  the admin API is unreachable, or the node cannot reach the leader
  70  unexpected response
  71  cannot write the output
  75  the lock is not held, its token has changed, or you declined the prompt
  76  the lock may or may not have been broken; check `ticketing locks show`
  77  wrong, missing or read-only admin token, or the certificate was rejected
  78  the server does not support --label or the history";

const STATUS_EXIT_CODES: &str = "\
Exit codes:
  0   ready: the server, or its cluster's leader, can grant locks
  64  invalid arguments or environment
  69  the admin API is unreachable
  70  unexpected response
  71  cannot write the output
  74  the server can grant locks, but cannot write its state directory
  75  the server is not ready
  77  wrong or missing admin token, or the server's certificate was rejected";
