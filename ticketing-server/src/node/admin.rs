//! Serves the admin API's cluster queries and membership changes from the Raft node.

use std::sync::Arc;
use std::time::UNIX_EPOCH;

use ticketing_cluster::{MembersError, NodeHandle, Role, Status, Survey, Surveyed};
use ticketing_program::admin::{
    Cluster, ClusterFuture, Clustered, Diagnostics, LockService, Member, MemberReply, NodeStatus, NodeView,
    NotDone, Order,
};
use ticketing_program::run_blocking;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::task::JoinError;

use super::health::{self, Health};
use super::moves::Moves;
use crate::advice::{QueriedNode, findings};

/// Limit on concurrent `/api/cluster` requests, each of which opens peer connections.
pub(super) const CLUSTER_REQUESTS: usize = 4;
/// Limit on concurrent lock requests to the leader, each of which opens a peer connection.
pub(super) const LOCK_REQUESTS: usize = 4;
/// Limit on concurrent requests for the history, each of which opens a connection to every member.
pub(super) const HISTORY_REQUESTS: usize = 2;

/// Answers the requests of other members. They run on the current runtime, not on the node's.
pub(super) fn accept_requests(
    node: &NodeHandle,
    service: LockService,
    health: Arc<Health>,
    moves: Arc<Moves>,
) {
    let runtime = Handle::current();
    node.accept_requests(move |request| {
        let service = service.clone();
        let health = Arc::clone(&health);
        let moves = Arc::clone(&moves);
        let answer = runtime.spawn(async move {
            if request == health::REQUEST {
                health.answer().await
            } else if moves.receive(&request) {
                Ok(Vec::new())
            } else {
                Ok(service.answer(&request).await)
            }
        });
        // The tasks fail only when the server stops or cannot start a thread.
        async { answer.await.ok().and_then(Result::ok).unwrap_or_default() }
    });
}

/// Exposes the node to the admin API.
pub(super) struct AdminView {
    node: NodeHandle,
    /// The lock server's runtime. Large responses would delay Raft on the node's.
    runtime: Handle,
    /// Enforces [`CLUSTER_REQUESTS`].
    requests: Arc<Semaphore>,
    /// Enforces [`LOCK_REQUESTS`].
    lock_requests: Arc<Semaphore>,
    /// Enforces [`HISTORY_REQUESTS`].
    history_requests: Arc<Semaphore>,
    health: Arc<Health>,
    moves: Arc<Moves>,
    /// Set if the node listens for V3 clients.
    v3_fingerprint: Option<String>,
}

impl AdminView {
    /// Creates a view whose requests run on the current runtime.
    pub(super) fn new(
        node: NodeHandle,
        health: Arc<Health>,
        moves: Arc<Moves>,
        v3_fingerprint: Option<String>,
    ) -> Self {
        let requests = Arc::new(Semaphore::new(CLUSTER_REQUESTS));
        let lock_requests = Arc::new(Semaphore::new(LOCK_REQUESTS));
        let history_requests = Arc::new(Semaphore::new(HISTORY_REQUESTS));
        Self {
            node,
            runtime: Handle::current(),
            requests,
            lock_requests,
            history_requests,
            health,
            moves,
            v3_fingerprint,
        }
    }

    fn ask<T: Send + 'static>(
        &self,
        limit: &Arc<Semaphore>,
        question: impl Future<Output = Result<T, NotDone>> + Send + 'static,
    ) -> ClusterFuture<T> {
        let runtime = self.runtime.clone();
        let requests = Arc::clone(limit);
        Box::pin(async move {
            let permit = requests.acquire_owned().await;
            // The task keeps the permit, because it continues if the HTTP client disconnects.
            let task = runtime.spawn(async move {
                let _permit = permit;
                question.await
            });
            task.await.map_err(shutting_down)?
        })
    }
}

impl Clustered for AdminView {
    fn look(&self) -> Option<NodeView> {
        let status = self.node.status()?;
        let others = status.members.iter().filter(|member| member.id != status.id);
        let others = others.filter_map(|member| Some((member.id, member.lag?, member.silent_for))).collect();
        let certificate_end = status.peer_certificate_expiry;
        Some(NodeView { status: node_status(&status), writes: status.writes, others, certificate_end })
    }

    fn diagnostics(&self) -> Option<Diagnostics> {
        let Status { id, warnings, feature_level, max_feature_level, .. } = self.node.status()?;
        let mut diagnostics = Diagnostics::new(id, warnings, feature_level, max_feature_level);
        let comparison = self.health.latest();
        diagnostics.faults.extend(comparison.fault);
        diagnostics.warnings.extend(comparison.warnings);
        Some(diagnostics)
    }

