//! A cluster node: startup, background tasks and shutdown.

mod addresses;
mod admin;
mod bootstrap;
mod changes;
mod clock;
mod context;
mod credentials;
mod drift;
mod forwarding;
mod handle;
mod imported;
mod leadership;
mod members;
mod monitor;
mod peer_time;
mod proposals;
mod reachability;
mod retention;
mod role;
mod seed;
#[cfg(test)]
mod simulated_tests;
mod stall;
mod status;
#[cfg(test)]
mod tests;
mod timers;
mod transfer;
mod upgrade;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use openraft::{Config, Raft, SnapshotPolicy};
use ticketing_host::server::Limiter;
use ticketing_host::server::history::History;
use ticketing_proto::id::Token;
use ticketing_proto::lock::Holds;
use tokio::sync::{MutexGuard, Notify, mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use self::admin::NodeAdmin;
use self::context::NodeContext;
pub use self::handle::NodeHandle;
use self::leadership::RoleTracker;
pub use self::members::MAX_LAG;
use self::proposals::Proposals;
pub use self::proposals::{Leadership, MAX_ENTRY, Proposal};
pub use self::role::Role;
pub use self::status::{MemberStatus, Status};
use self::timers::Timing;
pub(crate) use self::transfer::{TransferRequest, TransferRequests};
use crate::config::{ClusterConfigError, NodeConfig, Security};
use crate::environment::Environment;
use crate::log::Closed;
use crate::opened::Opened;
use crate::order::MembersError;
use crate::peer::{
    AdminHandler, Candidate, Confirmed, Failover, HandshakeContext, Identity, LeaderContact, PeerConnector,
    Remotes, Service, Suspicion,
};
use crate::record::Member;
use crate::runtime;
use crate::state::Ages;
use crate::store;

/// A running cluster node. It stops when [`stop`](Self::stop) is called or it is dropped.
pub struct Node {
    context: Arc<NodeContext>,
    admin: Arc<NodeAdmin>,
    /// Locked by the running `drive` call.
    transfer_requests: tokio::sync::Mutex<TransferRequests>,
    closed: Closed,
    /// Background tasks, which are aborted when the node is dropped.
    tasks: JoinSet<()>,
}

/// The error returned when a node fails to start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The node's id is not in the cluster file.
    #[error(
        "node {id} is not among the nodes of cluster {cluster:?}; add a [[node]] section for it or correct \
     the id"
    )]
    NoSuchNode {
        /// The id.
        id: u64,
        /// The cluster's name.
        cluster: String,
    },
    /// The cluster configuration is invalid.
    #[error(transparent)]
    Config(#[from] ClusterConfigError),
    /// The Raft log or snapshot could not be opened. Nothing was deleted.
    #[error("failed to open the Raft log or snapshot: {0}")]
    Storage(io::Error),
    /// The peer address could not be bound.
    #[error("failed to listen for peers on {address}: {error}")]
    Listen {
        /// The address.
        address: String,
        /// The underlying error.
        error: io::Error,
    },
    /// Raft failed to start.
    #[error("failed to start Raft: {0}")]
    Engine(String),
}

impl Node {
    /// Starts a node. It resumes from its stored state, or waits to bootstrap or join a cluster.
    ///
    /// # Errors
    /// Fails if the configuration is invalid, or the storage or peer address is unusable.
    pub async fn start(config: NodeConfig) -> Result<Self, StartError> {
        config.cluster.check()?;
        let opened = store::open(&config).await.map_err(StartError::Storage)?;
        Self::start_with(config, opened).await
    }

    /// Checks the stored state without modifying it, and returns warnings about the configuration. It is safe to call
    /// while the node is running. Performs blocking I/O.
    ///
    /// # Errors
    /// [`StartError::Storage`]
    pub fn check(config: &NodeConfig) -> Result<Vec<String>, StartError> {
        let members = store::check(config).map_err(StartError::Storage)?;
        Ok(addresses::warnings(&config.cluster.nodes, &members.nodes))
    }

    pub(crate) fn environment(&self) -> &Environment {
        self.context.state.environment()
    }

