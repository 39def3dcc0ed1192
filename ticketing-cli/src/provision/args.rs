//! The command lines of `ticketing cluster init`, `issue` and `renew`.

use std::net::IpAddr;
use std::path::PathBuf;

use clap::{Args, value_parser};

use super::host::{Host, Name};
use super::inventory::MAX_DAYS;

/// Generate the files of a new cluster with TLS.
///
/// Writes DIR/node1, DIR/node2 and so on, DIR/client, and DIR/ca with the CA key. Start each node with
/// `ticketing serve --config DIR/nodeN/serve.toml`, wherever its directory is copied. A client needs only
/// `. DIR/client/env`. The command overwrites nothing and contacts no host.
#[derive(Args, Debug)]
#[command(after_long_help = EXIT_CODES)]
pub(crate) struct InitArgs {
    /// Name or IP address of each node, as HOST or HOST:PORT
    ///
    /// Clients and the other nodes must be able to reach it. A node uses four ports: PORT (default 5225) for
    /// clients, PORT+1 for the admin API, PORT+2 for peers, and PORT+55 for HTTP clients unless another node needs it.
    #[arg(value_name = "HOST", required = true)]
    pub(crate) hosts: Vec<Host>,

    /// Directory to write to
    #[arg(short, long, value_name = "DIR")]
    pub(crate) out: PathBuf,

    /// Name of the cluster
    #[arg(long, value_name = "NAME", default_value = "locks", help_heading = "Cluster")]
    pub(crate) name: String,

    /// IP address that every node listens on
    ///
    /// By default, a node listens on its HOST if that is an IP address or `localhost`, and otherwise on
    /// 0.0.0.0. Pass 0.0.0.0 behind NAT, or :: for names that resolve to IPv6 addresses. Each serves only its own
    /// address family, and a specific address suits only nodes on one machine.
    #[arg(long, value_name = "IP", help_heading = "Cluster")]
    pub(crate) bind: Option<IpAddr>,

    /// Extra name or IP address in every certificate
    ///
    /// Use it for a load balancer. Repeat the option for several names.
    #[arg(long = "alias", value_name = "HOST", help_heading = "Certificates")]
    pub(crate) aliases: Vec<Name>,

    #[command(flatten)]
    pub(crate) validity: Validity,
}

/// Generate the files of an added or replacement node.
///
/// Writes DIR/nodeN with the next unused ID, updates DIR/ca/inventory.toml and DIR/client, and prints the
/// commands that make the node a member.
#[derive(Args, Debug)]
#[command(after_long_help = EXIT_CODES)]
pub(crate) struct IssueArgs {
    /// HOST or HOST:PORT of the new node [default: that of the replaced node]
    #[arg(value_name = "HOST", required_unless_present_any = ["replace", "new_cluster"])]
    pub(crate) host: Option<Host>,

    /// Directory that `cluster init` wrote
    #[arg(short, long, value_name = "DIR")]
    pub(crate) dir: PathBuf,

    /// ID of the node that the new one replaces
    #[arg(long, value_name = "ID")]
    pub(crate) replace: Option<u64>,

    /// Replace all nodes with a new cluster of this name
    ///
    /// Use it after a permanent loss of quorum. The CA and secrets stay the same, so clients need the updated DIR/client
    /// only if you changed a host in DIR/ca/inventory.toml.
    /// Stop all old nodes and wait for their leases to expire before you start the new ones.
    #[arg(long, value_name = "NAME", conflicts_with_all = ["host", "replace"])]
    pub(crate) new_cluster: Option<String>,

    #[command(flatten)]
    pub(crate) validity: Validity,
}

/// Renew the certificates of nodes.
///
/// Replaces DIR/nodeN/node.pem. It keeps node.key only if the old node.pem shows that the current CA certified that
/// key, so a new CA means new keys. Copy both files to the nodes, then reload them with SIGHUP or `ticketing reload`.
/// This also recovers a cluster whose certificates have expired. Clients need no change.
#[derive(Args, Debug)]
#[command(after_long_help = EXIT_CODES)]
pub(crate) struct RenewArgs {
    /// IDs of the nodes [default: all]
    #[arg(value_name = "ID")]
    pub(crate) ids: Vec<u64>,

    /// Directory that `cluster init` wrote
    #[arg(short, long, value_name = "DIR")]
    pub(crate) dir: PathBuf,

    #[command(flatten)]
    pub(crate) validity: Validity,
}

#[derive(Args, Debug)]
pub(crate) struct Validity {
    /// Days until a node's certificate expires, 1 to 3650
    ///
    /// A command that covers all nodes stores the value in DIR/ca/inventory.toml, as the default for later commands.
    /// The initial default is 365.
    #[arg(
        long,
        value_name = "DAYS",
        value_parser = value_parser!(u16).range(1..=i64::from(MAX_DAYS)),
        help_heading = "Certificates"
    )]
    pub(crate) days: Option<u16>,
}

const EXIT_CODES: &str = "\
Exit codes:
  0   success
  64  invalid arguments or input files, or a directory to create exists
  71  cannot write a file or the output";
