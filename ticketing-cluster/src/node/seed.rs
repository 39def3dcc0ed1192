//! Commits the [checkpoints](crate::NodeConfig::checkpoints) that a new cluster starts with (`CP-4`, `CP-6`).
//!
//! Any member can be the first leader, and that leader must not serve without the checkpoints of the others.
//! The bootstrap therefore marks the initial membership if a member has any. The first leader of a marked
//! cluster collects from every member, and an unmarked cluster needs only a quorum to start.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use ticketing_proto::key::KeyRef;
use ticketing_proto::lock::{self, Checkpoints};
use tokio::time::{sleep, timeout};

use super::context::NodeContext;
use crate::peer::{Link, Request, Response, seed_page};
use crate::record::Member;

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Marks the initial members by leaving only one proposed first token, the highest.
///
/// The membership's encoding has no room for a flag, and every member of an unmarked bootstrap proposes a
/// token. A single member needs no mark.
pub(super) fn mark(members: &mut BTreeMap<u64, Member>) {
    let mut highest = members.values().map(|member| member.first_token).max();
    for member in members.values_mut() {
        member.first_token = highest.take().unwrap_or(0);
    }
}

impl NodeContext {
    /// Returns whether the leader of `term` may start an epoch. Otherwise a warning has the reason.
    pub(super) async fn commit_seeds(&self, term: u64) -> bool {
        let members = self.raft.server_metrics().borrow_watched().membership_config.clone();
        let is_marked = members.nodes().any(|(_, member)| member.first_token == 0);
        if self.state.has_epoch() || !is_marked && self.seed.is_empty() {
            return true;
        }
        let warning = self.collect_seeds(term).await.err();
        let warning = warning.map(|why| format!("waiting for the new cluster's checkpoints: {why}"));
        if self.join_blocker.send_replace(warning.clone()) != warning
            && let Some(warning) = &warning
        {
            tracing::warn!("{warning}");
        }
        warning.is_none()
    }

    async fn collect_seeds(&self, term: u64) -> Result<(), String> {
        // Only an entry of this term shows that an earlier epoch would have been applied.
        self.wait_until_applied(term).await?;
        if self.state.has_epoch() {
            return Ok(());
        }
        // A request for a page has no time limit, so the leader could resign before it had named the member.
        for (id, link) in self.links() {
            let probe = timeout(self.query_timeout(), link.call(Request::Report)).await;
            let answer = probe.map_err(|_| format!("node {id} does not answer"))?;
            answer.map_err(|why| format!("node {id}: {why}"))?;
        }
        self.commit_seed(term, None).await?;
        for (id, link) in self.links() {
            self.commit_seed(term, Some(&link)).await.map_err(|why| format!("node {id}: {why}"))?;
        }
        let checkpoints = self.state.inspect(|holds, _| holds.checkpoints().len());
        tracing::info!(checkpoints, "committed the new cluster's checkpoints");
        Ok(())
    }

    /// Commits the checkpoints of the member at `link`, or those of this node.
    async fn commit_seed(&self, term: u64, link: Option<&Link>) -> Result<(), String> {
        let mut after = Vec::new();
        loop {
            let records = match link {
                None => seed_page(&self.seed, &after),
                // The connection fails if it makes no progress.
                Some(link) => match link.call(Request::Seed { after }).await? {
                    Response::Seed(records) => records,
                    _ => return Err("the response does not match the request".to_owned()),
                },
            };
            let mut page = Checkpoints::default();
            page.apply(&records).map_err(|error| error.to_string())?;
            let Some(last) = page.iter().map(|(key, _)| key).last().map(KeyRef::as_bytes) else {
                return Ok(());
            };
            after = last.to_vec();
            while let Some(batch) = self.state.batch_before_first_epoch(|stored| raises(stored, &page)) {
                // A second copy of a batch that timed out would only wait behind the first, and delay the next.
                if self.proposals.commit(term, batch).await.is_none() {
                    self.wait_until_applied(term).await?;
                }
            }
            // The leader must not resign as stalled, because the next one would start again from the first page.
            self.proposals.has_committed_seeds.store(true, Ordering::Relaxed);
        }
    }

    /// Waits until the whole log is applied and ends in `term`. Fails if the quorum is lost.
    async fn wait_until_applied(&self, term: u64) -> Result<(), &'static str> {
        loop {
            sleep(POLL_INTERVAL).await;
            if !self.has_quorum() {
                return Err(NO_COMMIT);
            }
            let data = self.raft.data_metrics();
            let data = data.borrow_watched();
            if data.last_applied == data.last_log && self.state.is_current(term, Duration::MAX) {
                return Ok(());
            }
        }
    }
}

const NO_COMMIT: &str = "the Raft log did not commit in time";

/// Encodes the commands that raise `stored` to `page`.
fn raises(stored: &Checkpoints, page: &Checkpoints) -> Vec<u8> {
    let mut commands = Vec::new();
    for (key, checkpoint) in page.iter() {
        if stored.get(key).is_none_or(|stored| stored.number < checkpoint.number) {
            lock::Change::Checkpoint { key, checkpoint }.write(&mut commands);
        }
    }
    commands
}
