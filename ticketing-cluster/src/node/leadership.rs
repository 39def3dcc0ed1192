//! Tracks this node's role, and starts a leader epoch when the node is elected.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::{Instant as _, Membership, Raft, ServerState};
use ticketing_proto::id::Token;
use tokio::sync::{Notify, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Duration, Instant, MissedTickBehavior, interval};
use tokio_util::sync::DropGuard;

use super::changes::ServerChanges;
use super::context::NodeContext;
use super::proposals::{Leadership, Proposals};
use super::role::Role;
use crate::peer::{HandshakeContext, LeaderContact};
use crate::raft_types::TypeConfig;
use crate::record::{Change, Member};
use crate::state::{Observation, StateMachine};

/// An idle leader appends an empty entry at this interval. Readiness depends on these commits (`CL-13`).
pub(super) const IDLE_ENTRY_INTERVAL: Duration = Duration::from_secs(2);

/// Keeps the role up to date until Raft stops.
pub(super) struct RoleTracker {
    pub(super) raft: Raft<TypeConfig, StateMachine>,
    pub(super) proposals: Arc<Proposals>,
    pub(super) handshake: Arc<HandshakeContext>,
    /// The lowest token that this node issues as the leader.
    pub(super) least_token: Option<Token>,
    pub(super) leaders_seen: Arc<AtomicU64>,
    /// The term of the last leader counted in `leaders_seen`.
    pub(super) last_term: u64,
    /// Receives the error message if the node turns out to have lost its state.
    pub(super) fatal_error: oneshot::Receiver<String>,
    /// A leader that has been silent for this long is no longer reported.
    pub(super) election_timeout: Duration,
    pub(super) leader_contact: Arc<LeaderContact>,
    /// Whether the warning that this node may have been removed has been logged.
    pub(super) is_removed: bool,
    pub(super) role: watch::Sender<Role>,
    pub(super) role_changed: Arc<Notify>,
    /// Signals that the role is final.
    pub(super) _stopped: DropGuard,
}

impl RoleTracker {
    pub(super) async fn run(mut self, context: Arc<NodeContext>) {
        let state = &context.state;
        let mut server = ServerChanges::new(&self.raft);
        let mut data = self.raft.data_metrics();
        let mut ticks = interval(context.timing.lease().min(IDLE_ENTRY_INTERVAL) / 4);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut is_elected = false;
        let mut idle_entry = JoinSet::new();
        let mut fatal_error = None;
        loop {
            tokio::select! {
                biased;
                Ok(why) = &mut self.fatal_error, if !self.fatal_error.is_terminated() => {
                    fatal_error = Some(why);
                    break;
                }
                changed = server.changed() => if changed.is_err() { break },
                () = self.proposals.aborted.notified() => {
                    tracing::warn!("a proposal was rejected or timed out; ending the leader epoch");
                    self.set_role(Role::NoLeader);
                }
                // A new leader waits for the first acknowledgement from a quorum.
                _ = data.changed(), if is_elected => {}
                _ = ticks.tick() => {}
            }
            self.handshake.require_level(state.level());
            is_elected = self.update_role(&context).await;
            self.inform_witness(&context);
            let term = self.raft.server_metrics().borrow_watched().vote.leader_id.term;
            if state.wants_snapshot() {
                drop(self.raft.trigger().snapshot().await);
            }
            let is_idle = !state.is_current(term, IDLE_ENTRY_INTERVAL);
            if is_idle && idle_entry.is_empty() && matches!(*self.role.borrow(), Role::Leading { .. }) {
                let raft = self.raft.clone();
                idle_entry.spawn(async move { drop(raft.write_blank().await) });
            }
            while idle_entry.try_join_next().is_some() {}
        }
        self.proposals.end();
        self.set_role(match (fatal_error, &self.raft.metrics().borrow_watched().running_state) {
            (Some(why), _) => Role::WithoutState { why },
            (None, Ok(())) => Role::Stopped { why: "the node was shut down".to_owned() },
            (None, Err(error)) => Role::Stopped { why: error.to_string() },
        });
    }

