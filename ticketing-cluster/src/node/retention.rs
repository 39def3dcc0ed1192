//! Bounds the log that a leader retains for lagging followers.
//!
//! openraft postpones a purge while any pipeline still needs the entries, so one follower that stays slower
//! than the write rate would fill the leader's disk. Failing its pipeline lets the purge proceed, and it gets
//! a snapshot.

use std::time::Duration;

use tokio::time::sleep;

use super::context::NodeContext;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);

impl NodeContext {
    /// Aborts the pipelines that block the purge of an oversized log. Runs until it is dropped.
    pub(super) async fn bound_log(&self) {
        let kept = self.state.environment().log_entries_kept;
        loop {
            sleep(CHECK_INTERVAL).await;
            let status = self.status();
            let purgeable = status.snapshot.and_then(|index| index.checked_sub(kept));
            if purgeable <= status.dropped || status.log_len <= self.state.retention_limit() {
                continue;
            }
            for peer in status.members.iter().filter(|member| member.id != status.id) {
                if peer.lag.is_some_and(|lag| Some(status.last_entry - lag) < purgeable) {
                    self.connector.link(peer.id, &peer.member).abort_replication.notify_waiters();
                }
            }
        }
    }
}
