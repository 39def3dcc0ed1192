//! Bootstraps a cluster from nodes without state, or waits for the node to be added to an existing cluster.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use openraft::Raft;
use tokio::time::sleep;

use crate::config::NodeAddresses;
use crate::engine::Types;
use crate::peer::{Answer, Candidate, HandshakeError, Outside, Request};
use crate::record::Member;
use crate::state::Machine;

/// The interval between attempts.
const PAUSE: Duration = Duration::from_millis(250);
/// After this many attempts that find an existing cluster, the node logs that it needs to be added.
const PATIENCE: u32 = 8;
/// The timeout for a peer's response.
const ANSWER: Duration = Duration::from_secs(5);

/// Runs until this node belongs to a cluster. Returns an error message if the node turns out to have lost its
/// state.
///
/// The node with the lowest id bootstraps the cluster, once all listed nodes are reachable, have no state and
/// list the same nodes. A cluster is therefore bootstrapped only once: a member that later starts without
/// state is recognized by its peers. An outdated cluster file may omit those peers, so each node first waits
/// briefly for an existing cluster to contact it.
pub(super) async fn found(
    raft: Raft<Types, Machine>,
    outside: Arc<Outside>,
    candidate: Arc<Candidate>,
) -> Option<String> {
    let me = outside.acquaintance.me.id;
    let is_founder = candidate.founders.first().is_some_and(|&(first, ..)| first == me);
    let mut told = String::new();
    // During a bootstrap, other nodes may become members just before this one does.
    let mut uninvited = 0;
    while let Ok(false) = raft.is_initialized().await {
        let missing = match gather(&outside, &candidate, is_founder).await {
            Ok(members) => match raft.initialize(members).await {
                Ok(()) => {
                    tracing::info!(cluster = %outside.acquaintance.cluster, "bootstrapped the cluster");
                    return None;
                }
                Err(error) => error.to_string(),
            },
            Err(Missing::Another(why)) => why,
            Err(Missing::State) => return Some(without_state(&outside)),
            Err(Missing::Invitation) if uninvited < PATIENCE => {
                uninvited += 1;
                sleep(PAUSE).await;
                continue;
            }
            Err(Missing::Invitation) => {
                let peer = &candidate.member.peer_address;
                format!(
                    "the cluster already exists; to add this node: ticketing cluster add {me} {peer}; to \
                     replace a failed node: ticketing cluster replace LOST-ID {me}"
                )
            }
        };
        if missing != told {
            tracing::info!(waiting_for = %missing, "this node has not joined a cluster yet");
            told = missing;
        }
        sleep(PAUSE).await;
    }
    None
}

/// The reason why a node cannot bootstrap a cluster.
enum Missing {
    /// A node is unreachable or not ready.
    Another(String),
    /// This node has lost the state with which it joined.
    State,
    /// The cluster already exists and must add this node.
    Invitation,
}

/// Returns the recovery instructions for a node that has lost its state.
pub(super) fn without_state(outside: &Outside) -> String {
    let (me, cluster) = (outside.acquaintance.me.id, &outside.acquaintance.cluster);
    format!(
        "node {me} of cluster {cluster:?} does not have the state with which it joined; check the state \
         directory. If the state is lost, give the node a new id in the cluster file, start it with that \
         id and an empty state directory, and run `ticketing cluster replace {me} NEW-ID`"
    )
}

/// Returns the initial members, if all are ready and this node is the one that bootstraps.
async fn gather(
    outside: &Outside,
    candidate: &Candidate,
    is_founder: bool,
) -> Result<BTreeMap<u64, Member>, Missing> {
    let Candidate { member, founders, .. } = candidate;
    let me = outside.acquaintance.me.id;
    let mut members = BTreeMap::new();
    let mut missing = candidate.check_founding().map_err(|why| format!("this node: {why}"));
    for (id, peer, _) in founders {
        if *id == me {
            members.insert(me, member.clone());
            continue;
        }
        let ask = Request::Found { nodes: founders.clone() };
        let fault = match outside.ask(peer, ask, ANSWER).await {
            Ok((found, Answer::Willing(member))) if found.id == *id => {
                members.insert(*id, member);
                continue;
            }
            Ok((found, Answer::Willing(_))) => format!("found node {} at that address instead", found.id),
            Ok((_, Answer::Member)) => return Err(Missing::Invitation),
            Ok((_, Answer::Refused(why))) => why,
            Ok(_) => "unexpected response".to_owned(),
            Err(HandshakeError::WithoutState(_)) => return Err(Missing::State),
            Err(error) => error.to_string(),
        };
        missing = missing.and(Err(format!("node {id} at {peer}: {fault}")));
    }
    missing.map_err(Missing::Another)?;
    match founders.first() {
        Some((first, ..)) if !is_founder => {
            Err(Missing::Another(format!("node {first} to bootstrap the cluster")))
        }
        _ => Ok(members),
    }
}

/// Returns each node's id, peer address and client address, sorted so that peers can compare their lists.
pub(super) fn founders(nodes: &[NodeAddresses]) -> Vec<(u64, String, String)> {
    let mut founders: Vec<_> =
        nodes.iter().map(|node| (node.id, node.peer.clone(), node.client.clone())).collect();
    founders.sort_unstable();
    founders
}
