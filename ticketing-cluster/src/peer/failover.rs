//! Elections that do not wait for the election timeout, because a quorum has lost the leader.
//!
//! A follower has lost the leader if the leader's connections have closed, as they do when its process exits, or
//! while the leader is a [`Suspect`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::{join, join_all, ready};
use futures_util::stream::FuturesUnordered;
use openraft::Raft;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::raft::TransferLeaderRequest;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::link::{CONNECT_ROUND_TRIPS, Link, PeerConnector};
use super::message::{Request, Response};
use super::suspicion::{Suspect, Suspicion};
use crate::environment::Probe;
use crate::log::Log;
use crate::raft_types::{RaftVote, TypeConfig};
use crate::record::Place;
use crate::state::StateMachine;

/// How long the first follower waits after losing the leader. Each further follower waits this much longer,
/// because simultaneous candidates would split the vote.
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

    fn contains(&self, id: u64) -> bool {
        self.0.lock().expect("not poisoned").contains_key(&id)
    }
}

/// Tracks whether this node has lost the leader, and starts an election if a quorum has.
pub(crate) struct Failover {
    raft: Raft<TypeConfig, StateMachine>,
    connector: Arc<PeerConnector>,
    log: Log,
    probe: Option<Arc<dyn Probe>>,
    pub(super) callers: IncomingPeers,
    suspicion: Mutex<Suspicion>,
    /// Notified after each round of probes.
    rounds: Notify,
}

impl Failover {
    pub(crate) fn new(
        raft: Raft<TypeConfig, StateMachine>,
        connector: Arc<PeerConnector>,
        log: Log,
        probe: Option<Arc<dyn Probe>>,
        suspicion: Suspicion,
    ) -> Self {
        let callers = IncomingPeers::default();
        Self { raft, connector, log, probe, callers, suspicion: Mutex::new(suspicion), rounds: Notify::new() }
    }

