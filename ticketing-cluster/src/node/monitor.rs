//! Keeps in contact with every member, to measure round trips and clock drift, and to learn hold ages.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join_all, pending};
use openraft::async_runtime::watch::WatchReceiver as _;
use tokio::time::{Instant, sleep, timeout};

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
        let mut probes = BTreeMap::<u64, Probe>::new();
        loop {
            for &id in probes.keys() {
                self.state.ages().forget(id);
            }
            let renewed = self.links().into_iter().map(|(id, link)| {
                (id, Probe { link, warned: probes.get(&id).and_then(|probe| probe.warned) })
            });
            probes = renewed.collect();
            self.peer_time().has_peers = !probes.is_empty();
            let probing = async {
                join_all(probes.iter_mut().map(|(&id, probe)| self.probe(id, probe))).await;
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

    async fn probe(&self, id: u64, Probe { link, warned }: &mut Probe) {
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
            drop(timeout(PROBE_INTERVAL, self.compare_clocks(id, link, is_leader)).await);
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

struct Probe {
    link: Arc<Link>,
    /// When the link was last logged as slow.
    warned: Option<Instant>,
}
