//! Handles operators' status queries and membership commands, including those forwarded by peers.

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, join_all};
use openraft::Raft;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::drift::Drifts;
use super::proposals::Proposals;
use super::timers::Timing;
use super::{MemberStatus, Role, Status};
use crate::config::{ClusterConfig, ClusterConfigError, Security};
use crate::log::Log;
use crate::order::{MembersError, Order, Report, Survey, Surveyed};
use crate::peer::{
    AdminHandler, CONNECT_ROUND_TRIPS, HandshakeError, PeerConnector, Request, Response, timeout_error,
};
use crate::raft_types::TypeConfig;
use crate::state::{StateMachine, StateView};

/// The timeout for a node's status report, in addition to the network round trips.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout for a survey by another node, in addition to the timeout of that node's own queries.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout for an order that is forwarded to the leader.
const ORDER_TIMEOUT: Duration = Duration::from_secs(12);
/// How long an order waits for a leader to be elected.
const LEADER_WAIT: Duration = Duration::from_secs(5);
/// The interval between attempts while there is no leader.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The state shared by a node's background tasks and handles.
pub(super) struct NodeContext {
    pub(super) raft: Raft<TypeConfig, StateMachine>,
    pub(super) state: StateView,
    /// Whether the node started without a log.
    pub(super) started_empty: bool,
    pub(super) connector: Arc<PeerConnector>,
    /// The peer addresses of the other nodes in the cluster file.
    pub(super) peers: Vec<String>,
    pub(super) proposals: Arc<Proposals>,
    pub(super) role: watch::Receiver<Role>,
    pub(super) proposal_timeout: Duration,
    pub(super) log: Log,
    pub(super) timing: Timing,
    pub(super) drifts: Drifts,
    /// The warning about a leader that this node cannot connect to.
    pub(super) connect_failure: std::sync::Mutex<Option<String>>,
    /// Cancelled once the role is final.
    pub(super) stopped: CancellationToken,
    pub(super) leaders_seen: Arc<AtomicU64>,
    /// Sends leadership transfers to `drive`.
    pub(super) transfer_requests: mpsc::Sender<TransferRequest>,
    /// Serializes orders and changes of the feature level.
    pub(super) membership_lock: tokio::sync::Mutex<()>,
}

/// A request to transfer leadership.
pub(crate) struct TransferRequest {
    pub(crate) to: MemberStatus,
    pub(crate) done: oneshot::Sender<Result<(), MembersError>>,
}

/// The receiver of transfer requests.
pub(crate) struct TransferRequests(pub(super) mpsc::Receiver<TransferRequest>);

impl TransferRequests {
    /// Waits for the next request, skipping those whose sender has stopped waiting.
    pub(crate) async fn next(&mut self) -> TransferRequest {
        while let Some(request) = self.0.recv().await {
            if !request.done.is_closed() {
                return request;
            }
        }
        std::future::pending().await
    }
}

/// A cloneable handle for status queries and membership changes. It works from any thread or tokio runtime,
/// and may outlive the node.
#[derive(Clone)]
pub struct NodeHandle {
    pub(super) context: Weak<NodeContext>,
    role: watch::Receiver<Role>,
}

impl NodeHandle {
    pub(super) fn new(context: &Arc<NodeContext>) -> Self {
        Self { context: Arc::downgrade(context), role: context.role.clone() }
    }

    /// Returns this node's view of the cluster, or `None` if the node has stopped.
    #[must_use]
    pub fn status(&self) -> Option<Status> {
        self.context.upgrade().map(|context| context.status())
    }

    /// Collects the status of all members through the leader, or directly if the leader is unreachable.
    /// Queries to unresponsive nodes time out after a few seconds.
    ///
    /// # Errors
    /// Returns the reason if this node has stopped.
    pub async fn survey(&self) -> Result<Survey, String> {
        self.unless_stopped(async |context| context.survey_via_leader().await).await
    }

    /// Executes an order on the leader (`CL-16`).
    ///
    /// The order is rejected if it would leave no quorum of responsive, up-to-date voters. A leadership
    /// transfer requires [`drive`](crate::drive) to be running.
    ///
    /// # Errors
    /// Fails if the order is rejected or its outcome is unknown.
    pub async fn order(&self, order: Order) -> Result<(), MembersError> {
        self.unless_stopped(async |context| context.submit(order).await).await.unwrap_or_else(|why| {
            Err(MembersError::Unknown(format!("the node handling the request has stopped: {why}")))
        })
    }

