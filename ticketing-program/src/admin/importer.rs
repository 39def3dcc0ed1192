//! Applies an import in pages, from the node that received it (`CP-6`).
//!
//! Renewals queue behind whatever the leader has yet to commit, so a page is sent only once the previous one is
//! durable. Pages also fit into the messages of a follower.

use std::net::SocketAddr;

use hyper::StatusCode;
use serde::de::DeserializeOwned;
use tracing::warn;

use super::checkpoints::{Capacity, Entry, Import, Imported};
use super::error::{ApiError, Result, bad_request, internal};
use super::forward::LockTable;
use super::locks::{LockRequest, to_json};
use super::schema::truncated;
use crate::thread::run_blocking;

/// The maximum size of a page as JSON, in bytes. Its log entry is smaller.
const PAGE_LEN: usize = 64 << 10;
/// The number of keys that one request checks.
const CHECKED_KEYS: usize = 500;

/// A valid import, without repeated keys.
pub(super) struct Importer {
    table: LockTable,
    operator: SocketAddr,
    by: Option<String>,
    reason: Option<String>,
    pages: Vec<Vec<Entry>>,
}

impl Importer {
    /// Parses and validates the body of a request.
    pub(super) async fn parse(table: LockTable, operator: SocketAddr, body: Vec<u8>) -> Result<Self> {
        let parse = move || {
            let what: Import = serde_json::from_slice(&body).map_err(|error| bad_request(&error))?;
            drop(body);
            let checkpoints = what.validate().map_err(|why| bad_request(&why))?;
            drop(what.checkpoints);
            let pages = paginate(checkpoints.iter().map(Entry::new));
            Ok(Self { table, operator, by: what.by, reason: what.reason, pages })
        };
        run_blocking("import", parse).await.map_err(|error| internal(&error))?
    }

    /// Checks the whole import, and then applies it.
    pub(super) async fn run(self) -> Result<Imported> {
        if self.pages.len() > 1 {
            self.check().await?;
            return self.apply_pages().await;
        }
        self.apply(self.pages.concat(), false).await
    }

    async fn check(&self) -> Result<()> {
        let keys: Vec<String> = self.pages.iter().flatten().map(|entry| entry.key.clone()).collect();
        let mut total = Capacity::default();
        for keys in keys.chunks(CHECKED_KEYS) {
            let page: Capacity = self.request(LockRequest::CheckImport { keys: keys.to_vec() }).await?;
            total = Capacity { added: total.added + page.added, ..page };
        }
        total.check()
    }

    async fn apply_pages(&self) -> Result<Imported> {
        let peer = self.operator;
        let by = truncated(self.by.clone());
        let reason = truncated(self.reason.clone());
        let given: usize = self.pages.iter().map(Vec::len).sum();
        warn!(%peer, by, reason, given, "an operator started to import checkpoints");
        let mut total = Imported { changed: 0, stores_results: true };
        let mut applied = 0;
        for page in &self.pages {
            let imported = self.apply(page.clone(), true).await.map_err(|error| {
                warn!(%peer, given, applied, error = error.1, "an import of checkpoints was interrupted");
                interrupted(error, applied, given)
            })?;
            total.changed += imported.changed;
            applied += page.len();
        }
        warn!(%peer, by, reason, given, changed = total.changed, "checkpoints imported by an operator");
        Ok(total)
    }

    async fn apply(&self, checkpoints: Vec<Entry>, is_page: bool) -> Result<Imported> {
        let what = Import::new(checkpoints, self.by.clone(), self.reason.clone());
        self.request(LockRequest::Import { what, operator: self.operator, is_page }).await
    }

    async fn request<T: DeserializeOwned>(&self, request: LockRequest) -> Result<T> {
        serde_json::from_str(&self.table.ask(request).await?).map_err(|error| internal(&error))
    }
}

fn paginate(entries: impl Iterator<Item = Entry>) -> Vec<Vec<Entry>> {
    let mut pages: Vec<Vec<Entry>> = Vec::new();
    let mut capacity = 0;
    for entry in entries {
        let len = to_json(&entry).len();
        if len > capacity {
            pages.push(Vec::new());
            capacity = PAGE_LEN;
        }
        capacity -= len;
        pages.last_mut().expect("a page was started").push(entry);
    }
    pages
}

/// Returns the response to an import whose page failed after `applied` of its `given` checkpoints.
fn interrupted(error: ApiError, applied: usize, given: usize) -> ApiError {
    let ApiError(status, why) = &error;
    if applied == 0 && *status != StatusCode::GATEWAY_TIMEOUT {
        return error;
    }
    let why = format!(
        "{applied} of {given} checkpoints were imported, and the next page failed ({why}); repeat the import"
    );
    ApiError(StatusCode::GATEWAY_TIMEOUT, why)
}
