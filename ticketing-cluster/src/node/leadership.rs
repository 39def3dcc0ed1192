//! Tracks this node's role, and starts a leader epoch when the node is elected.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::{Instant as _, Membership, Raft, ServerState};
use ticketing_proto::id::Token;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Duration, MissedTickBehavior, interval};
use tokio_util::sync::DropGuard;

use super::proposals::{Leadership, Proposals};
use super::steward::Steward;
use crate::engine::Types;
use crate::peer::{Acquaintance, Heard};
use crate::record::{Change, Member};
use crate::state::Machine;

/// A node's role in the cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Role {
    /// This node is the leader. All committed entries are applied, and proposals from earlier epochs can no
    /// longer take effect, so only its own proposals change the holds.
    Leading {
        /// The current leader epoch.
        leadership: Leadership,
    },
    /// Another node is the leader.
    Following {
        /// The leader's client address.
        leader: String,
    },
    /// No leader is in contact with this node, or this node was the leader and has lost its quorum.
    NoLeader,
    /// The node was shut down or hit a fatal error. It does not recover by itself.
    Stopped {
        /// The reason.
        why: String,
    },
    /// The node stopped because it has lost the state with which it joined. Restarting does not help.
    WithoutState {
        /// The explanation and the recovery steps.
        why: String,
    },
}

/// An idle leader appends an empty entry at this interval. Readiness depends on these commits (`CL-13`).
pub(super) const BEAT: Duration = Duration::from_secs(2);

/// Keeps the role up to date until Raft stops.
pub(super) struct Observer {
    pub(super) raft: Raft<Types, Machine>,
    pub(super) proposals: Arc<Proposals>,
    pub(super) acquaintance: Arc<Acquaintance>,
    /// The lowest token that this node issues as the leader.
    pub(super) least_token: Option<Token>,
    pub(super) leaders_seen: Arc<AtomicU64>,
    /// The term of the last leader counted in `leaders_seen`.
    pub(super) last_term: u64,
    /// Receives the error message if the node turns out to have lost its state.
    pub(super) hindrance: oneshot::Receiver<String>,
    /// A leader that has been silent for this long is no longer reported.
    pub(super) election_timeout: Duration,
    pub(super) heard: Arc<Heard>,
    /// Whether the warning that this node may have been removed has been logged.
    pub(super) is_removed: bool,
    pub(super) role: watch::Sender<Role>,
    /// Signals that the role is final.
    pub(super) _stopped: DropGuard,
}

