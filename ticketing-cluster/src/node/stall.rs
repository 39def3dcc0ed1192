//! Replaces a leader whose heartbeats arrive, but that cannot commit.
//!
//! Heartbeats use their own long-lived connections, so they can keep a leader in place that is unable to open
//! a connection or to send a large message, or that gets its replies too late to count as a quorum. Such a
//! leader resigns by falling silent for a few election timeouts. If no other node can win, the term does not
//! change and replication continues afterwards, so a needless resignation costs little.
//!
//! A new leader also applies nothing while it copies the holds, and resigning discards the copy. A node that is slow
//! to copy therefore resigns only once. If it is elected again before another leader has issued a token, it
//! finishes the copy.

mod rule;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver as _;
use tokio::time::{Instant, sleep};

use self::rule::{Action, CHECK_INTERVAL, Cause, Leader, Limits, Observation, Rule};
use super::context::NodeContext;
use super::role::Role;
use super::status::MemberStatus;

impl NodeContext {
    /// Resigns whenever this node is the leader and cannot commit. Runs until it is dropped.
    pub(super) async fn resign_when_stalled(&self) {
        let limits = Limits::new(self.proposal_timeout, self.timing);
        let mut rule = Rule::new(limits);
        let started = Instant::now();
        loop {
            sleep(CHECK_INTERVAL).await;
            let seen = self.observe(started.elapsed(), &limits);
            match rule.check(&seen) {
                None => {}
                Some(Action::CampaignOnTime) => self.connector.resignation.clear(),
                Some(Action::FinishCopy) => tracing::warn!(
                    "no other leader has issued a token, so this node stays the leader until it has copied the holds"
                ),
                Some(Action::Resign { term, silence, cause, stalled }) => {
                    self.connector.resignation.begin(term, silence);
                    self.explain_resignation(cause, stalled).await;
                }
            }
        }
    }

    fn observe(&self, now: Duration, limits: &Limits) -> Observation {
        let leader = self.replaceable_term().map(|term| self.observe_leader(term, limits));
        Observation { now, last_token: self.state.last_given(), leader }
    }

    fn observe_leader(&self, term: u64, limits: &Limits) -> Leader {
        let applied = self.raft.data_metrics().borrow_watched().last_applied;
        let epoch = match *self.role.borrow() {
            Role::Leading { leadership } => Some(leadership.0),
            _ => None,
        };
        Leader {
            term,
            epoch,
            applied: applied.filter(|entry| entry.leader_id.term == term).map(|entry| entry.index),
            has_committed_batch: self.proposals.has_committed_batch.swap(false, Ordering::Relaxed),
            has_committed_seeds: self.proposals.has_committed_seeds.swap(false, Ordering::Relaxed),
            is_copying: self.state.is_copying(),
            reaches_quorum: self.reaches_quorum(),
            others_are_quorum: self.others_are_quorum(limits.peer_silence),
        }
    }

    async fn explain_resignation(&self, cause: Cause, stalled: Duration) {
        let (symptom, advice) = match cause {
            Cause::SlowCopy => {
                tracing::warn!(
                    "this node has not finished copying the holds after {} s; resigning as the leader, in case \
                     another node is faster; give this node more CPU",
                    stalled.as_secs()
                );
                return;
            }
            Cause::Stuck if self.has_quorum() => (
                "heartbeats reach a quorum, but entries have not committed in time",
                "check name resolution, the firewall and the MTU on this node, and the other nodes' disks",
            ),
            Cause::Stuck => (
                "no quorum has answered in time",
                "`ticketing cluster status` shows which nodes are slow or down",
            ),
        };
        let expired = self.find_expired_certificate().await;
        let advice = expired.as_deref().unwrap_or(advice);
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
