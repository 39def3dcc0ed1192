//! Keeps in contact with every member, to measure round trips and clock drift, to learn hold ages, and to notice a
//! leader on a bad link.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::{join, join_all, pending};
use openraft::async_runtime::watch::WatchReceiver as _;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};

use super::changes::ServerChanges;
use super::context::NodeContext;
use crate::peer::{Link, Request, Response};
use crate::state::Observation;

const PROBE_INTERVAL: Duration = Duration::from_secs(1);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// How long a restarted leader stays disconnected, so that its followers notice the exit and replace it
/// promptly.
const SUCCESSION_DELAY: Duration = Duration::from_millis(500);

impl NodeContext {
    /// Returns the links to all other members, by id.
    pub(super) fn links(&self) -> BTreeMap<u64, Arc<Link>> {
        let members = Arc::clone(&self.raft.server_metrics().borrow_watched().membership_config);
        let others = members.nodes().filter(|(id, _)| *id != self.raft.node_id());
        others.map(|(&id, member)| (id, self.connector.link(id, member))).collect()
    }

    /// Probes all other members until Raft stops.
    pub(super) async fn monitor_peers(&self) {
        let mut server = ServerChanges::new(&self.raft);
        let vote = self.raft.server_metrics().borrow_watched().vote.leader_id;
        if vote.term > 0 && vote.voted_for == *self.raft.node_id() {
            sleep(SUCCESSION_DELAY).await;
        }
        let mut peers = BTreeMap::<u64, Peer>::new();
        let mut warned = BTreeMap::<u64, Option<Instant>>::new();
        loop {
            for &id in peers.keys() {
                self.state.ages().forget(id);
            }
            self.failover.suspicion().interrupt();
            peers = self.links().into_iter().map(|(id, link)| (id, Peer::new(link))).collect();
            warned = peers.keys().map(|&id| (id, warned.get(&id).copied().flatten())).collect();
            self.peer_time().has_peers = !peers.is_empty();
            let probing = async {
                let probes = warned.iter_mut().map(|(&id, warned)| self.probe(id, &peers[&id], warned));
                join(join_all(probes), self.compare_voters(&peers)).await;
                pending::<()>().await;
            };
            // Starting over after a change of leader or membership also refreshes the hold ages.
            tokio::select! {
                biased;
                changed = server.changed() => if changed.is_err() { return },
                () = probing => {}
            }
        }
    }

    /// Reads the clocks of all other voters at the same moment, round after round, and records which of them
    /// replied promptly. Returns immediately unless this node is a voter that follows a leader.
    async fn compare_voters(&self, peers: &BTreeMap<u64, Peer>) {
        let server = self.raft.server_metrics().borrow_watched().clone();
        let Some(leader) = server.current_leader else { return };
        self.failover.suspicion().set_leader(server.vote.leader_id.term, leader);
        let members = server.membership_config.membership();
        let voters: BTreeSet<u64> = members.voter_ids().collect();
        if leader == server.id || !voters.contains(&server.id) {
            return;
        }
        let mut rounds = interval(self.timing.round_interval());
        rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            rounds.tick().await;
            let others = peers.iter().filter(|(id, _)| voters.contains(id));
            let probes = others.map(|(&id, peer)| async move {
                let within = self.timing.prompt_reply(peer.link.round_trip());
                let probe = self.compare_clocks(id, &peer.link, peer.is_leader.load(Ordering::Relaxed));
                (timeout(within, probe).await == Ok(true)).then_some(id)
            });
            let prompt = join_all(probes).await.into_iter().flatten().chain([server.id]).collect();
            self.failover.record_round(prompt, members.get_joint_config());
        }
    }

    /// Probes one peer. `warned` is when its link was last logged as slow.
    async fn probe(&self, id: u64, peer: &Peer, warned: &mut Option<Instant>) {
        let link = &peer.link;
        let mut learned_at = None;
        let mut is_leader = false;
        loop {
            // Ages are requested again after a snapshot, which has holds but not their ages, after a
            // discount or a lost connection, and when the peer starts to serve as the leader.
            let snapshot = self.raft.data_metrics().borrow_watched().snapshot;
            let occasion = Some((snapshot, self.state.ages().discounts, is_leader));
            let mut is_fresh = false;
            if learned_at != occasion
                && let Ok(Response::Ages(report)) = link.call(Request::Ages).await
            {
                self.state.ages().receive(id, &report);
                learned_at = occasion;
                is_fresh = true;
            }
            // The link records the round trip, even of a late response.
            let asked_at = Instant::now();
            let response = timeout(PROBE_INTERVAL, link.call(Request::Report)).await;
            if matches!(response, Ok(Err(_))) {
                self.state.ages().forget(id);
                learned_at = None;
            }
            // Only the peer itself knows that it has not been deposed.
            is_leader = matches!(&response, Ok(Ok(Response::Report(report))) if report.leader == Some(id));
            peer.is_leader.store(is_leader, Ordering::Relaxed);
            if let Ok(Ok(Response::Report(report))) = response {
                self.state.witness().add(Observation {
                    member: id,
                    term: report.term,
                    led_until: is_leader.then_some(report.applied),
                    at: asked_at,
                    round_trip: link.round_trip(),
                });
            }
            if is_fresh && is_leader {
                self.state.ages().trust(id);
            }
            // Between voters, the rounds of `compare_voters` usually supply the readings.
            let has_reading = self.peer_time().has_reading(id, PROBE_INTERVAL);
            if !has_reading {
                drop(timeout(PROBE_INTERVAL, self.compare_clocks(id, link, is_leader)).await);
            }
            if warned.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL)
                && let Some(warning) = self.timing.link_warning(id, link.round_trip())
            {
                tracing::warn!(peer = id, "{warning}");
                *warned = Some(Instant::now());
            }
            sleep(PROBE_INTERVAL).await;
        }
    }
}

struct Peer {
    link: Arc<Link>,
    /// Whether the peer's last report said that it is the leader.
    is_leader: AtomicBool,
}

impl Peer {
    const fn new(link: Arc<Link>) -> Self {
        Self { link, is_leader: AtomicBool::new(false) }
    }
}
