//! Replaces a leader whose heartbeats arrive, but that cannot commit.
//!
//! Heartbeats use their own long-lived connections, so they can keep a leader in place that is unable to open
//! a connection or to send a large message, or that gets its replies too late to count as a quorum. Such a
//! leader resigns by falling silent for a few election timeouts. If no other node can win, the term does not
//! change and replication continues afterwards, so a needless resignation costs little.
//!
//! On a lossy link, a leader commits some batches in epochs that are too short to serve its clients. It resigns too
//! once a hold has expired, unless it grants or renews regularly, or another leader is unlikely to do better.
//!
//! A new leader also applies nothing while it copies the holds, and resigning discards the copy. A node that is slow
//! to copy therefore resigns only once. If it is elected again before another leader has issued a token, it
//! finishes the copy.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver as _;
use tokio::time::{Instant, sleep};

use super::context::NodeContext;
use super::leadership::IDLE_ENTRY_INTERVAL;
use super::role::Role;
use super::status::MemberStatus;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How long after its resignation a node that is elected again tolerates short epochs.
const TOLERANCE: Duration = Duration::from_secs(600);

/// This node's last resignation.
struct Resigned {
    term: u64,
    at: Instant,
    /// Whether the node campaigns late only until another leader is elected.
    defers_until_replaced: bool,
}

/// How long a leader has been sending heartbeats without serving.
#[derive(Default)]
struct Stall {
    /// Counted in checks, so that a pause of this process is not blamed on replication.
    duration: Duration,
    /// The part of `duration` since a grant or renewal last committed in time. After it has reached the limit, only
    /// the end of the stall resets it.
    unserved: Duration,
    /// Whether a hold has expired during the stall. If none has, `unserved` may only mean that no client was asking.
    has_expiry: bool,
    /// The part of `duration` since a batch last committed in time, in an epoch too short to end the stall.
    since_batch: Duration,
    /// The part of `duration` since an entry of its term last committed, even if too late to serve.
    since_commit: Duration,
    /// How long the heartbeats have reached no quorum, without interruption.
    without_quorum: Duration,
    /// The end of the silence, if this node has resigned and is still the leader.
    silent_until: Option<Instant>,
    /// Whether the log says that this node is finishing its copy of the holds.
    has_logged_copy: bool,
}

impl Stall {
    /// Counts a check in which a batch has committed in time, in a short epoch.
    fn count_batch(&mut self, has_issued_token: bool, limit: Duration) {
        let is_regular = has_issued_token && self.unserved < limit;
        let unserved = if is_regular { Duration::ZERO } else { self.unserved + CHECK_INTERVAL };
        let duration = self.duration + CHECK_INTERVAL;
        *self = Self { duration, unserved, has_expiry: self.has_expiry, ..Self::default() };
    }

    fn log_copy(&mut self) {
        if !std::mem::replace(&mut self.has_logged_copy, true) {
            tracing::warn!(
                "no other leader has issued a token, so this node stays the leader until it has copied the holds"
            );
        }
    }
}