    /// Replaces this node's peer secrets with those of `cluster`, and ignores its other settings.
    ///
    /// The node closes incoming connections whose secret was removed. The call does nothing if the node has
    /// stopped.
    ///
    /// # Errors
    /// Fails without changing anything if a secret is invalid, or if the node or `cluster` uses TLS.
    pub fn reload_secrets(&self, cluster: &ClusterConfig) -> Result<(), ClusterConfigError> {
        cluster.check_secrets()?;
        let Some(context) = self.context.upgrade() else { return Ok(()) };
        if context.connector.tls.is_some() || matches!(cluster.security, Security::Tls(_)) {
            return Err(ClusterConfigError::Invalid(
                "[tls] cannot be changed by a reload; restart the node".to_owned(),
            ));
        }
        context.connector.handshake.secrets.replace(cluster.secrets());
        Ok(())
    }

    /// Runs `work`, and cancels it if the node stops.
    pub(super) async fn unless_stopped<T>(
        &self,
        work: impl AsyncFnOnce(&NodeContext) -> T,
    ) -> Result<T, String> {
        if let Some(context) = self.context.upgrade() {
            tokio::select! {
                biased;
                () = context.stopped.cancelled() => {}
                done = work(&context) => return Ok(done),
            }
        }
        Err(match &*self.role.borrow() {
            Role::Stopped { why } | Role::WithoutState { why } => why.clone(),
            _ => "the node was shut down".to_owned(),
        })
    }
}

impl std::fmt::Debug for NodeHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NodeHandle").field("role", &*self.role.borrow()).finish_non_exhaustive()
    }
}

impl AdminHandler for NodeContext {
    fn report(&self) -> Report {
        let Status {
            is_ready,
            term,
            leader,
            applied,
            log_len,
            warnings,
            feature_level,
            max_feature_level,
            ..
        } = self.status();
        let version = env!("CARGO_PKG_VERSION").to_owned();
        Report {
            version,
            is_ready,
            term,
            leader,
            applied,
            log_len,
            warnings,
            feature_level,
            max_feature_level,
        }
    }

    fn survey(&self) -> BoxFuture<'_, Survey> {
        async {
            let status = self.status();
            let members = status.members.into_iter().map(async |member| {
                let MemberStatus { id, member, is_voter, lag, silent_for } = member;
                let report = match id == status.id {
                    true => Ok(self.report()),
                    false => self.query_report(id, &member.peer_address).await,
                };
                let silent_millis =
                    silent_for.map(|silence| u64::try_from(silence.as_millis()).unwrap_or(u64::MAX));
                Surveyed { id, member, is_voter, lag, silent_millis, report }
            });
            Survey {
                cluster: self.connector.handshake.cluster.clone(),
                by: status.id,
                is_led: matches!(status.role, Role::Leading { .. }),
                term: status.term,
                members: join_all(members).await,
            }
        }
        .boxed()
    }

    fn execute(&self, order: Order) -> BoxFuture<'_, Result<(), MembersError>> {
        async {
            let _guard = self.membership_lock.lock().await;
            let me = self.connector.handshake.me.id;
            match order {
                Order::Add { id, peer } => self.add(id, &peer).await,
                Order::Promote { id } => self.promote(id).await,
                // A leader does not remove itself. The order is retried on the next leader.
                Order::Remove { id: old } | Order::Replace { old, .. }
                    if old == me && self.has_other_voters() =>
                {
                    self.request_transfer(None).await?;
                    Err(MembersError::NotLeading { leader: None })
                }
                Order::Remove { id } => self.remove(id).await,
                Order::Replace { old, new } => self.replace(old, new).await,
                Order::Transfer { to } if to == Some(me) => self.check_leading(),
                Order::Transfer { to } => self.request_transfer(to).await,
            }
        }
        .boxed()
    }
}

impl NodeContext {
    /// Returns the time allowed for connecting to a peer and receiving its report.
    pub(super) fn query_timeout(&self) -> Duration {
        REPORT_TIMEOUT + (CONNECT_ROUND_TRIPS + 1) * self.connector.longest_round_trip()
    }

    /// Returns the time allowed for a leadership transfer, during which votes are synced four times in a row.
    pub(super) fn transfer_timeout(&self) -> Duration {
        self.proposal_timeout.saturating_add(4 * self.log.sync_latency().min(self.timing.lease()))
    }

