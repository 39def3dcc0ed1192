//! One node of a cluster, from its start to its end.

mod founding;
mod leadership;
mod members;
mod proposals;
mod status;
mod steward;
#[cfg(test)]
mod tests;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use openraft::{Config, Raft, SnapshotPolicy};
use ticketing_host::server::Limiter;
use ticketing_proto::id::Token;
use ticketing_proto::lock::Holds;
use tokio::sync::{MutexGuard, Notify, mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

use self::leadership::Observer;
pub use self::leadership::Role;
pub use self::members::MAX_LAG;
use self::proposals::Proposals;
pub use self::proposals::{Leadership, MAX_ENTRY, Proposal};
pub use self::status::{MemberStatus, Status};
pub use self::steward::NodeHandle;
use self::steward::Steward;
pub(crate) use self::steward::{Handover, Handovers};
use crate::config::{ClusterConfigError, NodeConfig, Security};
use crate::inject::Environment;
use crate::log::Closed;
use crate::order::MembersError;
use crate::peer::{Acquaintance, Candidate, Desk, Heard, Identity, Outside, Remotes, Service};
use crate::record::Member;
use crate::runtime;
use crate::state::Ages;
use crate::store::{self, Opened};

/// One running node of a cluster. It stops when it is [told to](Self::stop), or dropped.
pub struct Node {
    steward: Arc<Steward>,
    /// Held by whoever drives the node.
    handovers: tokio::sync::Mutex<Handovers>,
    closed: Closed,
    /// They end with the node.
    tasks: JoinSet<()>,
}

/// Why a node did not start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The cluster's file does not have the node.
    #[error("node {id} is not among the nodes of cluster {cluster:?}")]
    NoSuchNode {
        /// The id.
        id: u64,
        /// The cluster's name.
        cluster: String,
    },
    /// The cluster's configuration can't be used.
    #[error(transparent)]
    Config(#[from] ClusterConfigError),
    /// What the node has stored can't be used. Nothing of it was deleted.
    #[error("can't use the node's log or snapshot: {0}")]
    Storage(io::Error),
    /// Its address for peers can't be used.
    #[error("can't listen for peers at {address}: {error}")]
    Listen {
        /// The address.
        address: String,
        /// Why not.
        error: io::Error,
    },
    /// The consensus engine does not start.
    #[error("the consensus engine does not start: {0}")]
    Engine(String),
}

impl Node {
    /// Starts a node. It goes on where it stopped, or waits for its cluster to be founded.
    ///
    /// # Errors
    /// [`StartError`]
    pub async fn start(config: NodeConfig) -> Result<Self, StartError> {
        config.cluster.check()?;
        let opened = store::open(&config).await.map_err(StartError::Storage)?;
        Self::start_with(config, opened).await
    }

    /// Whether a node could start with what it has stored, as far as that can be seen without changing anything, and while a
    /// node may be running with it. It blocks.
    ///
    /// # Errors
    /// [`StartError::Storage`]
    pub fn check(config: &NodeConfig) -> Result<(), StartError> {
        store::check(config).map_err(StartError::Storage)
    }

    pub(crate) fn environment(&self) -> &Environment {
        self.steward.state.environment()
    }

    async fn start_with(config: NodeConfig, opened: Opened) -> Result<Self, StartError> {
        let id = config.id;
        let Opened { log, closed, machine, instance } = opened;
        let Some(addresses) = config.cluster.node(id).cloned() else {
            return Err(StartError::NoSuchNode { id, cluster: config.cluster.name });
        };
        let others = config.cluster.nodes.iter().filter(|node| node.id != id);
        let peers = others.map(|node| node.peer.clone()).collect();
        let address = config.listen.unwrap_or_else(|| addresses.peer.clone());
        let listener = config.network.listen(&address).await;
        let listener = listener.map_err(|error| StartError::Listen { address, error })?;
        let (secret, tls) = match config.cluster.security {
            Security::Secret(secret) => (Some(secret), None),
            Security::Tls(tls) => (None, Some(tls)),
        };
        let (name, election_timeout) = (config.cluster.name, config.cluster.election_timeout);
        let acquaintance = Arc::new(Acquaintance::new(name.clone(), Identity { id, instance }, secret));
        let outside =
            Arc::new(Outside { acquaintance: Arc::clone(&acquaintance), network: config.network, tls });

        let engine = engine_config(name, election_timeout, &config.environment);
        let lease = Duration::from_millis(engine.election_timeout_max);
        let state = machine.view();
        let remotes = Remotes::new(Arc::clone(&outside));
        let raft = Raft::new(id, Arc::new(engine), remotes, log.clone(), machine);
        let raft = runtime::scope(&config.environment, raft).await;
        let raft = raft.map_err(|error| StartError::Engine(error.to_string()))?;
        // Before anybody can ask for another instance of this node: only one that knows itself as a member does not end then.
        let members =
            raft.with_raft_state(|state| state.membership_state.effective().membership().clone()).await;
        let members = members.map_err(|error| StartError::Engine(error.to_string()))?;
        acquaintance.know(members.nodes().map(|(&id, member)| (id, member.instance)));

        let proposals = Proposals::new(raft.clone(), config.proposal_timeout);
        let (role, told) = watch::channel(Role::NoLeader);
        let (wanted, handovers) = mpsc::channel(1);
        let leaders_seen = Arc::default();
        let steward = Arc::new(Steward {
            raft: raft.clone(),
            state: state.clone(),
            outside: Arc::clone(&outside),
            peers,
            proposals: Arc::clone(&proposals),
            role: told,
            limit: config.proposal_timeout,
            log,
            leaders_seen: Arc::clone(&leaders_seen),
            handovers: wanted,
            turn: tokio::sync::Mutex::new(()),
        });
        let candidate = Arc::new(Candidate {
            member: Member {
                instance,
                peer_address: addresses.peer,
                client_address: addresses.client,
                first_token: config.first_token.map_or(0, Token::value),
            },
            founders: founding::founders(&config.cluster.nodes),
            started: Instant::now(),
            earlier_leases: config.earlier_leases,
            founding_delay: config.founding_delay,
        });
        let (heard, relapsed) = (Arc::new(Heard::default()), Arc::new(Notify::new()));
        let service = Service {
            outside: Arc::clone(&outside),
            raft: raft.clone(),
            candidate: Arc::clone(&candidate),
            heard: Arc::clone(&heard),
            desk: Arc::clone(&steward) as Arc<dyn Desk>,
            relapsed: Arc::clone(&relapsed),
            state: state.clone(),
            told: Limiter::default(),
        };
        let mut tasks = JoinSet::new();
        tasks.spawn(service.serve(listener));
        tasks.spawn({
            let steward = Arc::clone(&steward);
            async move { steward.complete_changes().await }
        });
        let (hinder, hindrance) = oneshot::channel();
        tasks.spawn(async move {
            let why = tokio::select! {
                Some(why) = founding::found(raft.clone(), Arc::clone(&outside), candidate) => why,
                () = relapsed.notified() => founding::without_state(&outside),
            };
            drop(hinder.send(why));
        });
        let observer = Observer {
            raft: steward.raft.clone(),
            proposals,
            acquaintance,
            least_token: config.least_token,
            leaders_seen,
            last_term: 0,
            hindrance,
            lease,
            election_timeout,
            heard,
            is_removed: false,
            role,
        };
        tasks.spawn(observer.run(state));
        Ok(Self { steward, handovers: tokio::sync::Mutex::new(Handovers(handovers)), closed, tasks })
    }

    /// What this node is in its cluster, and each change of that. Behind [`Role::Stopped`] and [`Role::WithoutState`] there is
    /// no other, and the channel is closed.
    #[must_use]
    pub fn role(&self) -> watch::Receiver<Role> {
        self.steward.role.clone()
    }

    /// For operators, and whoever shows the node to them.
    #[must_use]
    pub fn handle(&self) -> NodeHandle {
        NodeHandle::new(&self.steward)
    }

    /// What this node knows of the cluster.
    #[must_use]
    pub fn status(&self) -> Status {
        self.steward.status()
    }

    /// Hands leadership over to another voter, and waits until this node follows. What is proposed meanwhile is refused,
    /// so what is under way is best finished before, as [`drive`](crate::drive) does.
    ///
    /// # Errors
    /// [`MembersError`]
    pub async fn transfer(&self, to: u64) -> Result<(), MembersError> {
        self.steward.transfer(to).await
    }

    /// Waits until nobody else drives this node. Who gets this does, until it is dropped.
    pub(crate) async fn handovers(&self) -> MutexGuard<'_, Handovers> {
        self.handovers.lock().await
    }

    /// Proposes an entry in the leadership in which this node leads: [commands](ticketing_proto::lock::Command) in their
    /// written form, one behind the other, [`MAX_ENTRY`] bytes at most.
    ///
    /// Entries have their effects in the order of the calls, and none has one without those before it. So whoever leads
    /// may carry out an entry before it is committed, and the next one upon it. When one is not
    /// [committed](Proposal::Committed), none after it is, and the leadership is over: the [role](Self::role) says so, and
    /// when this node leads again, it is with the [holds](Self::inspect) as they are then.
    ///
    /// The entry is proposed whether or not the future is awaited.
    pub fn propose(
        &self,
        leadership: Leadership,
        entry: Vec<u8>,
    ) -> impl Future<Output = Proposal> + Send + use<> {
        Arc::clone(&self.steward.proposals).propose(leadership, entry)
    }

    /// Ends a leadership of which the outcome of some proposals will not be known.
    pub(crate) fn give_up(&self, leadership: Leadership) {
        self.steward.proposals.give_up(leadership);
    }

    /// Looks at the holds as of all that this node has applied, and at how long it has known each of them. Nothing is
    /// applied meanwhile.
    pub fn inspect<T>(&self, look: impl FnOnce(&Holds, &Ages) -> T) -> T {
        self.steward.state.inspect(look)
    }

    /// The same for a look that takes its time: on a thread of its own, and whoever applies something waits without one.
    pub(crate) async fn study<T: Send + 'static>(
        &self,
        look: impl FnOnce(&Holds, &Ages) -> T + Send + 'static,
    ) -> T {
        self.steward.state.study(look).await
    }

    /// Stops the node, and waits until its log is closed: it can be started again then. What it has proposed may still
    /// come to be.
    pub async fn stop(self) {
        let Self { steward, closed, mut tasks, .. } = self;
        if let Err(error) = steward.raft.shutdown().await {
            tracing::warn!(%error, "the consensus engine did not stop in order");
        }
        tasks.shutdown().await;
        drop(steward);
        closed.wait().await;
    }
}

