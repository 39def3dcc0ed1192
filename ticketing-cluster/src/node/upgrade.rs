//! Raises the replicated feature level once all members support a higher one.
//!
//! Until then the cluster writes only the formats of its current level, so any node can be rolled back. To change a log
//! or snapshot format, increase [`MAX_LEVEL`] and propose the new entries only once that level is applied.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::steward::Steward;
use super::{Role, Status};
use crate::peer::{Answer, Request};
use crate::record::{Change, MAX_LEVEL};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl Steward {
    /// Runs until the cluster is at the highest level that this binary supports.
    pub(super) async fn raise_level(&self) {
        while self.state.level() < MAX_LEVEL {
            sleep(CHECK_INTERVAL).await;
            // The first check runs without the lock, so that an unreachable member does not delay its own removal.
            if self.next_level().await.is_none() {
                continue;
            }
            let _membership_lock = self.turn.lock().await;
            let status = self.status();
            let Some(level) = self.next_level().await else { continue };
            if self.commit_level(&status, level).await {
                tracing::info!(
                    feature_level = level,
                    "raised the cluster's feature level; nodes can no longer be rolled back to a release without it"
                );
            }
        }
    }

    /// Proposes `level` until it is applied or the epoch in `status` ends, and returns whether it was applied.
    ///
    /// A proposal that timed out can still commit, so no node may be added in that epoch until one succeeds.
    async fn commit_level(&self, status: &Status, level: u16) -> bool {
        while matches!(status.role, Role::Leading { .. }) && *self.role.borrow() == status.role {
            if self.proposals.commit(status.term, Change::Level { level }).await.is_some() {
                return true;
            }
            sleep(CHECK_INTERVAL).await;
        }
        false
    }

    /// Returns the level that all members support right now, if this node is the leader and that level is an increase.
    async fn next_level(&self) -> Option<u16> {
        self.check_leading().ok()?;
        let links = self.links();
        let answers = join_all(links.values().map(|link| link.ask(Request::Report)));
        let mut level = MAX_LEVEL;
        for answer in timeout(self.query_timeout(), answers).await.ok()? {
            let Ok(Answer::Report(report)) = answer else { return None };
            level = level.min(u16::try_from(report.max_feature_level).unwrap_or(u16::MAX));
        }
        (level > self.state.level()).then_some(level)
    }
}
