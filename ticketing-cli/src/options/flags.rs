//! The arguments of the `serve` and `ping` subcommands, and the connection options of all clients.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use ticketing_program::{ENDING, NOTES, READY, switch};

use super::table_flags::Options;
use super::value_parsers::{List, ServerAddress, step_timeout};

/// Run a standalone server or a cluster node.
#[derive(Args, Clone, Debug)]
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

    /// Unix socket for `ticketing reload`
    ///
    /// Unlike SIGHUP, that command waits for the reload and fails if the server rejects it. Only the server's
    /// user and root can connect.
    #[arg(
        long,
        env = "TICKETING_RELOAD_SOCKET",
        hide_env_values = true,
        value_name = "PATH",
        help_heading = "Configuration"
    )]
    pub(crate) reload_socket: Option<PathBuf>,

    /// Run as a node of the cluster defined in this TOML file
    ///
    /// All nodes use the same file. The node listens for clients on its `client` address from the file,
    /// unless --listen overrides it. It stores its Raft log in --state-dir.
    #[arg(
        long,
        env = "TICKETING_CLUSTER",
        hide_env_values = true,
        value_name = "FILE",
        help_heading = "Cluster"
    )]
    pub(crate) cluster: Option<PathBuf>,

    /// This node's `id` or `peer` address in the cluster file
    #[arg(
        long,
        env = "TICKETING_NODE",
        hide_env_values = true,
        value_name = "NODE",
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
         `listen = \"127.0.0.1:5225\"`. Paths are relative to the file, and unknown keys are errors. The \
         file cannot set --config, --reload-socket or --check-config.\n\n\
         {ENDING}\n\n\
         A cluster's leader transfers leadership before it shuts down, which can add about two election timeouts."
    )
}

/// Check that servers respond, and measure their latency.
///
/// For each server, connects, performs the TLS handshake if enabled, authenticates, then acquires and
/// releases a lock on a random key. Prints the duration of each step. A cluster follower reports the leader's
/// address instead of granting the lock; this counts as success if another listed server grants it.
///
/// If a hostname has several addresses, the first one that responds is timed. Finally, all addresses are asked
/// for one random key. The ping fails if several grant it, because they then belong to different services.
/// It also refuses a standalone server in a list of several entries, unless that server has --base-protocol.
#[derive(Args, Debug)]
#[command(after_long_help = PING_EXIT_CODES)]
pub(crate) struct PingArgs {
    /// Timeout for each step, above 0 and at most 3600
    #[arg(short, long, value_name = "SECS", default_value = "5", value_parser = step_timeout)]
    pub(crate) timeout: Duration,

    /// Prefix for the random key, if the secret is limited to key prefixes
    #[arg(long, value_name = "TEXT", help_heading = "Request")]
    pub(crate) key_prefix: Option<String>,

    /// Have a follower forward the ping to the leader
    ///
    /// This is the path of a client behind a load balancer.
    #[arg(long, help_heading = "Request")]
    pub(crate) forward: bool,

    /// Also print which protocol each server offers
    ///
    /// Each line ends with `extended protocol` if the server offers renewal, labels and key sets, and
    /// otherwise with `base protocol only`.
    #[arg(short, long)]
    pub(crate) verbose: bool,

    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

const PING_EXIT_CODES: &str = "\
Exit codes (for the first server that failed):
  0   success
  64  invalid arguments or environment, or the addresses are neither one
      server nor the nodes of one cluster
  69  cannot resolve the name, connect, or complete the TLS handshake
  71  cannot write the output
  74  the server cannot write its state
  75  the acquire was rejected or timed out, or no listed server is the leader
  76  the release was not confirmed
  77  wrong or missing secret, no valid challenge from the server, the
      server's certificate was rejected, or the secret does not cover the key
      (see --key-prefix)";

/// Connection options shared by all client subcommands.
#[derive(Args, Debug)]
pub(crate) struct ClientArgs {
    /// Server address as HOST:PORT [default: 127.0.0.1:5225]
    ///
    /// For a cluster, list every node: repeat the option or use commas. Without this option, the settings
    /// come from client.toml in /etc/ticketing or ~/.config/ticketing, if one exists.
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
    /// Alternatively, set TICKETING_SECRET_FILE to the path or TICKETING_SECRET to the secret.
    #[arg(long, value_name = "FILE", help_heading = "Connection")]
    pub(crate) secret_file: Option<PathBuf>,

    #[command(flatten)]
    pub(crate) tls: TlsArgs,
}

/// Client TLS options.
#[derive(Args, Clone, Default, Debug)]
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
    /// For testing only: anyone on the network path can impersonate the server.
    #[arg(long, conflicts_with = "tls_ca", help_heading = "TLS")]
    pub(crate) tls_dangerously_without_verification: bool,
}
