//! The command line of `ticketing cluster`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use crate::operate::args::EndpointArgs;
use crate::provision::args::{InitArgs, IssueArgs, RenewArgs};

/// Set up a cluster, show its health and manage membership.
///
/// `init`, `issue`, `renew` and `adopt` only write files. `status` and the changes use the admin API (`ticketing
/// serve --admin`) of any node, which forwards requests to the leader. Changes require confirmation. The leader
/// rejects a change that would lose quorum.
#[derive(Args, Debug)]
#[command(after_long_help = EXIT_CODES)]
pub(crate) struct ClusterArgs {
    #[command(subcommand)]
    pub(crate) command: ClusterCommand,
}

#[derive(Subcommand, Debug)]
pub(crate) enum ClusterCommand {
    /// Try a temporary three-node cluster on this machine
    ///
    /// Runs three nodes on free loopback ports, without TLS or a client secret. Prints how to take a lock,
    /// open the web UI and kill the leader, and restarts a node that exits. Ctrl-C stops the nodes and
    /// deletes their files.
    Demo,
    Init(InitArgs),
    Issue(IssueArgs),
    Renew(RenewArgs),
    Adopt(AdoptArgs),
    Status(StatusArgs),
    Add(AddArgs),
    Promote(PromoteArgs),
    Remove(RemoveArgs),
    Replace(ReplaceArgs),
    Transfer(TransferArgs),
}

/// Accept a stopped node's state directory after you have moved it.
///
/// A node refuses to start from a copy of its directory. This command accepts one copy, so a later copy is refused
/// again.
///
/// It is safe only if the original has not run since the copy was made, and never runs again. Never adopt a
/// backup: the cluster could grant held locks again and repeat fencing tokens. Replace the node instead.
#[derive(Args, Debug)]
#[command(after_long_help = ADOPT_EXIT_CODES)]
pub(crate) struct AdoptArgs {
    /// The node's state directory, in its new place
    #[arg(long, value_name = "DIR")]
    pub(crate) state_dir: PathBuf,

    /// Skip the confirmation prompt
    #[arg(short, long)]
    pub(crate) yes: bool,
}

/// Show cluster health and check that one node can stop safely.
///
/// Exits with 0 only if the cluster would keep its quorum after any one node stops. This requires a leader,
/// at least three voters, and no membership change in progress. Every voter must be reachable, ready and
/// caught up, and must store a new log entry while the command runs. The command waits up to 5 s for that.
/// Run it before each step of a rolling restart.
///
/// LAG is the number of log entries a node is behind. HEARD is the time since it last responded to the
/// leader. Below the table, lines starting with `!` explain why stopping a node is unsafe. Lines starting
/// with `-` are advice and do not affect the exit code. Neither does the expiry of certificates.
#[derive(Args, Debug)]
#[command(after_long_help = STATUS_EXIT_CODES)]
pub(crate) struct StatusArgs {
    /// Print the admin API's JSON response
    ///
    /// The exit code is the same, and the reasons for a failure go to stderr.
    #[arg(long)]
    pub(crate) json: bool,

    #[command(flatten)]
    pub(crate) endpoint: EndpointArgs,
}

/// Add a running node as a learner.
///
/// First start the node with an unused ID and a cluster file that lists it. A learner receives the Raft log
/// but does not vote until you run `ticketing cluster promote`.
#[derive(Args, Debug)]
#[command(after_long_help = EXIT_CODES)]
pub(crate) struct AddArgs {
    /// ID of the new node
    #[arg(value_name = "ID")]
    pub(crate) id: u64,

    /// The node's `peer` address in the cluster file
    #[arg(value_name = "HOST:PORT")]
    pub(crate) peer: String,

    #[command(flatten)]
    pub(crate) change: ChangeArgs,
}

/// Promote a learner to voter once it has caught up.
#[derive(Args, Debug)]
#[command(after_long_help = EXIT_CODES)]
pub(crate) struct PromoteArgs {
    /// ID of the learner
    #[arg(value_name = "ID")]
    pub(crate) id: u64,

    #[command(flatten)]
    pub(crate) change: ChangeArgs,
}

/// Remove a node permanently.
///
/// Its ID cannot be reused.
#[derive(Args, Debug)]
#[command(after_long_help = EXIT_CODES)]
pub(crate) struct RemoveArgs {
    /// ID of the node to remove
    #[arg(value_name = "ID")]
    pub(crate) id: u64,

    #[command(flatten)]
    pub(crate) change: ChangeArgs,
}

/// Replace a voter with a new node.
///
/// First start the new node with an unused ID and a cluster file that lists it. The command adds it, waits
/// for it to catch up, makes it a voter and permanently removes the old node. If the command is interrupted
/// or its outcome is unknown, check `ticketing cluster status`, and run it again if the old node is still listed.
#[derive(Args, Debug)]
#[command(after_long_help = EXIT_CODES)]
pub(crate) struct ReplaceArgs {
    /// ID of the node to remove
    #[arg(value_name = "OLD-ID")]
    pub(crate) old: u64,

    /// ID of the new node
    #[arg(value_name = "NEW-ID")]
    pub(crate) new: u64,

    /// Peer address of the new node [default: the old node's address]
    #[arg(value_name = "HOST:PORT")]
    pub(crate) peer: Option<String>,

    #[command(flatten)]
    pub(crate) change: ChangeArgs,
}

/// Transfer leadership to another voter.
///
/// Use this before maintenance on the leader's host. Held locks are kept.
#[derive(Args, Debug)]
#[command(after_long_help = EXIT_CODES)]
pub(crate) struct TransferArgs {
    /// ID of the new leader [default: the most up-to-date voter]
    #[arg(value_name = "ID")]
    pub(crate) to: Option<u64>,

    #[command(flatten)]
    pub(crate) change: ChangeArgs,
}

/// Options shared by all cluster changes.
#[derive(Args, Debug)]
pub(crate) struct ChangeArgs {
    /// Skip the confirmation prompt
    #[arg(short, long)]
    pub(crate) yes: bool,

    #[command(flatten)]
    pub(crate) endpoint: EndpointArgs,
}

const EXIT_CODES: &str = "\
Exit codes:
  0   success
  64  invalid arguments or environment
  69  the admin API is unreachable
  70  unexpected response
  71  cannot write the output
  75  the change was rejected, or you declined the prompt
  76  the outcome is unknown; check `ticketing cluster status`
  77  wrong or missing admin token, or the server's certificate was rejected";

const ADOPT_EXIT_CODES: &str = "\
Exit codes:
  0   the directory was adopted, or did not need it
  64  invalid arguments, or the directory is not a node's
  71  the node is running, or the directory cannot be read or written
  75  you declined the prompt";

const STATUS_EXIT_CODES: &str = "\
Exit codes:
  0   any one node can stop without loss of quorum
  64  invalid arguments or environment
  69  the admin API is unreachable
  70  unexpected response
  71  cannot write the output
  75  a voter is unhealthy, stopping a node could lose quorum, or the server is
      not a cluster member
  76  the queried node is shutting down
  77  wrong or missing admin token, or the server's certificate was rejected";