    async fn start_with(config: NodeConfig, opened: Opened) -> Result<Self, StartError> {
        let id = config.id;
        let seed_directory = imported::seed_directory(&config);
        let Opened { log, closed, machine, instance } = opened;
        let Some(addresses) = config.cluster.node(id).cloned() else {
            return Err(StartError::NoSuchNode { id, cluster: config.cluster.name });
        };
        let others = config.cluster.nodes.iter().filter(|node| node.id != id);
        let peers = others.map(|node| node.peer.clone()).collect();
        let address = config.listen.unwrap_or_else(|| addresses.peer.clone());
        let listener = config.network.listen(&address).await;
        let listener = listener.map_err(|error| StartError::Listen { address, error })?;
        let secrets = config.cluster.secrets();
        let tls = match config.cluster.security {
            Security::Secret(_) => None,
            Security::Tls(tls) => Some(tls),
        };
        let name = config.cluster.name;
        let election_timeout = config.cluster.election_timeout;
        let handshake = Arc::new(HandshakeContext::new(name.clone(), Identity { id, instance }, secrets));
        let connector = PeerConnector::new(Arc::clone(&handshake), config.network, tls);

        let timing = Timing::new(election_timeout);
        let raft_config = raft_config(name, timing, &config.environment);
        let state = machine.view();
        handshake.require_level(state.level());
        let remotes = Remotes::new(Arc::clone(&connector));
        let raft = Raft::new(id, Arc::new(raft_config), remotes, log.clone(), machine);
        let raft = runtime::scope(&config.environment, raft).await;
        let raft = raft.map_err(|error| StartError::Engine(error.to_string()))?;
        // Load the members before accepting peers. A node that does not know its own membership would stop if
        // a peer expected another instance of it.
        let members =
            raft.with_raft_state(|state| state.membership_state.effective().membership().clone()).await;
        let members = members.map_err(|error| StartError::Engine(error.to_string()))?;
        handshake.set_members(members.nodes().map(|(&id, member)| (id, member.instance)));
        for warning in addresses::warnings(&config.cluster.nodes, members.nodes()) {
            tracing::warn!("{warning}");
        }

        let proposals = Proposals::new(raft.clone(), config.proposal_timeout);
        let (role, role_receiver) = watch::channel(Role::NoLeader);
        let (transfer_sender, transfer_requests) = mpsc::channel(1);
        let leaders_seen = Arc::default();
        let probe = config.environment.probe.clone();
        let failover = Arc::new(Failover::new(
            raft.clone(),
            Arc::clone(&connector),
            log.clone(),
            probe,
            Suspicion::new(timing.hold_for_candidate(), timing.slow_vote()),
        ));
        let context = Arc::new(NodeContext {
            raft: raft.clone(),
            state: state.clone(),
            connector: Arc::clone(&connector),
            failover: Arc::clone(&failover),
            started_empty: members.nodes().next().is_none(),
            listed: config.cluster.nodes.clone(),
            seed: Arc::clone(&config.checkpoints),
            proposals: Arc::clone(&proposals),
            role: role_receiver,
            role_changed: Arc::default(),
            proposal_timeout: config.proposal_timeout,
            log: log.clone(),
            timing,
            stopped: CancellationToken::new(),
            leaders_seen: Arc::clone(&leaders_seen),
            drifts: Default::default(),
            peer_time: Default::default(),
            connect_failure: Default::default(),
            join_blocker: watch::Sender::default(),
            import_warning: watch::Sender::default(),
            certificates: watch::Sender::default(),
            membership_lock: tokio::sync::Mutex::new(()),
        });
        let admin = Arc::new(NodeAdmin {
            context: Arc::clone(&context),
            peers,
            transfer_requests: transfer_sender,
            request_handler: std::sync::Mutex::default(),
        });
        let candidate = Arc::new(Candidate {
            member: Member {
                instance,
                peer_address: addresses.peer,
                client_address: addresses.client,
                first_token: config.first_token.map_or(0, Token::value),
            },
            initial_members: bootstrap::initial_members(&config.cluster.nodes),
            may_bootstrap: config.cluster.bootstrap,
            started: Instant::now(),
            earlier_leases: config.earlier_leases,
            founding_delay: config.founding_delay,
            seed: config.checkpoints,
            seed_directory: seed_directory.clone(),
        });
        let leader_contact = Arc::new(LeaderContact::default());
        let state_lost = Arc::new(Notify::new());
        let service = Service {
            connector: Arc::clone(&connector),
            raft: raft.clone(),
            candidate: Arc::clone(&candidate),
            failover,
            leader_contact: Arc::clone(&leader_contact),
            log: log.clone(),
            confirmed: Confirmed::default(),
            has_conflict: false.into(),
            admin: Arc::clone(&admin) as Arc<dyn AdminHandler>,
            state_lost: Arc::clone(&state_lost),
            state: state.clone(),
            rejection_log: Limiter::default(),
        };
        let mut tasks = JoinSet::new();
        tasks.spawn(service.serve(listener));
        tasks.spawn({
            let context = Arc::clone(&context);
            let admin = Arc::clone(&admin);
            async move {
                tokio::join!(
                    context.complete_changes(),
                    context.monitor_peers(),
                    context.failover.replace_suspects(),
                    context.raise_level(),
                    context.bound_log(),
                    context.log_expiry(),
                    admin.resign_when_expired(),
                    context.resign_when_stalled(),
                    context.discount_clock_jumps(),
                    context.check_reachability()
                );
            }
        });
        // No release lets the directory of a standalone server join a cluster.
        if let Some(directory) = seed_directory.filter(|_| config.earlier_leases.is_none()) {
            let context = Arc::clone(&context);
            tasks.spawn(async move { context.track_import(&directory).await });
        }
        tasks.spawn(log.clone().keep_watermark_durable(config.environment.clone()));
        tasks.spawn(timers::run(raft.clone(), log, Arc::clone(&connector), timing, state));
        let (report_fatal, fatal_error) = oneshot::channel();
        let join_blocker = context.join_blocker.clone();
        tasks.spawn(async move {
            let why = tokio::select! {
                biased;
                Some(why) = bootstrap::run(raft.clone(), Arc::clone(&connector), candidate, join_blocker) => why,
                () = state_lost.notified() => bootstrap::lost_state_message(&connector),
            };
            drop(report_fatal.send(why));
        });
        let tracker = RoleTracker {
            raft: context.raft.clone(),
            proposals,
            handshake,
            least_token: config.least_token,
            leaders_seen,
            last_term: 0,
            fatal_error,
            _stopped: context.stopped.clone().drop_guard(),
            election_timeout,
            leader_contact,
            is_removed: false,
            role,
            role_changed: Arc::clone(&context.role_changed),
        };
        tasks.spawn(tracker.run(Arc::clone(&context)));
        Ok(Self {
            context,
            admin,
            transfer_requests: tokio::sync::Mutex::new(TransferRequests(transfer_requests)),
            closed,
            tasks,
        })
    }

