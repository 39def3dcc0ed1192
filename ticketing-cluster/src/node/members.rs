//! Membership changes and their safety checks (`CL-16`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::{ChangeMembers, EntryPayload, Precondition, ServerState};
use ticketing_host::input::check_address;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::changes::ServerChanges;
use super::context::NodeContext;
use super::role::Role;
use super::status::MemberStatus;
use crate::order::MembersError;
use crate::peer::{Request, Response};
use crate::raft_types::{TypeConfig, to_members, to_raft_membership};
use crate::record::Member;

/// The maximum lag, in entries, at which a node can be promoted or receive leadership. A lagging voter can
/// delay commits.
pub const MAX_LAG: u64 = 1000;

/// The timeout for the response of a node that is being added.
const JOIN_TIMEOUT: Duration = Duration::from_secs(5);

/// The timeout for a membership change, which commits one or two entries.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

/// The interval between retries.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

impl NodeContext {
    /// Adds a running node without state as a learner.
    pub(super) async fn add(&self, id: u64, peer: &str) -> Result<(), MembersError> {
        self.check_leading()?;
        if self.member(id).is_some() {
            return Err(MembersError::Refused(format!("node {id} is already a member")));
        }
        let refused =
            |why: &dyn std::fmt::Display| MembersError::Refused(format!("node {id} at {peer}: {why}"));
        check_address(peer).map_err(|why| refused(&why))?;
        // An epoch starts only after all earlier entries are applied, including any that raise the level.
        if !matches!(*self.role.borrow(), Role::Leading { .. }) {
            return Err(MembersError::NotLeading { leader: None });
        }
        let other_node = |found: u64| refused(&format_args!("found node {found} at that address instead"));
        // The handshake would take this node for a copy of itself.
        let me = self.connector.handshake.me.id;
        if self.member(me).is_some_and(|own| own.member.peer_address == peer) {
            return Err(other_node(me));
        }
        self.connector.handshake.require_level(self.state.level());
        let asked = self.connector.call(peer, Request::Join, JOIN_TIMEOUT).await;
        let member = match asked.map_err(|error| refused(&error))? {
            (found, _) if found.id != id => return Err(other_node(found.id)),
            (_, Response::Ready(member)) => member,
            (_, Response::Member) => {
                return Err(refused(
                    &"the node already belongs to a cluster; if that cluster never finished bootstrapping, \
                     restart the node with an empty state directory",
                ));
            }
            (_, Response::Refused(why)) => return Err(refused(&why)),
            _ => return Err(refused(&"unexpected response")),
        };
        if member.peer_address != peer {
            let own = &member.peer_address;
            return Err(refused(&format_args!(
                "the node's cluster file gives its peer address as {own}; use that address"
            )));
        }
        wait_for_change(Instant::now() + CHANGE_TIMEOUT, self.raft.add_learner(id, member, false)).await
    }

    /// Promotes a learner that has caught up.
    pub(super) async fn promote(&self, id: u64) -> Result<(), MembersError> {
        self.check_leading()?;
        if self.member(id).is_some_and(|member| member.is_voter) {
            return Err(MembersError::Refused(format!("node {id} is already a voter")));
        }
        self.change_voters(self.voters().chain([id]).collect(), Some(id)).await
    }

    /// Removes a node. Its id must not be reused.
    pub(super) async fn remove(&self, id: u64) -> Result<(), MembersError> {
        self.check_leading()?;
        let Some(MemberStatus { is_voter, .. }) = self.member(id) else { return Err(unknown(id)) };
        if is_voter {
            return self.change_voters(self.voters().filter(|&voter| voter != id).collect(), None).await;
        }
        self.change(ChangeMembers::RemoveNodes(BTreeSet::from([id]))).await
    }

    /// Promotes the learner `new` and removes the voter `old` in one change, so the number of voters never
    /// drops.
    pub(super) async fn replace(&self, old: u64, new: u64) -> Result<(), MembersError> {
        self.check_leading()?;
        if self.is_joint_leader() {
            return Err(in_progress());
        }
        if self.member(old).is_none() && self.voters().any(|id| id == new) {
            return Err(MembersError::nothing_to_replace(old, new));
        }
        if !self.voters().any(|id| id == old) {
            return Err(MembersError::not_a_voter(old, new));
        }
        if self.voters().any(|id| id == new) {
            let why = format!("node {new} is already a voter; only a learner can replace node {old}");
            return Err(MembersError::Refused(why));
        }
        self.change_voters(self.voters().filter(|&id| id != old).chain([new]).collect(), Some(new)).await
    }

