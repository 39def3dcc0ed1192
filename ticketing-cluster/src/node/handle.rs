//! The public handle to a running node.

use std::ops::RangeInclusive;
use std::sync::{Arc, Weak};
use std::time::Duration;

use ticketing_proto::lock::HoldCheck;
use tokio::sync::watch;

use super::admin::NodeAdmin;
use super::context::NodeContext;
use super::role::Role;
use super::status::Status;
use crate::config::{ClusterConfig, ClusterConfigError};
use crate::order::{CertificateExpiry, MembersError, Order, Survey};

/// A cloneable handle for status queries and membership changes. It works from any thread or tokio runtime,
/// and may outlive the node.
#[derive(Clone)]
pub struct NodeHandle {
    admin: Weak<NodeAdmin>,
    role: watch::Receiver<Role>,
}

impl NodeHandle {
    pub(super) fn new(admin: &Arc<NodeAdmin>) -> Self {
        Self { admin: Arc::downgrade(admin), role: admin.context.role.clone() }
    }

    /// Returns the node's shared state, unless the node has been dropped.
    pub(super) fn context(&self) -> Option<Arc<NodeContext>> {
        self.admin.upgrade().map(|admin| Arc::clone(&admin.context))
    }

    /// Returns this node's view of the cluster, or `None` if the node has stopped.
    #[must_use]
    pub fn status(&self) -> Option<Status> {
        self.context().map(|context| context.status())
    }

    /// Returns bounds on the time by the other members' clocks, which this node reads once per second.
    ///
    /// The time between two calls is at least the later lower bound minus the earlier upper bound, even if this
    /// node's clock runs fast or jumps. Returns `None` if the node knows no other member.
    #[must_use]
    pub fn peer_time(&self) -> Option<RangeInclusive<Duration>> {
        // A stopped node confirms nothing.
        self.context().map_or(Some(Duration::ZERO..=Duration::MAX), |context| context.peer_time().bounds())
    }

    /// Applies `check` to this node's replica, which can lag behind the leader.
    #[doc(hidden)]
    #[must_use]
    pub fn check_holds(&self, check: HoldCheck<'_>) -> bool {
        let Some(context) = self.context() else { return false };
        // A new leader's copy would block this thread, and that leader does not serve yet.
        !context.state.is_copying() && context.state.inspect(|holds, _| check.passes(holds))
    }

    /// Collects the status of all members through the leader, or directly if the leader is unreachable.
    /// Queries to unresponsive nodes time out after a few seconds.
    ///
    /// # Errors
    /// Returns the reason if this node has stopped.
    pub async fn survey(&self) -> Result<Survey, String> {
        self.unless_stopped(async |admin| admin.survey_via_leader().await).await
    }

    /// Executes an order on the leader (`CL-16`).
    ///
    /// The order is rejected if it would leave no quorum of responsive, up-to-date voters. A leadership
    /// transfer requires [`drive`](crate::drive) to be running.
    ///
    /// # Errors
    /// Fails if the order is rejected or its outcome is unknown.
    pub async fn order(&self, order: Order) -> Result<(), MembersError> {
        self.unless_stopped(async |admin| admin.submit(order).await).await.unwrap_or_else(|why| {
            Err(MembersError::Unknown(format!("the node handling the request has stopped: {why}")))
        })
    }

    /// Sets the handler for the requests that other nodes send with [`ask_leader`](Self::ask_leader).
    ///
    /// `handler` and its future must not block. This node may have lost leadership by the time a request arrives.
    #[doc(hidden)]
    pub fn accept_requests<F>(&self, handler: impl Fn(Vec<u8>) -> F + Send + 'static)
    where
        F: Future<Output = Vec<u8>> + Send + 'static,
    {
        if let Some(admin) = self.admin.upgrade() {
            *admin.request_handler.lock().expect("not poisoned") =
                Some(Box::new(move |request| Box::pin(handler(request))));
        }
    }

    /// Sends `request` from a follower to the leader's [handler](Self::accept_requests), over a new authenticated
    /// peer connection, and returns the response. Each may have up to 8 MB.
    ///
    /// # Errors
    /// Fails with [`Refused`](MembersError::Refused) if the handler did not get the request, and with
    /// [`Unknown`](MembersError::Unknown) if it may have.
    #[doc(hidden)]
    pub async fn ask_leader(&self, request: Vec<u8>) -> Result<Vec<u8>, MembersError> {
        self.unless_stopped(async |admin| admin.ask_leader(request).await)
            .await
            .unwrap_or_else(|why| Err(MembersError::Unknown(why)))
    }

    /// Like [`ask_leader`](Self::ask_leader), for any other member and for a request without effects.
    #[doc(hidden)]
    pub async fn ask_member(&self, id: u64, request: Vec<u8>) -> Result<Vec<u8>, String> {
        self.unless_stopped(async |admin| admin.ask_member(id, request).await).await?
    }

    /// Returns a MAC of `parts` under each of this node's peer secrets.
    ///
    /// Two members have a MAC in common if their parts are equal. Nobody else can use it to test a guess: without
    /// TLS they lack the key, and with TLS they cannot read it.
    #[doc(hidden)]
    #[must_use]
    pub fn authenticate(&self, parts: &[&[u8]]) -> Vec<[u8; 32]> {
        self.context().map_or_default(|context| context.connector.handshake.secrets.authenticate(parts))
    }

    /// Returns a hash of the CAs that this node trusts for its peers, if it uses TLS.
    #[doc(hidden)]
    #[must_use]
    pub fn peer_authorities(&self) -> Option<[u8; 32]> {
        Some(self.context()?.connector.tls.as_ref()?.authorities())
    }

    /// Checks that this node could rejoin its peers with the credentials of `cluster`, if they have its current ones.
    #[doc(hidden)]
    pub fn check_next_secrets(&self, cluster: &ClusterConfig) -> Result<(), String> {
        self.context().map_or(Ok(()), |context| context.check_next_credentials(cluster))
    }

    /// Replaces this node's peer secrets, or its certificate, key and CAs, with those of `cluster`. Ignores its
    /// other settings.
    ///
    /// The node closes incoming connections whose secret was removed. TLS connections stay open. The call does
    /// nothing if the node has stopped.
    ///
    /// # Errors
    /// Fails without changing anything if a secret is invalid, if the certificate fails its
    /// [check](crate::PeerTls::check) against the new CAs, or if only one of the node and `cluster` uses TLS.
    pub fn reload_secrets(&self, cluster: &ClusterConfig) -> Result<(), ClusterConfigError> {
        cluster.check_secrets()?;
        self.context().map_or(Ok(()), |context| context.reload_credentials(cluster))
    }

    /// Sets the expiry times that this node reports in a [survey](Self::survey). Without a `peer` time, the
    /// node reports that of the certificate in use.
    #[doc(hidden)]
    pub fn set_certificate_expiry(&self, expiry: CertificateExpiry) {
        if let Some(context) = self.context() {
            context.certificates.send_replace(expiry);
        }
    }

    /// Runs `work`, and cancels it if the node stops.
    pub(super) async fn unless_stopped<T>(
        &self,
        work: impl AsyncFnOnce(&NodeAdmin) -> T,
    ) -> Result<T, String> {
        if let Some(admin) = self.admin.upgrade() {
            tokio::select! {
                biased;
                () = admin.context.stopped.cancelled() => {}
                done = work(&admin) => return Ok(done),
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