    pub(crate) fn suspicion(&self) -> MutexGuard<'_, Suspicion> {
        self.suspicion.lock().expect("not poisoned")
    }

    /// Records a round of probes. Each round that ends with a suspect leads to another attempt to replace it.
    pub(crate) fn record_round(&self, prompt: BTreeSet<u64>, voter_sets: &[BTreeSet<u64>]) {
        let sync_latency = self.log.sync_latency();
        self.suspicion().record(prompt, voter_sets, sync_latency);
        self.rounds.notify_one();
    }

    /// Tries to replace each suspect. Runs until it is dropped.
    pub(crate) async fn replace_suspects(&self) {
        loop {
            self.rounds.notified().await;
            let Some(suspect) = self.suspicion().suspect() else { continue };
            self.replace_if_lost(suspect.leader).await;
        }
    }

    /// Answers a `candidate` whose log ends at `last`. Returns whether this node has lost `leader` too, and would vote
    /// for the candidate. Without `last`, the question is a [reminder](Self::remind_voters).
    pub(super) fn confirm_loss(&self, candidate: u64, leader: u64, last: Option<Place>) -> bool {
        let members = Arc::clone(&self.raft.server_metrics().borrow_watched().membership_config);
        let needs = members.voter_ids().count() / 2;
        let is_supported = self.suspicion().support(Instant::now(), candidate, leader, needs);
        if is_supported && last.is_none() {
            self.suspicion().await_campaign();
        }
        (is_supported || !self.callers.contains(leader)) && last >= self.last_entry()
    }

    /// Waits until entries from `leader` may be appended.
    pub(super) async fn admit_entries(&self, leader: u64) {
        let mut hold = self.suspicion().held_until(Instant::now(), leader);
        while let Some(until) = hold {
            sleep_until(until).await;
            hold = self.suspicion().campaign_until(Instant::now(), leader);
        }
    }

    /// Starts an election if `leader` is the current leader and a quorum has lost it.
    ///
    /// Followers take turns, and one campaigns only if a quorum would vote for it: a failed campaign would waste
    /// the term and delay a better candidate. A leader that only a minority has lost stays in place.
    pub(super) async fn replace_if_lost(&self, leader: u64) {
        let seen = self.raft.server_metrics().borrow_watched().clone();
        let is_leader_lost = || {
            let leads = self.raft.server_metrics().borrow_watched().current_leader;
            leads == Some(leader) && self.has_lost(leader)
        };
        if !is_leader_lost() {
            return;
        }
        let members = seen.membership_config.membership();
        let voters: Vec<u64> = members.voter_ids().filter(|&id| id != leader).collect();
        let Some(rank) = voters.iter().position(|&id| id == seen.id) else { return };
        let rank = rank + if self.connector.resignation.is_recent() { voters.len() } else { 0 };
        let rank = u32::try_from(rank).unwrap_or(u32::MAX - 1);
        // A disconnected leader that is still running needs time to reconnect. A suspect's link does not matter.
        let round_trips = self.connector.round_trips().into_iter();
        let round_trips = round_trips.filter(|&(id, _)| self.suspicion_of(id).is_none());
        let round_trip = round_trips.map(|(_, time)| time).max().unwrap_or_default();
        let turn = (TURN + CONNECT_ROUND_TRIPS * round_trip) * (1 + rank);
        // An earlier candidate requests votes only after it has synced its own, which may wait for another fsync. Half
        // a turn covers that on a fast disk. The election timer still runs, and so bounds the delay.
        let disk_delay = (2 * self.log.sync_latency()).saturating_sub(TURN / 2);
        let mut pause = turn + rank * disk_delay;
        let others = members.nodes().filter(|&(id, _)| *id != seen.id && voters.contains(id));
        let others: Vec<_> = others.map(|(&id, member)| self.connector.link(id, member)).collect();
        let needed = members.voter_ids().count() / 2;
        for round in 1..=ROUNDS {
            sleep(pause).await;
            pause = 10 * turn;
            if !is_leader_lost() {
                return;
            }
            let within = round * TURN + (CONNECT_ROUND_TRIPS + 2) * round_trip;
            let mut is_confirmed = self.ask(&others, needed, leader, within).await;
            if !is_confirmed && self.suspicion_of(leader).is_some() {
                // The others now hold back the suspect's entries, so this node's log may have caught up with theirs.
                is_confirmed = self.ask(&others, needed, leader, within).await;
            }
            if is_confirmed && is_leader_lost() {
                self.report_election(leader);
                join(self.remind_voters(&others, leader), self.campaign(seen.vote)).await;
                return;
            }
        }
    }

    /// Keeps a suspect's entries held back while this node syncs its vote, which may wait for another fsync. The voters
    /// would otherwise accept entries before the request for their votes, and then refuse this shorter log.
    async fn remind_voters(&self, voters: &[Arc<Link>], leader: u64) {
        if self.suspicion_of(leader).is_none() {
            return;
        }
        let interval = self.suspicion().reminder_interval();
        let mut next = Instant::now();
        let synced = next + 2 * self.log.sync_latency();
        while next <= synced {
            sleep_until(next).await;
            next += interval;
            let reminders = voters.iter().map(|link| link.call(Request::LeaderLost { leader, last: None }));
            drop(timeout_at(next, join_all(reminders)).await);
        }
    }

    /// Returns whether `needed` of these voters confirm the loss of `leader` `within` this time.
    async fn ask(&self, voters: &[Arc<Link>], needed: usize, leader: u64, within: Duration) -> bool {
        let last = self.last_entry();
        let queries =
            voters.iter().map(|link| timeout(within, link.call(Request::LeaderLost { leader, last })));
        let queries: FuturesUnordered<_> = queries.collect();
        let confirmations =
            queries.filter(|response| ready(matches!(response, Ok(Ok(Response::LeaderLost(true))))));
        confirmations.take(needed).count().await == needed
    }

    /// Campaigns as if the leader with this `vote` had transferred its role, so that voters do not wait for the
    /// leader lease to expire.
    pub(crate) async fn campaign(&self, vote: RaftVote) {
        let request = TransferLeaderRequest::new(vote, *self.raft.node_id(), None);
        match self.raft.handle_transfer_leader(request).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::info!(%error, "Raft rejected the start of the election"),
            Err(error) => tracing::debug!(%error, "cannot start an election because Raft has stopped"),
        }
    }

    fn report_election(&self, leader: u64) {
        let Some(Suspect { late_replies, probes, .. }) = self.suspicion_of(leader) else {
            return tracing::info!(leader, "the leader disconnected from a quorum; starting an election");
        };
        tracing::warn!(
            "slow leader: node {leader} answered {late_replies} of the last {probes} probes late, while a quorum of \
             followers answered all in time; starting an election; check the link and the CPU of node {leader}"
        );
        if let Some(probe) = &self.probe {
            probe.replacing_suspect(leader);
        }
    }

    fn has_lost(&self, leader: u64) -> bool {
        !self.callers.contains(leader) || self.suspicion_of(leader).is_some()
    }

    fn suspicion_of(&self, node: u64) -> Option<Suspect> {
        self.suspicion().suspect().filter(|suspect| suspect.leader == node)
    }

    /// Returns the last entry in this node's log.
    fn last_entry(&self) -> Option<Place> {
        self.raft.data_metrics().borrow_watched().last_log.map(Into::into)
    }
}