    /// Transfers leadership to a voter and waits until this node follows it. Raft rejects proposals
    /// meanwhile, so drain them first. A transfer to this node succeeds immediately.
    pub(super) async fn transfer(&self, to: u64) -> Result<(), MembersError> {
        self.check_leading()?;
        if to == self.status().id {
            // openraft would step down, and in a single-node cluster never elect a leader again.
            return Ok(());
        }
        let member = self.member(to).filter(|member| member.is_voter);
        let leader = member.ok_or_else(|| unknown(to))?.member.client_address;
        let stopped = |error: openraft::errors::Fatal<TypeConfig>| MembersError::Unknown(error.to_string());
        self.raft.trigger().transfer_leader(to).await.map_err(stopped)?;
        let mut role = self.role.clone();
        let follows = role.wait_for(|role| matches!(role, Role::Following { leader: now } if *now == leader));
        match timeout(self.transfer_timeout(), follows).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err(MembersError::Unknown(format!("node {to} has not become the leader yet"))),
        }
    }

    /// Completes interrupted changes of voters until Raft stops.
    ///
    /// The caller of the first step of joint consensus may have timed out or lost leadership. Until the second
    /// step, commits also need a quorum of the old voters.
    pub(super) async fn complete_changes(&self) {
        let mut server = ServerChanges::new(&self.raft);
        while server.changed().await.is_ok() {
            while self.is_joint_leader() {
                // If the change is still running, let it complete by itself.
                let guard = self.membership_lock.lock().await;
                if self.is_joint_leader()
                    && let Err(error) = self.change(ChangeMembers::AddVoterIds(BTreeSet::new())).await
                {
                    tracing::debug!(%error, "membership change is still incomplete");
                }
                drop(guard);
                sleep(RETRY_INTERVAL).await;
            }
        }
    }

    /// Returns whether this node is the leader and the membership is a joint configuration.
    fn is_joint_leader(&self) -> bool {
        let server = self.raft.server_metrics();
        let server = server.borrow_watched();
        let voters = server.membership_config.membership().get_joint_config();
        server.state == ServerState::Leader && voters.len() > 1
    }

    fn member(&self, id: u64) -> Option<MemberStatus> {
        self.status().members.into_iter().find(|member| member.id == id)
    }

    fn voters(&self) -> impl Iterator<Item = u64> {
        self.status().members.into_iter().filter(|member| member.is_voter).map(|member| member.id)
    }

    pub(super) fn check_leading(&self) -> Result<(), MembersError> {
        match &*self.role.borrow() {
            Role::Leading { .. } => Ok(()),
            Role::Following { leader } => Err(MembersError::NotLeading { leader: Some(leader.clone()) }),
            Role::NoLeader | Role::Stopped { .. } | Role::WithoutState { .. } => {
                Err(MembersError::NotLeading { leader: None })
            }
        }
    }

    /// Fails if a node is unresponsive or lags too far. It would delay commits as a voter, and clients as the
    /// leader.
    pub(super) async fn check_healthy(&self, id: u64) -> Result<(), MembersError> {
        self.check_leading()?;
        let until = Instant::now() + self.query_timeout();
        let address = self.member(id).ok_or_else(|| unknown(id))?.member.peer_address;
        let response = self.query_report(id, &address).await;
        response.map_err(|why| MembersError::Refused(format!("node {id} does not answer: {why}")))?;
        loop {
            match self.check_lag(id) {
                // A new leader does not know its followers' progress yet.
                Err(MembersError::Refused(_)) if Instant::now() < until => sleep(RETRY_INTERVAL).await,
                outcome => return outcome,
            }
        }
    }

    fn check_lag(&self, id: u64) -> Result<(), MembersError> {
        self.check_leading()?;
        match self.member(id).ok_or_else(|| unknown(id))?.lag {
            Some(0..=MAX_LAG) => Ok(()),
            Some(lag) => Err(MembersError::Refused(format!(
                "node {id} is {lag} entries behind, but a voter or leader may be at most {MAX_LAG} \
                 behind; wait until it has caught up"
            ))),
            None => Err(MembersError::Refused(format!(
                "node {id} has not received any entries yet; wait until it has caught up"
            ))),
        }
    }

    /// Fails unless a majority of `voters`, and the `new` voter if any, could acknowledge entries right now
    /// (`CL-16`).
    async fn check_voters(&self, voters: &BTreeSet<u64>, new: Option<u64>) -> Result<(), MembersError> {
        if voters.is_empty() {
            let why = "cannot remove the last voter; add and promote another node first";
            return Err(MembersError::Refused(why.to_owned()));
        }
        let me = self.connector.handshake.me.id;
        let others = voters.iter().filter(|&&id| id != me);
        let checked = join_all(others.map(async |&id| (id, self.check_healthy(id).await))).await;
        self.check_leading()?;
        let unhealthy = checked.into_iter().filter_map(|(id, outcome)| Some((id, outcome.err()?)));
        let mut unhealthy: BTreeMap<u64, MembersError> = unhealthy.collect();
        if let Some(why) = new.and_then(|new| unhealthy.remove(&new)) {
            return Err(why);
        }
        if 2 * unhealthy.len() < voters.len() {
            return Ok(());
        }
        let why: Vec<String> = unhealthy.values().map(ToString::to_string).collect();
        Err(MembersError::Refused(format!(
            "the change would leave {} without a responsive, up-to-date quorum: {}",
            if voters.len() == 1 { "1 voter".to_owned() } else { format!("{} voters", voters.len()) },
            why.join("; "),
        )))
    }

    /// Checks `voters`, of which `new` is still a learner, and changes to them by joint consensus.
    ///
    /// openraft would skip the joint configuration whenever the quorums overlap, but a removed voter receives
    /// no other entry that tells it of the change.
    async fn change_voters(&self, voters: BTreeSet<u64>, new: Option<u64>) -> Result<(), MembersError> {
        let current = Arc::clone(&self.raft.server_metrics().borrow_watched().membership_config);
        let mut joint = to_members(current.membership());
        if joint.voters.len() > 1 {
            return Err(in_progress());
        }
        self.check_voters(&voters, new).await?;
        joint.voters.push(voters.clone());
        let joint = to_raft_membership(joint).map_err(|error| MembersError::Refused(error.to_string()))?;
        let unchanged = Precondition::LastMembershipLogId { last_membership_log_id: *current.log_id() };
        let deadline = Instant::now() + CHANGE_TIMEOUT;
        wait_for_change(deadline, self.raft.append_membership(joint, EntryPayload::Blank, [unchanged]))
            .await?;
        let complete = self.raft.change_membership(ChangeMembers::ReplaceAllVoters(voters), false);
        match wait_for_change(deadline, complete).await {
            Err(MembersError::NotLeading { .. } | MembersError::Refused(_)) => Err(MembersError::Unknown(
                "this node lost leadership during the change; the next leader will complete it".to_owned(),
            )),
            outcome => outcome,
        }
    }

    /// Makes a change that needs only one entry.
    async fn change(&self, change: ChangeMembers<u64, Member>) -> Result<(), MembersError> {
        self.check_leading()?;
        wait_for_change(Instant::now() + CHANGE_TIMEOUT, self.raft.change_membership(change, false)).await
    }
}

