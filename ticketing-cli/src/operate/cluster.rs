//! `ticketing cluster`.

mod adopt;
pub(crate) mod args;
mod demo;
mod expiry;
mod status;
mod table;

use std::thread;
use std::time::{Duration, Instant};

use ticketing_cluster::{MAX_LAG, MembersError};
use ticketing_program::admin::{Change, Cluster, Member, Order};
use ticketing_program::output;
use ticketing_server::internal::{majority, tolerance};

use self::args::{ChangeArgs, ClusterArgs, ClusterCommand, ReplaceArgs};
use self::status::status;
use super::confirm::{is_confirmed, operator};
use super::endpoint::AdminClient;
use crate::exit::{Failure, NOT_ACQUIRED, say};
use crate::provision;

const PATH: &str = "/api/cluster";
/// The polling interval while a node catches up.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long to wait for a leader before giving up. Most elections take far less.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs the subcommand and returns the exit code.
pub(crate) fn cluster(args: &ClusterArgs) -> Result<u8, Failure> {
    match &args.command {
        ClusterCommand::Demo => demo::demo()?,
        ClusterCommand::Init(args) => provision::init(args)?,
        ClusterCommand::Issue(args) => provision::issue(args)?,
        ClusterCommand::Renew(args) => provision::renew(args)?,
        ClusterCommand::Adopt(args) => adopt::adopt(args)?,
        ClusterCommand::Status(args) => return status(args),
        ClusterCommand::Add(args) => Session::new(&args.change)?.add(args.id, &args.peer)?,
        ClusterCommand::Promote(args) => Session::new(&args.change)?.promote(args.id)?,
        ClusterCommand::Remove(args) => Session::new(&args.change)?.remove(args.id)?,
        ClusterCommand::Replace(args) => Session::new(&args.change)?.replace(args)?,
        ClusterCommand::Transfer(args) => Session::new(&args.change)?.transfer(args.to)?,
    }
    Ok(0)
}

/// The context of one change, including the cluster's state before it.
struct Session {
    endpoint: AdminClient,
    cluster: Cluster,
    skips_prompt: bool,
}

impl Session {
    fn new(args: &ChangeArgs) -> Result<Self, Failure> {
        let endpoint = AdminClient::new(&args.endpoint)?;
        let cluster = endpoint.fetch(PATH)?;
        Ok(Self { endpoint, cluster, skips_prompt: args.yes })
    }

    fn add(&self, id: u64, peer: &str) -> Result<(), Failure> {
        self.confirm(&format!(
            "Node {id} at {peer} will join cluster {} as a learner and receive its state.",
            self.cluster.name
        ))?;
        self.order(Order::Add { id, peer: peer.to_owned() })?;
        output(format_args!(
            "node {id} added as a learner; to make it a voter: ticketing cluster promote {id}\n"
        ))
    }

    fn promote(&self, id: u64) -> Result<(), Failure> {
        self.member(id)?;
        self.confirm(&format!("Node {id} will become a voter. {}.", consequence(self.voters() + 1)))?;
        self.wait_for(id)?;
        self.order(Order::Promote { id })?;
        output(format_args!("node {id} is now a voter\n"))
    }

    fn remove(&self, id: u64) -> Result<(), Failure> {
        let Member { peer, is_voter, .. } = self.member(id)?;
        let left = self.voters() - usize::from(*is_voter);
        self.confirm(&format!("Node {id} at {peer} will be removed permanently. {}.", consequence(left)))?;
        self.order(Order::Remove { id })?;
        output(format_args!("node {id} removed; stop it and delete it from the cluster file\n"))
    }

    fn replace(&self, ReplaceArgs { old, new, peer, .. }: &ReplaceArgs) -> Result<(), Failure> {
        let old = *old;
        let new = *new;
        if self.member(old).is_err() && self.member(new).is_ok_and(|member| member.is_voter) {
            return Err(Failure::new(NOT_ACQUIRED, MembersError::nothing_to_replace(old, new)));
        }
        let Member { peer: there, is_voter, .. } = self.member(old)?;
        // With swapped ids, the leader would refuse only after this command had waited for the lost node.
        if !is_voter {
            return Err(Failure::new(NOT_ACQUIRED, MembersError::not_a_voter(old, new)));
        }
        let peer = peer.as_ref().unwrap_or(there);
        self.confirm(&format!(
            "Node {old} at {there} will be permanently replaced by node {new} at {peer}."
        ))?;
        if self.member(new).is_err() {
            self.order(Order::Add { id: new, peer: peer.clone() })?;
        }
        self.wait_for(new)?;
        self.order(Order::Replace { old, new })?;
        output(format_args!("node {new} replaced node {old}; delete node {old} from the cluster file\n"))
    }

