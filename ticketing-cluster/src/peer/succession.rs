//! The end of a leader's process: its connections end with it, so nobody waits until it has been silent for long.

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

use super::link::{CONNECT_ROUND_TRIPS, Outside};
use super::message::{Answer, Request};
use crate::engine::Types;
use crate::record::Place;
use crate::state::Machine;

/// So long a leader may be without a connection before the first of the others looks for votes, and so much later does each
/// further one: two who ask at the same time get none.
const TURN: Duration = Duration::from_millis(50);
/// So often it asks whether the others have lost the leader, too, each time with more patience: some hear of it later than others,
/// and a busy machine answers late. Between two questions are ten turns for the first node, twenty for the second, and so on.
const ROUNDS: u32 = 4;

/// How many connections other nodes have to this one. A leader has one to each.
#[derive(Debug, Default)]
pub(super) struct Callers(Mutex<BTreeMap<u64, usize>>);

impl Callers {
    pub(super) fn come(&self, id: u64) {
        *self.0.lock().expect("nothing panics that has it").entry(id).or_default() += 1;
    }

    pub(super) fn go(&self, id: u64) {
        let mut callers = self.0.lock().expect("nothing panics that has it");
        if let Some(count) = callers.get_mut(&id) {
            *count -= 1;
            if *count == 0 {
                callers.remove(&id);
            }
        }
    }

    pub(super) fn has(&self, id: u64) -> bool {
        self.0.lock().expect("nothing panics that has it").contains_key(&id)
    }
}

/// The last entry in this node's log.
pub(super) fn last_entry(raft: &Raft<Types, Machine>) -> Option<Place> {
    raft.data_metrics().borrow_watched().last_log.map(Into::into)
}

/// A connection of the node `leader` has ended. If it led, and a majority has lost it, this node asks for its votes when it
/// is its turn, unless another one has more: to ask in vain would use up the term, and keep that one from being elected. A
/// leader that only some have lost goes on.
pub(super) async fn succeed(
    raft: &Raft<Types, Machine>,
    outside: &Arc<Outside>,
    callers: &Callers,
    leader: u64,
) {
    let seen = raft.server_metrics().borrow_watched().clone();
    let is_missed = || {
        let leads = raft.server_metrics().borrow_watched().current_leader;
        leads == Some(leader) && !callers.has(leader)
    };
    let members = seen.membership_config.membership();
    let voters: Vec<u64> = members.voter_ids().filter(|&id| id != leader).collect();
    let Some(turn) = voters.iter().position(|&id| id == seen.id).filter(|_| is_missed()) else { return };
    let turn = turn + if outside.resignation.is_recent() { voters.len() } else { 0 };
    // A leader that is still running needs time to reconnect.
    let round_trip = outside.longest_round_trip();
    let turn = (TURN + CONNECT_ROUND_TRIPS * round_trip) * (1 + u32::try_from(turn).unwrap_or(u32::MAX - 1));
    let mut pause = turn;
    for patience in 1..=ROUNDS {
        sleep(pause).await;
        pause = 10 * turn;
        if !is_missed() {
            return;
        }
        let others = voters.iter().filter(|&&id| id != seen.id).filter_map(|id| members.get_node(id));
        let last = last_entry(raft);
        let within = patience * TURN + (CONNECT_ROUND_TRIPS + 2) * round_trip;
        let asked = others.map(|other| {
            timeout(within, outside.ask(&other.peer_address, Request::Miss { leader, last }, within))
        });
        let asked: FuturesUnordered<_> = asked.collect();
        let missing = asked.filter(|answer| ready(matches!(answer, Ok(Ok((_, Answer::Missed(true)))))));
        let most = members.voter_ids().count() / 2;
        if missing.take(most).count().await == most && is_missed() {
            tracing::info!(leader, "the leader disconnected from a quorum; starting an election");
            // As if it had handed over: the others need not wait until its lease is over.
            let request = TransferLeaderRequest::new(seen.vote, seen.id, None);
            if let Err(error) = raft.handle_transfer_leader(request).await {
                tracing::debug!(%error, "cannot start an election because Raft has stopped");
            }
            return;
        }
    }
}