    /// Returns the leader's id and peer address, unless the leader is unknown or is this node.
    async fn leader(&self) -> Option<(u64, String)> {
        let Status { id, leader, members, role, .. } = self.status();
        if members.is_empty() {
            return self.discover_leader().await;
        }
        let leader = leader.filter(|&leader| leader != id && matches!(role, Role::Following { .. }))?;
        let leader = members.into_iter().find(|member| member.id == leader)?;
        Some((leader.id, leader.member.peer_address))
    }

    /// Asks the nodes in the cluster file for the leader. This serves a node that is not a member yet.
    async fn discover_leader(&self) -> Option<(u64, String)> {
        for address in &self.peers {
            if let Ok((_, Response::Survey(survey))) =
                self.connector.call(address, Request::Survey, SURVEY_TIMEOUT + self.query_timeout()).await
                && let Some(leader) =
                    survey.members.iter().find_map(|member| member.report.as_ref().ok()?.leader)
                && let Some(leader) = survey.members.into_iter().find(|member| member.id == leader)
            {
                return Some((leader.id, leader.member.peer_address));
            }
        }
        None
    }

    async fn survey_via_leader(&self) -> Survey {
        if let Some((_, address)) = self.leader().await
            && let Ok((_, Response::Survey(survey))) =
                self.connector.call(&address, Request::Survey, SURVEY_TIMEOUT + self.query_timeout()).await
        {
            return survey;
        }
        self.survey().await
    }

    pub(super) async fn query_report(&self, id: u64, address: &str) -> Result<Report, String> {
        let within = self.query_timeout();
        match timeout(within, self.connector.call(address, Request::Report, within)).await {
            Ok(Ok((found, Response::Report(report)))) if found.id == id => Ok(report),
            Ok(Ok((found, _))) => Err(format!("found node {} at {address} instead", found.id)),
            Ok(Err(error)) => Err(error.to_string()),
            Err(_) => Err(timeout_error(address, within).to_string()),
        }
    }

    /// Executes an order locally or forwards it to the leader. Retries during an election.
    async fn submit(&self, order: Order) -> Result<(), MembersError> {
        let until = Instant::now() + LEADER_WAIT;
        loop {
            let mut unreachable = None;
            let outcome = match self.leader().await {
                None => self.execute(order.clone()).await,
                Some((id, address)) => {
                    match self.connector.call(&address, Request::Order(order.clone()), ORDER_TIMEOUT).await {
                        Ok((_, Response::Order(outcome))) => outcome,
                        Ok(_) => Err(MembersError::Unknown(format!(
                            "the leader (node {id}) sent an unexpected response"
                        ))),
                        Err(HandshakeError::Unanswered(error)) => Err(MembersError::Unknown(format!(
                            "the leader (node {id}) did not respond: {error}"
                        ))),
                        // Retry, because another leader may be elected soon.
                        Err(error) => {
                            unreachable = Some(format!(
                                "the leader (node {id}) is unreachable from this node: {error}"
                            ));
                            Err(MembersError::NotLeading { leader: None })
                        }
                    }
                }
            };
            match outcome {
                Err(MembersError::NotLeading { .. }) if Instant::now() < until => sleep(RETRY_INTERVAL).await,
                Err(MembersError::NotLeading { .. }) => {
                    return Err(MembersError::Refused(unreachable.unwrap_or_else(|| {
                        "this node knows no leader; try another node, or check that a majority of the \
                         voters is running"
                            .to_owned()
                    })));
                }
                outcome => return outcome,
            }
        }
    }

    fn has_other_voters(&self) -> bool {
        self.status().members.iter().filter(|member| member.is_voter).count() > 1
    }

    /// Asks `drive` to drain the proposals in flight and then transfer leadership.
    async fn request_transfer(&self, to: Option<u64>) -> Result<(), MembersError> {
        self.check_leading()?;
        let status = self.status();
        let to = match to {
            Some(id) => status.members.into_iter().find(|member| member.id == id && member.is_voter),
            None => status.successor().cloned(),
        };
        let refused = || {
            MembersError::Refused(
                "no such voter to transfer leadership to; see `ticketing cluster status`".to_owned(),
            )
        };
        let to = to.ok_or_else(refused)?;
        self.check_healthy(to.id).await?;
        let (done, outcome) = oneshot::channel();
        let incomplete = || {
            MembersError::Unknown(
                "the leader did not complete the transfer; check `ticketing cluster status`".to_owned(),
            )
        };
        self.transfer_requests.try_send(TransferRequest { to, done }).map_err(|_| incomplete())?;
        timeout(self.proposal_timeout.saturating_add(self.transfer_timeout()), outcome)
            .await
            .map_err(|_| incomplete())?
            .map_err(|_| incomplete())?
    }
}
