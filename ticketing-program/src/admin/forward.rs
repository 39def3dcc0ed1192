//! Sends each lock request to the node that has the lock table.

use std::sync::Arc;
use std::time::Duration;

use hyper::StatusCode;
use tokio::time::{Instant, sleep, timeout};

use super::cluster::{Clustered, NotDone};
use super::error::{ApiError, Result, internal, unavailable};
use super::locks::{LockRequest, LockService, Reply, UNKNOWN_REQUEST, to_json};
use super::schema::{Recent, Status, Usage};

/// How long a follower's status waits for the leader's figures. Status must work during an outage too.
const USAGE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a follower retries a request that no leader has executed, which covers an election.
const RETRY_PERIOD: Duration = Duration::from_secs(3);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// The maximum size of a forwarded request, which must fit in one peer message of 8 MiB.
const MAX_FORWARDED: usize = 7 << 20;

/// The lock table of this server, or of its cluster's leader.
#[derive(Clone)]
pub(super) struct LockTable {
    pub(super) local: LockService,
    pub(super) node: Option<Arc<dyn Clustered>>,
}

impl LockTable {
    /// Executes `request` and returns the JSON response.
    pub(super) async fn ask(&self, request: LockRequest) -> Result<String> {
        let last_attempt = Instant::now() + RETRY_PERIOD;
        loop {
            let is_elsewhere = || self.node.is_some() && self.local.why_elsewhere().is_some();
            let was_elsewhere = is_elsewhere();
            match self.ask_once(request.clone()).await {
                Err(ApiError(StatusCode::SERVICE_UNAVAILABLE, _))
                    if (was_elsewhere || is_elsewhere()) && Instant::now() < last_attempt =>
                {
                    sleep(RETRY_INTERVAL).await;
                }
                result => return result,
            }
        }
    }

    async fn ask_once(&self, request: LockRequest) -> Result<String> {
        let Some(why) = self.local.why_elsewhere() else { return self.local.execute(request).await };
        let no_state = |why: &str| unavailable(&format!("lock state is unavailable on this node: {why}"));
        let encoded = to_json(&request).into_bytes();
        if encoded.len() > MAX_FORWARDED {
            let why = "the request is too large to forward; send it to the leader, which `ticketing cluster status` names";
            return Err(ApiError(StatusCode::PAYLOAD_TOO_LARGE, why.to_owned()));
        }
        let asked = self.node.as_ref().map(|node| node.ask_leader(encoded));
        let reply = match asked.ok_or_else(|| no_state(&format!("{why}; query the leader")))?.await {
            Ok(reply) => serde_json::from_slice::<Reply>(&reply).map_err(|error| internal(&error))?,
            Err(unknown @ NotDone::Unknown(_)) if request.is_change() => {
                return Err(unknown.into());
            }
            Err(NotDone::Refused(why) | NotDone::Unknown(why)) => return Err(no_state(&why)),
        };
        reply.map_err(|(status, why)| match why.as_str() {
            UNKNOWN_REQUEST => ApiError(StatusCode::NOT_IMPLEMENTED, why),
            _ => ApiError(StatusCode::from_u16(status).unwrap_or(StatusCode::BAD_GATEWAY), why),
        })
    }

    /// On a cluster node, sets the leader's figures in `status`. On a follower, returns the leader's history.
    pub(super) async fn complete(&self, status: &mut Status) -> Option<Recent> {
        self.node.as_ref()?;
        if self.local.why_elsewhere().is_none() {
            status.knows_locks = Some(true);
            status.leader_totals = Some(status.totals.clone());
            return None;
        }
        let usage = timeout(USAGE_TIMEOUT, self.ask_once(LockRequest::Usage)).await.ok().and_then(Result::ok);
        let usage = usage.and_then(|usage| serde_json::from_str::<Usage>(&usage).ok());
        status.knows_locks = Some(usage.is_some());
        let usage = usage?;
        status.keys = usage.keys;
        status.waiters = usage.waiters;
        status.acquires = usage.acquires;
        status.oldest_wait_seconds = usage.oldest_wait_seconds;
        status.leader_totals = Some(usage.totals);
        usage.recent
    }
}