    fn transfer(&self, to: Option<u64>) -> Result<(), Failure> {
        let whom = to.map_or_else(|| "Another node".to_owned(), |to| format!("Node {to}"));
        let now = self.cluster.leader.map_or_default(|leader| format!(" instead of node {leader}"));
        self.confirm(&format!("{whom} will become the leader{now}."))?;
        self.order(Order::Transfer { to })?;
        let (leader, _) = self.wait_for_leader()?;
        if to.map_or(self.cluster.leader == Some(leader), |to| to != leader) {
            let why = format!(
                "the transfer did not last: node {leader} is the leader; see `ticketing cluster status`"
            );
            return Err(Failure::new(NOT_ACQUIRED, why));
        }
        output(format_args!("node {leader} leads\n"))
    }

    /// Waits for an election if necessary. Returns the leader's id and its view of the cluster.
    fn wait_for_leader(&self) -> Result<(u64, Cluster), Failure> {
        let until = Instant::now() + ELECTION_TIMEOUT;
        loop {
            let cluster: Cluster = self.endpoint.fetch(PATH)?;
            if let Some(leader) = cluster.leader {
                return Ok((leader, cluster));
            }
            if Instant::now() >= until {
                let why = "the queried node has no leader; try another node, or check that a majority of \
                 voters is running";
                return Err(Failure::new(NOT_ACQUIRED, why));
            }
            thread::sleep(POLL_INTERVAL / 10);
        }
    }

    fn member(&self, id: u64) -> Result<&Member, Failure> {
        let found = self.cluster.members.iter().find(|member| member.id == id);
        let name = &self.cluster.name;
        found.ok_or_else(|| {
            Failure::new(
                NOT_ACQUIRED,
                format_args!("node {id} is not a member of cluster {name}; see `ticketing cluster status`"),
            )
        })
    }

    fn voters(&self) -> usize {
        self.cluster.members.iter().filter(|member| member.is_voter).count()
    }

    fn confirm(&self, what: &str) -> Result<(), Failure> {
        if self.skips_prompt
            || is_confirmed(&format!("{what} Continue?"), "pass --yes to change the cluster")?
        {
            return Ok(());
        }
        Err(Failure::new(NOT_ACQUIRED, "cancelled; the cluster is unchanged"))
    }

    fn order(&self, change: Order) -> Result<(), Failure> {
        let change = Change { change, by: operator() };
        self.endpoint.post::<Order>(PATH, &change).map(drop)
    }

    /// Waits until a node that was added has caught up.
    fn wait_for(&self, id: u64) -> Result<(), Failure> {
        let mut told = None;
        loop {
            let (_, cluster) = self.wait_for_leader()?;
            let member = cluster.members.iter().find(|member| member.id == id);
            let fault = member.and_then(|member| member.fault.as_ref());
            if let Some(fault) = fault {
                let why = format!("node {id} is unreachable: {fault}");
                return Err(Failure::new(NOT_ACQUIRED, why));
            }
            let lag = member.and_then(|member| member.lag);
            if lag.is_some_and(|lag| lag <= MAX_LAG) {
                return Ok(());
            }
            if lag != told
                && let Some(lag) = lag
            {
                say(format_args!("waiting for node {id} to catch up: {lag} entries behind"));
                told = Some(lag);
            }
            thread::sleep(POLL_INTERVAL);
        }
    }
}

/// Describes the fault tolerance of a cluster with `voters` voters.
fn consequence(voters: usize) -> String {
    let failures = tolerance(voters.saturating_sub(majority(voters)));
    let plural = if voters == 1 { "" } else { "s" };
    format!("With {voters} voter{plural}, the cluster will tolerate {failures}")
}