impl NodeContext {
    /// Resigns whenever this node is the leader and cannot commit. Runs until it is dropped.
    pub(super) async fn resign_when_stalled(&self) {
        // An idle leader appends an entry after one `IDLE_ENTRY_INTERVAL`, or up to a quarter of that later.
        let limit = self.proposal_timeout.saturating_add(2 * IDLE_ENTRY_INTERVAL);
        let mut stall = Stall::default();
        let mut resigned: Option<Resigned> = None;
        let mut last_applied = None;
        let mut last_token = 0;
        let mut last_expiries = 0;
        let mut epoch = (None, Instant::now());
        // The last token at the time when this node resigned during a copy of the holds.
        let mut copy_abandoned_at = None;
        loop {
            sleep(CHECK_INTERVAL).await;
            let expiries = self.state.expiries();
            stall.has_expiry |= expiries > std::mem::replace(&mut last_expiries, expiries);
            let Some(term) = self.replaceable_term() else {
                // A later token shows that a leader can serve.
                copy_abandoned_at.take_if(|token| *token != self.state.last_given());
                // After several leaders' turns to resign, a return no longer suggests that all links are bad.
                resigned.take_if(|last| last.at.elapsed() / 8 > limit);
                if let Some(resigned) = &mut resigned {
                    self.end_deference(resigned);
                }
                stall = Stall::default();
                continue;
            };
            let applied = self.raft.data_metrics().borrow_watched().last_applied;
            let applied = applied.filter(|entry| entry.leader_id.term == term);
            let has_committed = applied > std::mem::replace(&mut last_applied, applied);
            let leadership = match *self.role.borrow() {
                Role::Leading { leadership } => Some(leadership),
                _ => None,
            };
            if leadership.is_none() || leadership != epoch.0 {
                epoch = (leadership, Instant::now());
            }
            let has_committed_batch = self.proposals.has_committed_batch.swap(false, Ordering::Relaxed);
            let has_committed_seeds = self.proposals.has_committed_seeds.swap(false, Ordering::Relaxed);
            // A renewal takes a number from the token counter too.
            let token = self.state.last_given();
            let has_issued_token = token > std::mem::replace(&mut last_token, token);
            // Entries that were in flight must not cancel a resignation.
            if stall.silent_until.is_some_and(|until| Instant::now() < until) {
                continue;
            }
            // The first commits of an epoch prove nothing if a lost quorum or a timeout then ends it.
            let is_healthy = has_committed && epoch.1.elapsed() > self.proposal_timeout;
            if is_healthy || has_committed_seeds {
                self.connector.resignation.clear();
                resigned = None;
                stall = Stall::default();
            } else if has_committed_batch {
                stall.count_batch(has_issued_token, limit);
            } else if !self.reaches_quorum() {
                stall.without_quorum += CHECK_INTERVAL;
                // A partition counts as a stall until its connections time out. Voters that return after a
                // long one need the whole limit to catch up.
                if stall.without_quorum >= self.timing.resignation() {
                    stall = Stall::default();
                }
            } else {
                stall.without_quorum = Duration::ZERO;
                if has_committed {
                    stall.since_commit = Duration::ZERO;
                }
                if copy_abandoned_at.is_some() && self.state.is_copying() {
                    stall.log_copy();
                    continue;
                }
                stall.duration += CHECK_INTERVAL;
                stall.unserved += CHECK_INTERVAL;
                stall.since_batch += CHECK_INTERVAL;
                if !has_committed {
                    stall.since_commit += CHECK_INTERVAL;
                }
            }
            let is_stuck = stall.since_commit.max(stall.since_batch / 2) >= limit;
            // Short epochs count even while no successor is in sight, because a bad link hides healthy peers at times.
            let serves_badly = stall.duration / 2 >= limit && stall.unserved >= limit && stall.has_expiry;
            let should_yield = serves_badly && self.may_have_better_successor(term, resigned.as_ref(), limit);
            if is_stuck || should_yield {
                // If a quorum needs this node, the silence probably only prolongs the outage.
                let silence = if self.others_are_quorum(limit) {
                    self.timing.long_resignation()
                } else {
                    self.timing.resignation()
                };
                self.connector.resignation.begin(term, silence);
                resigned = Some(Resigned { term, at: Instant::now(), defers_until_replaced: !is_stuck });
                let stalled = if is_stuck { stall.since_batch } else { stall.duration };
                let silent_until = Some(Instant::now() + silence);
                if is_stuck && self.state.is_copying() {
                    copy_abandoned_at = Some(self.state.last_given());
                    tracing::warn!(
                        "this node has not finished copying the holds after {} s; resigning as the leader, in case \
                         another node is faster; give this node more CPU",
                        stalled.as_secs()
                    );
                } else {
                    self.explain_resignation(stalled, is_stuck).await;
                }
                stall = Stall { silent_until, ..Stall::default() };
            }
        }
    }

