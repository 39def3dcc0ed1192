//! Waits for changes of Raft's vote, role, leader or membership.

use openraft::Raft;
use openraft::async_runtime::watch::{RecvError, WatchReceiver as _};
use openraft::metrics::RaftServerMetrics;
use openraft::type_config::alias::WatchReceiverOf;

use crate::raft_types::TypeConfig;
use crate::state::StateMachine;

/// Watches openraft's server metrics, except for the time of the leader's last contact, which changes with
/// every append.
pub(super) struct ServerChanges {
    metrics: WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>>,
    seen: Option<RaftServerMetrics<TypeConfig>>,
}

impl ServerChanges {
    pub(super) fn new(raft: &Raft<TypeConfig, StateMachine>) -> Self {
        Self { metrics: raft.server_metrics(), seen: None }
    }

    /// Waits for a change that no earlier call has returned. Fails once Raft has stopped. Cancel safe.
    pub(super) async fn changed(&mut self) -> Result<(), RecvError> {
        loop {
            self.metrics.changed().await?;
            let mut current = self.metrics.borrow_and_update().clone();
            current.last_leader_contact = None;
            if self.seen.as_ref() != Some(&current) {
                self.seen = Some(current);
                return Ok(());
            }
        }
    }
}