    /// Subscribes to this node's role. [`Role::Stopped`] and [`Role::WithoutState`] are final, and the
    /// channel then closes.
    #[must_use]
    pub fn role(&self) -> watch::Receiver<Role> {
        self.context.role.clone()
    }

    /// Returns a handle for status queries and membership changes.
    #[must_use]
    pub fn handle(&self) -> NodeHandle {
        NodeHandle::new(&self.admin)
    }

    /// Returns this node's view of the cluster.
    #[must_use]
    pub fn status(&self) -> Status {
        self.context.status()
    }

    /// Transfers leadership to another voter and waits until this node follows it.
    ///
    /// Proposals are rejected during the transfer, so drain them first, as [`drive`](crate::drive) does.
    ///
    /// # Errors
    /// Fails if this node is not the leader, `to` is not a voter, or the transfer times out.
    pub async fn transfer(&self, to: u64) -> Result<(), MembersError> {
        self.context.transfer(to).await
    }

    /// Waits until no other `drive` call is running. The guard keeps later calls waiting.
    pub(crate) async fn transfer_requests(&self) -> MutexGuard<'_, TransferRequests> {
        self.transfer_requests.lock().await
    }

    /// Proposes an entry in the given leader epoch. The entry is a sequence of encoded
    /// [commands](ticketing_proto::lock::Command) of at most [`MAX_ENTRY`] bytes.
    ///
    /// Entries take effect in call order, and only if all earlier ones do. The leader can therefore execute
    /// an entry, and build on it, before it commits. If an entry is not [committed](Proposal::Committed), the
    /// epoch ends and the [role](Self::role) changes. The next epoch must start from the replicated
    /// [holds](Self::inspect).
    ///
    /// The entry is proposed whether or not the future is awaited.
    pub fn propose(
        &self,
        leadership: Leadership,
        entry: Vec<u8>,
    ) -> impl Future<Output = Proposal> + Send + use<> {
        Arc::clone(&self.context.proposals).propose(leadership, entry)
    }

    /// Records the notable events of later entries in `history`.
    pub(crate) fn record_in(&self, history: Arc<History>) {
        self.context.state.witness().record_in(history);
    }

    /// Returns how long a proposal may take once it is awaited.
    pub(crate) fn proposal_timeout(&self) -> Duration {
        self.context.proposals.limit
    }

    /// Ends a leader epoch in which the outcome of some proposals will never be known.
    pub(crate) fn abort_epoch(&self, leadership: Leadership) {
        self.context.proposals.abort_epoch(leadership);
    }

    /// Calls `read` with the applied holds and their ages. No entry is applied during the call.
    pub fn inspect<T>(&self, read: impl FnOnce(&Holds, &Ages) -> T) -> T {
        self.context.state.inspect(read)
    }

    /// Like [`inspect`](Self::inspect), but on a blocking thread, for a new leader's copy of the holds.
    pub(crate) async fn copy_holds<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Holds, &Ages) -> T + Send + 'static,
    ) -> T {
        self.context.state.copy_holds(read).await
    }

    /// Stops the node and waits for its last write, after which it can be restarted. Pending proposals may still
    /// commit.
    pub async fn stop(self) {
        let Self { context, admin, closed, mut tasks, .. } = self;
        if let Err(error) = context.raft.shutdown().await {
            tracing::warn!(%error, "Raft did not shut down cleanly");
        }
        tasks.shutdown().await;
        if let Err(error) = context.log.sync_watermark(context.state.environment()).await {
            tracing::warn!(%error, "failed to sync the watermark");
        }
        drop((context, admin));
        closed.wait().await;
    }
}