    /// Lets a node that resigned for short epochs campaign on time again, once it has a successor.
    ///
    /// If all links are bad, the successors resign too. Every follower would then campaign late, which prolongs the
    /// outage.
    fn end_deference(&self, resigned: &mut Resigned) {
        if resigned.defers_until_replaced && matches!(*self.role.borrow(), Role::Following { .. }) {
            resigned.defers_until_replaced = false;
            self.connector.resignation.clear();
        }
    }

    async fn explain_resignation(&self, stalled: Duration, is_stuck: bool) {
        let (symptom, advice) = if !is_stuck {
            (
                "every leader epoch has ended early",
                "check this node's link to the other nodes for packet loss and delay, and its CPU",
            )
        } else if self.has_quorum() {
            (
                "heartbeats reach a quorum, but entries have not committed in time",
                "check name resolution, the firewall and the MTU on this node, and the other nodes' disks",
            )
        } else {
            (
                "no quorum has answered in time",
                "`ticketing cluster status` shows which nodes are slow or down",
            )
        };
        let cause = self.find_expired_certificate().await;
        let advice = cause.as_deref().unwrap_or(advice);
        tracing::warn!("{symptom} for {} s; resigning as the leader; {advice}", stalled.as_secs());
    }

    /// Returns the term if this node is the leader and the other voters are enough for a quorum.
    fn replaceable_term(&self) -> Option<u64> {
        let server = self.raft.server_metrics();
        let server = server.borrow_watched();
        let is_replaceable =
            server.state == ServerState::Leader && server.membership_config.voter_ids().count() > 2;
        is_replaceable.then_some(server.vote.leader_id.term)
    }

    /// Returns whether another leader may serve better than one with short epochs.
    ///
    /// A successor that needs this node for its quorum would use the same link. If this node has been elected again
    /// soon after it resigned, the other nodes have had their turn.
    fn may_have_better_successor(&self, term: u64, resigned: Option<&Resigned>, within: Duration) -> bool {
        let has_returned = resigned.is_some_and(|last| last.term < term && last.at.elapsed() < TOLERANCE);
        !has_returned && self.others_are_quorum(within)
    }

    /// Returns whether the peers that are connected or have replied `within` this time can serve without this node.
    fn others_are_quorum(&self, within: Duration) -> bool {
        self.majorities(&self.reached_peers(within)).all(|is_majority| is_majority)
    }

    /// Returns whether heartbeats reach a quorum, however late the replies are. Otherwise they prevent no
    /// election, and a silence would only delay the voters that return.
    fn reaches_quorum(&self) -> bool {
        let mut reached = self.reached_peers(self.timing.lease());
        reached.insert(*self.raft.node_id());
        // During joint consensus, a candidate needs both the old and the new voters, so either can block it.
        self.majorities(&reached).any(|is_majority| is_majority)
    }

    /// Returns the peers that are connected, or have replied `within` this time.
    ///
    /// A peer that is receiving a snapshot does not count, because a new leader would start the transfer again.
    fn reached_peers(&self, within: Duration) -> BTreeSet<u64> {
        let status = self.status();
        let links = self.links();
        let is_reached = |member: &MemberStatus| {
            let Some(link) = links.get(&member.id) else { return false };
            let is_prompt = member.silent_for.is_some_and(|silence| silence < within);
            let is_connected = !link.round_trip().is_zero();
            (is_prompt || is_connected) && !link.is_receiving_snapshot()
        };
        let reached = status.members.iter().filter(|member| member.id != status.id && is_reached(member));
        reached.map(|member| member.id).collect()
    }

    /// Returns whether `nodes` are a majority, for each set of voters. Joint consensus has two.
    fn majorities(&self, nodes: &BTreeSet<u64>) -> impl Iterator<Item = bool> {
        let server = self.raft.server_metrics();
        let voter_sets = server.borrow_watched().membership_config.membership().get_joint_config().clone();
        voter_sets.into_iter().map(|voters| 2 * voters.intersection(nodes).count() > voters.len())
    }
}
