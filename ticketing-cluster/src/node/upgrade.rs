//! Raises the replicated feature level once all members support a higher one.
//!
//! Until then the cluster writes only the formats of its current level, so any node can be rolled back. To change a log
//! or snapshot format, increase [`MAX_LEVEL`] and propose the new entries only once that level is applied.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::steward::Steward;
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
            let term = self.status().term;
            let Some(level) = self.next_level().await else { continue };
            if self.proposals.commit(term, Change::Level { level }).await.is_some() {
                tracing::info!(
                    feature_level = level,
                    "raised the cluster's feature level; nodes can no longer be rolled back to a release without it"
                );
            }
        }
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