fn raft_config(cluster_name: String, timing: Timing, environment: &Environment) -> Config {
    let lease = u64::try_from(timing.lease().as_millis()).expect("the election timeout is bounded");
    Config {
        cluster_name,
        // `timers` triggers heartbeats and elections, so these three are only the heartbeat timeout, the pre-vote
        // timeout and the leader lease. openraft requires them to increase.
        heartbeat_interval: lease - 2,
        election_timeout_min: lease - 1,
        election_timeout_max: lease,
        enable_heartbeat: false,
        enable_elect: false,
        enable_pre_vote: Some(true),
        // `timers` pauses the heartbeats of a leader without a quorum. This option would also cancel a snapshot
        // transfer, which on a slow link could then never restore the quorum.
        quorum_loss_probe_interval: None,
        // A restarted leader would campaign without a pre-vote, and could depose its successor.
        enable_leader_restore: Some(false),
        // The node triggers snapshots by log size. Entry counts are a poor measure, as entries vary widely in
        // size.
        snapshot_policy: SnapshotPolicy::Never,
        // Lets a restarted follower catch up from the log instead of a snapshot.
        max_in_snapshot_log_to_keep: environment.log_entries_kept,
        max_payload_entries: 256,
        // While the disk hangs, apply back-pressure to peers instead of buffering their messages.
        api_channel_size: Some(256),
        backoff: Some("20ms 40ms 80ms ...500ms".to_owned()),
        ..Config::default()
    }
}
