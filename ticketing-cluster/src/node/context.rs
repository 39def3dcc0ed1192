//! The state shared by a node's background tasks and handles.

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use openraft::Raft;
use ticketing_proto::lock::Checkpoints;
use tokio::sync::{Notify, watch};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::drift::Drifts;
use super::peer_time::PeerTime;
use super::proposals::Proposals;
use super::role::Role;
use super::timers::Timing;
use crate::config::NodeAddresses;
use crate::log::Log;
use crate::order::{CertificateExpiry, Report};
use crate::peer::{CONNECT_ROUND_TRIPS, Failover, PeerConnector, Request, Response, timeout_error};
use crate::raft_types::TypeConfig;
use crate::state::{StateMachine, StateView};

/// The timeout for a node's status report, in addition to the network round trips.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct NodeContext {
    pub(super) raft: Raft<TypeConfig, StateMachine>,
    pub(super) state: StateView,
    /// Whether the node started without a log.
    pub(super) started_empty: bool,
    /// The nodes in the cluster file.
    pub(super) listed: Vec<NodeAddresses>,
    /// The checkpoints that a new cluster starts with.
    pub(super) seed: Arc<Checkpoints>,
    pub(super) connector: Arc<PeerConnector>,
    pub(super) failover: Arc<Failover>,
    pub(super) proposals: Arc<Proposals>,
    pub(super) role: watch::Receiver<Role>,
    /// Notified after each change of `role`. Unlike that channel, it wakes many tasks in a reproducible order.
    pub(super) role_changed: Arc<Notify>,
    pub(super) proposal_timeout: Duration,
    pub(super) log: Log,
    pub(super) timing: Timing,
    pub(super) drifts: Drifts,
    pub(super) peer_time: Mutex<PeerTime>,
    /// The warning about a leader that this node cannot connect to.
    pub(super) connect_failure: Mutex<Option<String>>,
    /// The warning that says what this node is waiting for, until it joins a cluster that can serve.
    pub(super) join_blocker: watch::Sender<Option<String>>,
    /// The warning about imported checkpoints that the cluster lacks.
    pub(super) import_warning: watch::Sender<Option<String>>,
    pub(super) certificates: watch::Sender<CertificateExpiry>,
    /// Cancelled once the role is final.
    pub(super) stopped: CancellationToken,
    pub(super) leaders_seen: Arc<AtomicU64>,
    /// Serializes orders and changes of the feature level.
    pub(super) membership_lock: tokio::sync::Mutex<()>,
}

impl NodeContext {
    pub(super) fn peer_time(&self) -> MutexGuard<'_, PeerTime> {
        self.peer_time.lock().expect("not poisoned")
    }

    /// Returns the time allowed for connecting to a peer and receiving its report.
    pub(super) fn query_timeout(&self) -> Duration {
        REPORT_TIMEOUT + (CONNECT_ROUND_TRIPS + 1) * self.connector.longest_round_trip()
    }

    /// Returns the time allowed for a leadership transfer, during which votes are synced four times in a row.
    pub(super) fn transfer_timeout(&self) -> Duration {
        self.proposal_timeout.saturating_add(4 * self.log.sync_latency().min(self.timing.lease()))
    }

    /// Requests the status of node `id` on a new connection.
    pub(super) async fn query_report(&self, id: u64, address: &str) -> Result<Report, String> {
        let within = self.query_timeout();
        let call = self.connector.call(address, Request::Report, within);
        let called = timeout(within, call).await.map_err(|_| timeout_error(address, within).to_string())?;
        let (found, response) = called.map_err(|error| error.to_string())?;
        match response {
            Response::Report(report) if found.id == id => Ok(report),
            _ => Err(format!("found node {} at {address} instead", found.id)),
        }
    }
}
