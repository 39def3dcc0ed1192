//! A node's status, for operators (`CL-13`).

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::Instant as _;
use openraft::async_runtime::watch::WatchReceiver as _;
use ticketing_proto::histogram::Histogram;

use super::addresses;
use super::context::NodeContext;
use super::role::Role;
use crate::peer::PeerTls;
use crate::record::{MAX_LEVEL, Member};

/// A node is not ready if it has applied no entry of the current term for this long.
const READINESS_WINDOW: Duration = Duration::from_secs(5);

/// The cluster as one node sees it.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Status {
    /// This node's id.
    pub id: u64,
    /// This node's role.
    pub role: Role,
    /// Whether the node knows a leader and has applied an entry of that leader's term in the last 5 seconds
    /// (`CL-13`). An idle leader periodically appends an empty entry. A follower must also be able to connect
    /// to the leader.
    pub is_ready: bool,
    /// The Raft term.
    pub term: u64,
    /// The leader's id, if known.
    pub leader: Option<u64>,
    /// The index of the last entry in this node's log.
    pub last_entry: u64,
    /// The index of the last applied entry.
    pub applied: u64,
    /// The last fencing token issued by the applied entries, or the first token minus one if none was issued.
    pub last_token: u64,
    /// The index of the last entry in the latest snapshot.
    pub snapshot: Option<u64>,
    /// The index of the last entry purged from the log. A follower that is further behind is sent the
    /// snapshot.
    pub dropped: Option<u64>,
    /// The size of the Raft log in bytes.
    pub log_len: u64,
    /// The number of this node's proposals in flight.
    pub proposals: u64,
    /// The number of terms with a leader that the node has seen since it started.
    pub leaders_seen: u64,
    /// The latency from appending entries to their fsync, since the node started.
    pub writes: Histogram,
    /// Whether a change of voters is in progress (joint consensus), so that both the old and the new voters
    /// need a quorum.
    pub is_joint: bool,
    /// The members, ordered by id.
    pub members: Vec<MemberStatus>,
    /// Conditions that need an operator's attention, such as a slow disk or peer link. Each is a one-line
    /// message that names the cause and the relevant setting.
    pub warnings: Vec<String>,
    /// The feature level that the node has applied. The level determines which formats the cluster may use,
    /// and rises once all members support a higher one.
    pub feature_level: u32,
    /// The highest feature level that the node's binary supports.
    pub max_feature_level: u32,
    /// When the certificate that the node presents to peers expires, in Unix seconds. `None` without TLS.
    pub peer_certificate_expiry: Option<u64>,
}

/// A member as one node sees it.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct MemberStatus {
    /// The member's id.
    pub id: u64,
    /// The member's addresses.
    pub member: Member,
    /// Whether the member is a voter rather than a learner.
    pub is_voter: bool,
    /// The replication lag in entries. Only the leader reports it.
    pub lag: Option<u64>,
    /// The time since the member last responded. Only the leader reports it.
    pub silent_for: Option<Duration>,
}

impl Status {
    /// Returns the best next leader: the other voter with the least lag.
    pub(crate) fn successor(&self) -> Option<&MemberStatus> {
        let others = self.members.iter().filter(|member| member.is_voter && member.id != self.id);
        others.min_by_key(|member| member.lag.unwrap_or(u64::MAX))
    }
}

impl NodeContext {
    fn warnings(&self) -> Vec<String> {
        let links = self.connector.round_trips().into_iter();
        let disk = self.timing.disk_warning(self.log.sync_latency(), self.connector.longest_round_trip());
        let slow = links.filter_map(|(id, time)| self.timing.link_warning(id, time)).chain(disk);
        let faults = self.connector.clones.warnings().into_iter().chain(self.drifts.warnings());
        let join_blocker = self.join_blocker.borrow().clone().filter(|_| !self.state.has_epoch());
        let import_warning = self.import_warning.borrow().clone();
        let own = [join_blocker, import_warning, self.expiry_warning(), self.connect_failure()];
        faults.chain(own.into_iter().flatten()).chain(slow).collect()
    }

    /// Returns this node's view of the cluster.
    pub(super) fn status(&self) -> Status {
        let metrics = self.raft.metrics().borrow_watched().clone();
        let last_entry = metrics.last_log_index.unwrap_or(0);
        let membership = metrics.membership_config.membership();
        let voters: BTreeSet<u64> = membership.voter_ids().collect();
        let members = membership.nodes().map(|(&id, member)| {
            let replicated = metrics
                .replication
                .as_ref()
                .and_then(|nodes| nodes.get(&id))
                .map(|at| at.as_ref().map_or(0, |at| at.index));
            let heard = metrics.heartbeat.as_ref().and_then(|nodes| nodes.get(&id)).and_then(Option::as_ref);
            MemberStatus {
                id,
                member: member.clone(),
                is_voter: voters.contains(&id),
                lag: replicated.map(|at| last_entry.saturating_sub(at)),
                silent_for: heard.filter(|_| id != metrics.id).map(|heard| heard.elapsed()),
            }
        });
        let role = self.role.borrow().clone();
        let is_led = matches!(role, Role::Leading { .. } | Role::Following { .. });
        let is_current = self.state.is_current(metrics.current_term, READINESS_WINDOW);
        let (log_len, writes) = self.log.usage();
        Status {
            id: metrics.id,
            role,
            is_ready: is_led && is_current && self.connect_failure().is_none(),
            term: metrics.current_term,
            // openraft keeps reporting a leader that has long been silent.
            leader: metrics.current_leader.filter(|_| is_led),
            last_entry,
            applied: metrics.last_applied.map_or(0, |at| at.index),
            last_token: self.state.last_given(),
            snapshot: metrics.snapshot.map(|at| at.index),
            dropped: metrics.purged.map(|at| at.index),
            log_len,
            proposals: self.proposals.in_flight(),
            leaders_seen: self.leaders_seen.load(Ordering::Relaxed),
            writes,
            is_joint: membership.get_joint_config().len() > 1,
            members: members.collect(),
            warnings: [addresses::warnings(&self.listed, membership.nodes()), self.warnings()].concat(),
            feature_level: self.state.level().into(),
            max_feature_level: MAX_LEVEL.into(),
            peer_certificate_expiry: self.connector.tls.as_ref().and_then(PeerTls::expiry),
        }
    }
}