impl Observer {
    pub(super) async fn run(mut self, steward: Arc<Steward>) {
        let state = &steward.state;
        let mut server = self.raft.server_metrics();
        let mut data = self.raft.data_metrics();
        let mut look = interval(steward.timing.lease().min(BEAT) / 4);
        look.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut is_elected, mut beat) = (false, JoinSet::new());
        let mut hindrance = None;
        loop {
            tokio::select! {
                biased;
                Ok(why) = &mut self.hindrance, if !self.hindrance.is_terminated() => {
                    hindrance = Some(why);
                    break;
                }
                changed = server.changed() => if changed.is_err() { break },
                () = self.proposals.given_up.notified() => {
                    tracing::warn!("a proposal was rejected or timed out; ending the leader epoch");
                    self.tell(Role::NoLeader);
                }
                // A new leader waits for the first acknowledgement from a quorum.
                _ = data.changed(), if is_elected => {}
                () = state.features_changed() => {}
                _ = look.tick() => {}
            }
            self.acquaintance.require_level(state.level());
            is_elected = self.look(&steward).await;
            let term = self.raft.server_metrics().borrow_watched().vote.leader_id.term;
            if state.wants_snapshot() {
                drop(self.raft.trigger().snapshot().await);
            }
            let is_quiet = !state.is_current(term, BEAT);
            if is_quiet && beat.is_empty() && matches!(*self.role.borrow(), Role::Leading { .. }) {
                let raft = self.raft.clone();
                beat.spawn(async move { drop(raft.write_blank().await) });
            }
            while beat.try_join_next().is_some() {}
        }
        self.proposals.end();
        self.tell(match (hindrance, &self.raft.metrics().borrow_watched().running_state) {
            (Some(why), _) => Role::WithoutState { why },
            (None, Ok(())) => Role::Stopped { why: "the node was shut down".to_owned() },
            (None, Err(error)) => Role::Stopped { why: error.to_string() },
        });
    }

    /// Updates the role. Returns `true` if this node is elected but not yet acknowledged by a quorum.
    async fn look(&mut self, steward: &Steward) -> bool {
        let server = self.raft.server_metrics().borrow_watched().clone();
        let term = server.vote.leader_id.term;
        if server.vote.committed && term != self.last_term {
            self.last_term = term;
            self.leaders_seen.fetch_add(1, Ordering::Relaxed);
        }
        let members = server.membership_config.membership();
        self.acquaintance.know(members.nodes().map(|(&id, member)| (id, member.instance)));
        let is_elected = server.state == ServerState::Leader;
        if is_elected && steward.has_majority() {
            let is_leading = matches!(*self.role.borrow(), Role::Leading { .. });
            let brought = members.nodes().map(|(_, member)| member.first_token);
            let change = Change::Lead {
                first_token: brought.max().unwrap_or_default(),
                least_token: self.least_token.map_or(0, Token::value),
            };
            if !is_leading && let Some(leadership) = self.begin_epoch(steward, term, change).await {
                self.tell(Role::Leading { leadership });
            }
            return false;
        }
        self.proposals.end();
        let heard = self.heard.within(self.election_timeout);
        let leader = server.current_leader.filter(|&leader| leader != server.id && heard == Some(leader));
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
        self.tell(match leader.and_then(|leader| members.get_node(&leader)) {
            Some(leader) => Role::Following { leader: leader.client_address.clone() },
            None => Role::NoLeader,
        });
        is_elected
    }

    /// Commits the first entry of a leader epoch. Gives up if the term ends, so that clients learn of the
    /// next leader promptly.
    async fn begin_epoch(&self, steward: &Steward, term: u64, change: Change) -> Option<Leadership> {
        let mut server = self.raft.server_metrics();
        let begin = async {
            steward.set_initial_level(term).await;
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

    fn tell(&self, role: Role) {
        self.role.send_if_modified(|told| {
            let is_new = *told != role;
            if is_new {
                match &role {
                    Role::Leading { .. } => tracing::info!("this node is the leader"),
                    Role::Following { leader } => tracing::info!(%leader, "following the leader"),
                    Role::NoLeader => tracing::info!("no leader is known"),
                    // The caller of `drive` reports the reason.
                    Role::Stopped { .. } | Role::WithoutState { .. } => {}
                }
                *told = role;
            }
            is_new
        });
    }
}

impl Steward {
    /// Returns whether a quorum has acknowledged this node as its leader within the leader lease.
    pub(super) fn has_majority(&self) -> bool {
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
    fn a_node_was_removed_that_is_among_the_earlier_voters_only() {
        let is_removed = |voters: &[&[u64]], id| {
            let voters = voters.iter().map(|ids| ids.iter().copied().collect()).collect();
            let nodes: BTreeMap<_, _> = (1..=4).map(|id| (id, Member::default())).collect();
            super::is_removed(&Membership::new(voters, nodes).unwrap(), id)
        };
        assert!(is_removed(&[&[1, 2, 3], &[1, 2]], 3));
        assert!(!is_removed(&[&[1, 2, 3], &[1, 2]], 2) && !is_removed(&[&[1, 2], &[1, 2, 3]], 3));
        assert!(
            !is_removed(&[&[1, 2, 3]], 3) && !is_removed(&[&[1, 2, 3]], 4),
            "a member, and one that learns"
        );
    }
}