    fn is_joint(&self) -> bool {
        self.node.status().is_some_and(|status| status.is_joint)
    }

    fn survey(&self) -> ClusterFuture<Cluster> {
        let node = self.node.clone();
        let health = Arc::clone(&self.health);
        let listed_peers = self.moves.listed_peers();
        let v3_fingerprint = self.v3_fingerprint.clone();
        self.ask(&self.requests, async move {
            let (survey, replies) = tokio::join!(node.survey(), health.gather());
            let survey = survey.map_err(NotDone::Unknown)?;
            let mut diagnostics: Vec<_> = survey.members.iter().filter_map(member_diagnostics).collect();
            let reference = survey.by;
            let diagnose = move || {
                let reports = health.compare(replies);
                for member in &mut diagnostics {
                    reports.diagnose(member, reference);
                }
                diagnostics
            };
            let diagnostics = run_blocking("health", diagnose).await;
            let diagnostics = diagnostics.map_err(|error| NotDone::Unknown(error.to_string()))?;
            let mut cluster = surveyed(survey);
            cluster.v3_fingerprint = v3_fingerprint;
            cluster.diagnostics = diagnostics;
            let queried = node.status().map(|status| QueriedNode {
                id: status.id,
                is_joint: status.is_joint,
                warnings: status.warnings,
                listed_peers,
            });
            let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
            cluster.findings = findings(&cluster, queried.as_ref(), now);
            Ok(cluster)
        })
    }

    fn change(&self, order: Order) -> ClusterFuture<()> {
        let order = match order {
            Order::Add { id, peer } => ticketing_cluster::Order::Add { id, peer },
            Order::Promote { id } => ticketing_cluster::Order::Promote { id },
            Order::Remove { id } => ticketing_cluster::Order::Remove { id },
            Order::Replace { old, new } => ticketing_cluster::Order::Replace { old, new },
            Order::Transfer { to } => ticketing_cluster::Order::Transfer { to },
        };
        let node = self.node.clone();
        self.ask(&self.requests, async move { node.order(order).await.map_err(not_done) })
    }

    fn ask_members(&self, request: Vec<u8>) -> ClusterFuture<Vec<MemberReply>> {
        let node = self.node.clone();
        self.ask(&self.history_requests, async move { Ok(health::ask_members(&node, &request).await) })
    }

    fn ask_leader(&self, request: Vec<u8>) -> ClusterFuture<Vec<u8>> {
        let node = self.node.clone();
        self.ask(&self.lock_requests, async move { node.ask_leader(request).await.map_err(not_done) })
    }
}

fn shutting_down(_: JoinError) -> NotDone {
    NotDone::Unknown("the node is shutting down".to_owned())
}

fn not_done(error: MembersError) -> NotDone {
    match error {
        MembersError::Refused(why) => NotDone::Refused(why),
        error => NotDone::Unknown(error.to_string()),
    }
}

fn node_status(status: &Status) -> NodeStatus {
    NodeStatus {
        id: status.id,
        is_ready: status.is_ready,
        is_leading: matches!(status.role, Role::Leading { .. }),
        leader: status.leader,
        term: status.term,
        leaders_seen: status.leaders_seen,
        voters: status.members.iter().filter(|member| member.is_voter).count() as u64,
        last_entry: status.last_entry,
        applied: status.applied,
        last_token: status.last_token,
        log_bytes: status.log_len,
        proposals: status.proposals,
    }
}

fn member_diagnostics(member: &Surveyed) -> Option<Diagnostics> {
    let report = member.report.as_ref().ok()?;
    let mut diagnostics =
        Diagnostics::new(member.id, report.warnings.clone(), report.feature_level, report.max_feature_level);
    diagnostics.certificate_expiry = report.certificates.server;
    diagnostics.peer_certificate_expiry = report.certificates.peer;
    Some(diagnostics)
}

fn surveyed(survey: Survey) -> Cluster {
    let members = survey.members.into_iter().map(|surveyed| {
        let (report, fault) = match surveyed.report {
            Ok(report) => (Some(report), None),
            Err(fault) => (None, Some(fault)),
        };
        Member {
            id: surveyed.id,
            peer: surveyed.member.peer_address,
            client: surveyed.member.client_address,
            is_voter: surveyed.is_voter,
            lag: surveyed.lag.filter(|_| survey.is_led),
            silent_seconds: surveyed.silent_millis.map(|millis| millis as f64 / 1e3),
            fault,
            is_ready: report.as_ref().map(|report| report.is_ready),
            log_bytes: report.as_ref().map(|report| report.log_len),
            version: report.map(|report| report.version),
        }
    });
    let leader = survey.is_led.then_some(survey.by);
    Cluster::new(survey.cluster, survey.by, leader, survey.term, members.collect())
}
