//! Fast failover. When the leader's process exits, its connections close, so followers need not wait for the
//! election timeout.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::ready;
use futures_util::stream::FuturesUnordered;
use openraft::Raft;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::raft::TransferLeaderRequest;
use tokio::time::{sleep, timeout};

use super::link::{CONNECT_ROUND_TRIPS, PeerConnector};
use super::message::{Request, Response};
use crate::log::Log;
use crate::raft_types::TypeConfig;
use crate::record::Place;
use crate::state::StateMachine;

/// How long the first follower waits after losing the leader's connections. Each further follower waits this
/// much longer, because simultaneous candidates would split the vote.
const TURN: Duration = Duration::from_millis(50);
/// The number of times that a follower asks whether the others have also lost the leader. Some notice later
/// than others, and busy ones respond late, so the timeout grows with each round. The rounds are ten turns
/// apart for the first follower, twenty for the second, and so on.
const ROUNDS: u32 = 4;

/// The number of incoming connections from each peer. A running leader is connected to every member.
#[derive(Debug, Default)]
pub(super) struct IncomingPeers(Mutex<BTreeMap<u64, usize>>);

impl IncomingPeers {
    pub(super) fn add(&self, id: u64) {
        *self.0.lock().expect("not poisoned").entry(id).or_default() += 1;
    }

    pub(super) fn remove(&self, id: u64) {
        let mut callers = self.0.lock().expect("not poisoned");
        if let Some(count) = callers.get_mut(&id) {
            *count -= 1;
            if *count == 0 {
                callers.remove(&id);
            }
        }
    }

    pub(super) fn contains(&self, id: u64) -> bool {
        self.0.lock().expect("not poisoned").contains_key(&id)
    }
}

/// Returns the last entry in this node's log.
pub(super) fn last_entry(raft: &Raft<TypeConfig, StateMachine>) -> Option<Place> {
    raft.data_metrics().borrow_watched().last_log.map(Into::into)
}

/// Handles the close of a connection from `leader`. Starts an election if that node was the leader and a
/// quorum has lost it.
///
/// Followers take turns, and one campaigns only if a quorum would vote for it: a failed campaign would waste
/// the term and delay a better candidate. A leader that only a minority has lost stays in place.
pub(super) async fn handle_disconnect(
    raft: &Raft<TypeConfig, StateMachine>,
    connector: &Arc<PeerConnector>,
    callers: &IncomingPeers,
    log: &Log,
    leader: u64,
) {
    let seen = raft.server_metrics().borrow_watched().clone();
    let is_leader_lost = || {
        let leads = raft.server_metrics().borrow_watched().current_leader;
        leads == Some(leader) && !callers.contains(leader)
    };
    let members = seen.membership_config.membership();
    let voters: Vec<u64> = members.voter_ids().filter(|&id| id != leader).collect();
    let Some(rank) = voters.iter().position(|&id| id == seen.id).filter(|_| is_leader_lost()) else { return };
    let rank = rank + if connector.resignation.is_recent() { voters.len() } else { 0 };
    let rank = u32::try_from(rank).unwrap_or(u32::MAX - 1);
    // A leader that is still running needs time to reconnect.
    let round_trip = connector.longest_round_trip();
    let turn = (TURN + CONNECT_ROUND_TRIPS * round_trip) * (1 + rank);
    // An earlier candidate requests votes only after it has synced its own, which may wait for another fsync. Half a
    // turn covers that on a fast disk. The election timer still runs, and so bounds the delay.
    let disk_delay = (2 * log.sync_latency()).saturating_sub(TURN / 2);
    let mut pause = turn + rank * disk_delay;
    for round in 1..=ROUNDS {
        sleep(pause).await;
        pause = 10 * turn;
        if !is_leader_lost() {
            return;
        }
        let others = voters.iter().filter(|&&id| id != seen.id).filter_map(|id| members.get_node(id));
        let last = last_entry(raft);
        let within = round * TURN + (CONNECT_ROUND_TRIPS + 2) * round_trip;
        let queries = others.map(|other| {
            timeout(within, connector.call(&other.peer_address, Request::LeaderLost { leader, last }, within))
        });
        let queries: FuturesUnordered<_> = queries.collect();
        let confirmations =
            queries.filter(|response| ready(matches!(response, Ok(Ok((_, Response::LeaderLost(true)))))));
        let needed = members.voter_ids().count() / 2;
        if confirmations.take(needed).count().await == needed && is_leader_lost() {
            tracing::info!(leader, "the leader disconnected from a quorum; starting an election");
            // Treat this as a leadership transfer, so that voters do not wait for the leader lease to expire.
            let request = TransferLeaderRequest::new(seen.vote, seen.id, None);
            if let Err(error) = raft.handle_transfer_leader(request).await {
                tracing::debug!(%error, "cannot start an election because Raft has stopped");
            }
            return;
        }
    }
}
