//! Serves the admin API's cluster queries and membership changes from the Raft node.

use std::sync::Arc;

use ticketing_cluster::{MembersError, NodeHandle, Role, Status, Survey, Surveyed};
use ticketing_program::admin::{
    Asked, Cluster, Clustered, Diagnosed, Diagnostics, LockService, Member, NodeStatus, NodeView, NotDone,
    Order,
};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

/// Limit on concurrent `/api/cluster` requests, each of which opens peer connections.
pub(super) const CLUSTER_REQUESTS: usize = 4;
/// Limit on concurrent lock requests to the leader, each of which opens a peer connection.
pub(super) const LOCK_REQUESTS: usize = 4;

/// Answers the lock requests that followers forward. They run on the current runtime, not on the node's.
pub(super) fn accept_lock_requests(node: &NodeHandle, service: LockService) {
    let runtime = Handle::current();
    node.accept_requests(move |request| {
        let service = service.clone();
        let answer = runtime.spawn(async move { service.answer(&request).await });
        // The task fails only when the server stops.
        async { answer.await.unwrap_or_default() }
    });
}

/// Exposes the node to the admin API.
pub(super) struct AdminView {
    node: NodeHandle,
    /// The node's runtime. The admin API runs on a different one.
    runtime: Handle,
    /// Enforces [`CLUSTER_REQUESTS`].
    requests: Arc<Semaphore>,
    /// Enforces [`LOCK_REQUESTS`].
    lock_requests: Arc<Semaphore>,
    /// Set if the node listens for V3 clients.
    v3_fingerprint: Option<String>,
}

impl AdminView {
    pub(super) fn new(node: NodeHandle, runtime: Handle, v3_fingerprint: Option<String>) -> Self {
        let requests = Arc::new(Semaphore::new(CLUSTER_REQUESTS));
        let lock_requests = Arc::new(Semaphore::new(LOCK_REQUESTS));
        Self { node, runtime, requests, lock_requests, v3_fingerprint }
    }

    fn ask<T: Send + 'static>(
        &self,
        limit: &Arc<Semaphore>,
        question: impl Future<Output = Result<T, NotDone>> + Send + 'static,
    ) -> Asked<T> {
        let (runtime, requests) = (self.runtime.clone(), Arc::clone(limit));
        Box::pin(async move {
            let permit = requests.acquire_owned().await;
            // The task keeps the permit, because it continues if the HTTP client disconnects.
            let task = runtime.spawn(async move {
                let _permit = permit;
                question.await
            });
            task.await.unwrap_or_else(|_| Err(NotDone::Unknown("the node is shutting down".to_owned())))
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
        Some(Diagnostics::new(id, warnings, feature_level, max_feature_level))
    }

    fn is_joint(&self) -> bool {
        self.node.status().is_some_and(|status| status.is_joint)
    }

    fn survey(&self) -> Asked<Cluster> {
        let survey = self.survey_with_diagnostics();
        Box::pin(async move { Ok(survey.await?.inner) })
    }

    fn survey_with_diagnostics(&self) -> Asked<Diagnosed<Cluster>> {
        let (node, v3_fingerprint) = (self.node.clone(), self.v3_fingerprint.clone());
        self.ask(&self.requests, async move {
            let survey = node.survey().await.map_err(NotDone::Unknown)?;
            let diagnostics = survey.members.iter().filter_map(member_diagnostics).collect();
            Ok(Diagnosed::new(surveyed(survey, v3_fingerprint), diagnostics))
        })
    }

    fn change(&self, order: Order) -> Asked<()> {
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

    fn ask_leader(&self, request: Vec<u8>) -> Option<Asked<Vec<u8>>> {
        let node = self.node.clone();
        Some(self.ask(&self.lock_requests, async move { node.ask_leader(request).await.map_err(not_done) }))
    }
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

fn surveyed(survey: Survey, v3_fingerprint: Option<String>) -> Cluster {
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
    Cluster {
        name: survey.cluster,
        by: survey.by,
        leader: survey.is_led.then_some(survey.by),
        term: survey.term,
        members: members.collect(),
        v3_fingerprint,
    }
}
