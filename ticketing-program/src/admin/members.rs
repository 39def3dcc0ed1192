//! Collects the history from this server and all other members.

use std::time::SystemTime;

use super::cluster::{ClusterFuture, NotDone};
use super::error::{Result, unavailable};
use super::forward::LockTable;
use super::history;
use super::locks::{LockRequest, Reply, UNKNOWN_REQUEST, to_json};

impl LockTable {
    /// Returns the merged history of this server and the other members.
    pub(super) async fn history(&self, search: history::Search) -> Result<history::History<history::Entry>> {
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

    /// Returns the latest expiries and breaks.
    pub(super) async fn recent(&self) -> Result<String> {
        if !self.local.has_history() {
            return self.ask(LockRequest::Recent).await;
        }
        Ok(to_json(&history::lost_holds(self.history(history::lost()).await?)))
    }
}

async fn replies<T>(asked: Option<ClusterFuture<Vec<T>>>) -> Result<Vec<T>> {
    let Some(asked) = asked else { return Ok(Vec::new()) };
    asked.await.map_err(|(NotDone::Refused(why) | NotDone::Unknown(why))| unavailable(&why))
}

fn parse(reply: &[u8]) -> std::result::Result<history::Part, String> {
    match serde_json::from_slice::<Reply>(reply).map_err(|error| error.to_string())? {
        Ok(body) => serde_json::from_str(&body).map_err(|error| error.to_string()),
        Err((_, why)) if why == UNKNOWN_REQUEST => Err("its release keeps no history".to_owned()),
        Err((_, why)) => Err(why),
    }
}
