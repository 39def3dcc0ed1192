//! A node without state: it founds its cluster with others, once, or waits until it is added to one.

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

/// Between two looks at who is there.
const PAUSE: Duration = Duration::from_millis(250);
/// So many looks show that a cluster does not wait for this node.
const PATIENCE: u32 = 8;
/// For how long another node is waited for.
const ANSWER: Duration = Duration::from_secs(5);

/// Has this node founded its cluster, if it is to: the one with the lowest id does it, when all others are there, have no
/// state, and know the same nodes. So it takes place once; and whoever has no state later on has lost it, and is not
/// believed that it never had any: then this says what is to be done, and the node can't go on. A file may be older than the
/// cluster, and lack the very nodes that would say so: hence each waits a moment whether one of them looks for it.
pub(super) async fn found(
    raft: Raft<Types, Machine>,
    outside: Arc<Outside>,
    candidate: Arc<Candidate>,
) -> Option<String> {
    let me = outside.acquaintance.me.id;
    let is_founder = candidate.founders.first().is_some_and(|&(first, ..)| first == me);
    let mut told = String::new();
    // Whoever is just being founded hears of it a little later than others.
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

/// What keeps a node from founding a cluster.
enum Missing {
    /// Another node, or something that it lacks.
    Another(String),
    /// The state with which this node once joined.
    State,
    /// There is a cluster, which has to add this node.
    Invitation,
}

/// What is to be done with a node that has another state than it should.
pub(super) fn without_state(outside: &Outside) -> String {
    let (me, cluster) = (outside.acquaintance.me.id, &outside.acquaintance.cluster);
    format!(
        "node {me} of cluster {cluster:?} does not have the state with which it joined; check the state \
         directory. If the state is lost, give the node a new id in the cluster file, start it with that \
         id and an empty state directory, and run `ticketing cluster replace {me} NEW-ID`"
    )
}

/// All nodes as members, if all are ready.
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

/// The nodes as they are compared, in the order of their ids.
pub(super) fn founders(nodes: &[NodeAddresses]) -> Vec<(u64, String, String)> {
    let mut founders: Vec<_> =
        nodes.iter().map(|node| (node.id, node.peer.clone(), node.client.clone())).collect();
    founders.sort_unstable();
    founders
}
