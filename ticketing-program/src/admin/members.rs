//! Collects the history from this server and all other members.

use std::time::SystemTime;

use super::cluster::{ClusterFuture, NotDone};
use super::error::{Result, unavailable};
use super::forward::LockTable;
use super::history;
use super::locks::{LockRequest, Reply, to_json};

impl LockTable {
    /// Returns the merged history of this server and the other members.
    pub(super) async fn history(&self, search: history::Search) -> Result<history::History> {
        let request = to_json(&LockRequest::History(search.clone())).into_bytes();
        let others = self.node.as_ref().map(|node| node.ask_members(request));
        let own = self.local.history_part(search.clone()).await?;
        let mut parts = vec![own];
        let mut warnings = Vec::new();
        for (id, reply) in replies(others).await? {
            match reply.and_then(|reply| parse(&reply)) {
                Ok(part) => parts.push(part),
                Err(why) => warnings.push(format!("the events that only node {id} saw are missing: {why}")),
            }
        }
        let mut merged = history::merge(parts, &search, SystemTime::now());
        merged.coverage.warnings = warnings;
        Ok(merged)
    }
}

async fn replies<T>(asked: Option<ClusterFuture<Vec<T>>>) -> Result<Vec<T>> {
    let Some(asked) = asked else { return Ok(Vec::new()) };
    asked.await.map_err(|(NotDone::Refused(why) | NotDone::Unknown(why))| unavailable(&why))
}

fn parse(reply: &[u8]) -> std::result::Result<history::Part, String> {
    match serde_json::from_slice::<Reply>(reply).map_err(|error| error.to_string())? {
        Ok(body) => serde_json::from_str(&body).map_err(|error| error.to_string()),
        Err((_, why)) => Err(why),
    }
}