    /// Updates the role. Returns `true` if this node is elected but not yet acknowledged by a quorum.
    async fn update_role(&mut self, context: &NodeContext) -> bool {
        let server = self.raft.server_metrics().borrow_watched().clone();
        let term = server.vote.leader_id.term;
        if server.vote.committed && term != self.last_term {
            self.last_term = term;
            self.leaders_seen.fetch_add(1, Ordering::Relaxed);
        }
        let members = server.membership_config.membership();
        self.handshake.set_members(members.nodes().map(|(&id, member)| (id, member.instance)));
        let is_elected = server.state == ServerState::Leader;
        if is_elected && context.has_quorum() {
            let is_leading = matches!(*self.role.borrow(), Role::Leading { .. });
            let proposed = members.nodes().map(|(_, member)| member.first_token);
            let change = Change::Lead {
                first_token: proposed.max().unwrap_or_default(),
                least_token: self.least_token.map_or(0, Token::value),
            };
            if !is_leading && let Some(leadership) = self.begin_epoch(context, term, change).await {
                self.set_role(Role::Leading { leadership });
            }
            return false;
        }
        self.proposals.end();
        let recent_leader = self.leader_contact.within(self.election_timeout);
        let leader =
            server.current_leader.filter(|&leader| leader != server.id && recent_leader == Some(leader));
        let removed = members.get_node(&server.id);
        let removed = removed.filter(|_| leader.is_none() && is_removed(members, server.id));
        if let Some(Member { peer_address, .. }) = removed.filter(|_| !self.is_removed) {
            tracing::warn!(
                "this node lost contact with the cluster while being removed; run `ticketing cluster \
                 status` on another node. If this node is not listed, stop it. To rejoin, start it with a \
                 new id and an empty state directory, then run `ticketing cluster add NEW-ID \
                 {peer_address}`"
            );
        }
        self.is_removed = removed.is_some();
        self.set_role(match leader.and_then(|leader| members.get_node(&leader)) {
            Some(leader) => Role::Following { leader: leader.client_address.clone() },
            None => Role::NoLeader,
        });
        is_elected
    }

    /// Tells the witness who leads the current term, and how far this node has got.
    fn inform_witness(&self, context: &NodeContext) {
        let vote = self.raft.server_metrics().borrow_watched().vote;
        let is_leading = matches!(*self.role.borrow(), Role::Leading { .. });
        let observation = Observation {
            member: *self.raft.node_id(),
            term: vote.leader_id.term,
            led_until: is_leading.then(|| context.state.applied_index()),
            at: Instant::now(),
            round_trip: Duration::ZERO,
        };
        let mut witness = context.state.witness();
        if vote.committed {
            witness.set_leader(vote.leader_id.term, vote.leader_id.voted_for);
        }
        witness.add(observation);
    }

    /// Commits the first entry of a leader epoch. Gives up if the term ends, so that clients learn of the
    /// next leader promptly.
    async fn begin_epoch(&self, context: &NodeContext, term: u64, change: Change) -> Option<Leadership> {
        let mut server = self.raft.server_metrics();
        let begin = async {
            context.reach_serving_level(term).await.then_some(())?;
            context.commit_seeds(term).await.then_some(())?;
            self.proposals.lead(term, change).await
        };
        let deposed = async {
            while server.borrow_watched().vote.leader_id.term == term && server.changed().await.is_ok() {}
        };
        tokio::select! {
            biased;
            () = deposed => None,
            leadership = begin => leadership,
        }
    }

    fn set_role(&self, role: Role) {
        let is_new = self.role.send_if_modified(|current| {
            let is_new = *current != role;
            if is_new {
                match &role {
                    Role::Leading { .. } => tracing::info!("this node is the leader"),
                    Role::Following { leader } => tracing::info!(%leader, "following the leader"),
                    Role::NoLeader => tracing::info!("no leader is known"),
                    // The caller of `drive` reports the reason.
                    Role::Stopped { .. } | Role::WithoutState { .. } => {}
                }
                *current = role;
            }
            is_new
        });
        if is_new {
            self.role_changed.notify_waiters();
        }
    }
}

impl NodeContext {
    /// Returns whether a quorum has acknowledged this node as its leader within the leader lease.
    pub(super) fn has_quorum(&self) -> bool {
        let server = self.raft.server_metrics();
        let is_alone = {
            let server = server.borrow_watched();
            server.membership_config.voter_ids().eq([server.id])
        };
        let data = self.raft.data_metrics();
        let data = data.borrow_watched();
        is_alone || data.last_quorum_acked.as_ref().is_some_and(|acked| acked.elapsed() < self.timing.lease())
    }
}

/// Returns whether a node is among the old voters of a joint configuration but not among the new ones. A
/// removed node may never receive the final configuration.
fn is_removed(members: &Membership<u64, Member>, id: u64) -> bool {
    let voters = members.get_joint_config();
    voters.first().is_some_and(|earlier| earlier.contains(&id))
        && voters.last().is_some_and(|later| !later.contains(&id))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::{Member, Membership};

    #[test]
    fn a_node_only_among_the_old_voters_counts_as_removed() {
        let is_removed = |voters: &[&[u64]], id| {
            let voters = voters.iter().map(|ids| ids.iter().copied().collect()).collect();
            let nodes: BTreeMap<_, _> = (1..=4).map(|id| (id, Member::default())).collect();
            super::is_removed(&Membership::new(voters, nodes).unwrap(), id)
        };
        assert!(is_removed(&[&[1, 2, 3], &[1, 2]], 3));
        assert!(!is_removed(&[&[1, 2, 3], &[1, 2]], 2) && !is_removed(&[&[1, 2], &[1, 2, 3]], 3));
        assert!(!is_removed(&[&[1, 2, 3]], 3) && !is_removed(&[&[1, 2, 3]], 4), "a voter and a learner");
    }
}