/// The engine counts an election's timeout from the end of a leader's lease, which is as long as the longest timeout.
fn engine_config(cluster_name: String, election_timeout: Duration, environment: &Environment) -> Config {
    let timeout = u64::try_from(election_timeout.as_millis()).unwrap_or(u64::MAX).clamp(50, 600_000);
    let longest = timeout * 6 / 10;
    Config {
        cluster_name,
        heartbeat_interval: longest / 5,
        election_timeout_min: timeout - longest,
        election_timeout_max: longest,
        enable_pre_vote: Some(true),
        // With five nodes, a leader that reaches one other one would keep that from electing a better one.
        quorum_loss_probe_interval: Some(2 * longest),
        // It would lead with what it had applied, and not know what it had committed.
        enable_leader_restore: Some(false),
        // The node asks for snapshots itself: by bytes, not by entries, whose lengths differ by thousands.
        snapshot_policy: SnapshotPolicy::Never,
        // A node that was restarted catches up by the log, without a snapshot.
        max_in_snapshot_log_to_keep: environment.log_entries_kept,
        max_payload_entries: 256,
        // While the disk hangs, what others send waits with them and not here.
        api_channel_size: Some(256),
        backoff: "20ms 40ms 80ms ...500ms".to_owned(),
        ..Config::default()
    }
}