fn unknown(id: u64) -> MembersError {
    MembersError::Refused(format!("no such member: {id}; see `ticketing cluster status`"))
}

fn in_progress() -> MembersError {
    MembersError::Refused("another membership change is in progress; wait for it to complete".to_owned())
}

/// Waits for a membership change, with a deadline because it never completes without a quorum.
async fn wait_for_change<T>(
    deadline: Instant,
    change: impl Future<Output = Result<T, RaftError<TypeConfig, ClientWriteError<TypeConfig>>>>,
) -> Result<(), MembersError> {
    let Ok(outcome) = timeout_at(deadline, change).await else {
        return Err(MembersError::Unknown(
            "the change timed out; check that a majority of the voters is running".to_owned(),
        ));
    };
    outcome.map(drop).map_err(|error| match error {
        RaftError::APIError(error) => explain(error),
        RaftError::Fatal(error) => MembersError::Unknown(error.to_string()),
    })
}

/// Translates an error of openraft, many of whose own messages contain debug output.
fn explain(error: ClientWriteError<TypeConfig>) -> MembersError {
    use ChangeMembershipError::{InProgress, UncommittedLeaderLog};

    match error {
        ClientWriteError::ForwardToLeader(to) => {
            MembersError::NotLeading { leader: to.leader_node.map(|leader| leader.client_address) }
        }
        ClientWriteError::LogEntryDiscarded(_) => MembersError::Unknown(
            "the leader changed before the change was committed; see `ticketing cluster status`".to_owned(),
        ),
        ClientWriteError::ChangeMembershipError(InProgress(_)) | ClientWriteError::PreconditionFailed(_) => {
            in_progress()
        }
        ClientWriteError::ChangeMembershipError(UncommittedLeaderLog(_)) => {
            MembersError::NotLeading { leader: None }
        }
        ClientWriteError::ChangeMembershipError(error) => MembersError::Refused(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use openraft::errors::{ForwardToLeader, InProgress};

    use super::*;
    use crate::record::Place;

    #[test]
    fn an_interrupted_change_is_explained_without_debug_output() {
        let discarded =
            explain(ClientWriteError::LogEntryDiscarded(ForwardToLeader::new(2, Member::default())));
        assert_eq!(
            discarded.to_string(),
            "the outcome is unknown: the leader changed before the change was committed; see `ticketing cluster status`"
        );
        let membership_log_id = Some(Place { term: 1, index: 9 }.into());
        let pending = ChangeMembershipError::InProgress(InProgress { committed: None, membership_log_id });
        assert_eq!(explain(ClientWriteError::ChangeMembershipError(pending)), in_progress());
    }
}
