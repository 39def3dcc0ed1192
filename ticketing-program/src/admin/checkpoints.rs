//! Lists, forgets, clears and imports checkpoints (`CP-6`, `JB-11`).

mod entry;
mod import;
pub(super) mod jobs;

use std::net::SocketAddr;
use std::ops::ControlFlow;

use hyper::StatusCode;
use serde::{Deserialize, Serialize};
use ticketing_host::server::ServerAdmin;
use ticketing_proto::checkpoint::Checkpoint;
use ticketing_proto::key::KeyRef;
use ticketing_proto::lock::{CheckpointError, LockAdmin, Receipt};
use ticketing_proto::server::NotReady;
use ticketing_proto::time::Instant;
use tracing::warn;

pub use self::entry::{Entry, Failure, timestamp};
pub(super) use self::import::{Capacity, check_import, import};
pub use self::import::{Import, Imported};
use self::jobs::{Job, visit_jobs};
use super::confirmation::{confirm_change, qualifier, with_locks};
use super::error::{ApiError, Result, bad_request, unavailable};
use super::scan::BATCH;
use super::schema::truncated;
use crate::escape::EscapedKey;

/// The parameters of `GET /api/checkpoints`.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Search {
    pub(super) prefix: String,
    pub(super) after: Option<String>,
    pub(super) limit: usize,
    /// Whether to list only the jobs with a problem, or only those without one.
    pub(super) problem: Option<bool>,
}

/// The response of `GET /api/checkpoints`.
#[derive(Default, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Page {
    /// The checkpoints, in key order.
    pub checkpoints: Vec<Entry>,
    /// The `after` parameter of the next page, if there is one.
    pub next: Option<String>,
    /// The number of checkpoints with any prefix.
    pub used: usize,
    /// The value of `--max-checkpoints`.
    pub limit: u32,
    /// Always true. The API documents it, and the CLI of 0.4.0 requires it.
    pub stores_results: bool,
    /// Whether the server has newer changes that it has failed to save, and is retrying.
    pub is_failing: bool,
}

/// The body of `POST /api/checkpoints/forget` and `POST /api/checkpoints/clear`.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Forget {
    /// The key.
    pub key: String,
    /// The operator's name, for the log.
    pub by: Option<String>,
    /// The reason, for the log.
    pub reason: Option<String>,
}

/// Reads a page, which may be shown once its receipts are confirmed. Blocks.
pub(super) fn list(server: &dyn ServerAdmin, search: &Search) -> Result<(Page, Vec<Receipt>)> {
    let after = search.after.as_ref().map(|after| KeyRef::new(after.as_bytes())).transpose();
    let after = after.map_err(|error| bad_request(&format!("after: {error}")))?;
    let mut page = Page { stores_results: true, ..Page::default() };
    let mut receipts = Vec::new();
    let mut found = Vec::new();
    visit_jobs(
        server,
        after.map(KeyRef::to_key),
        |locks, after| {
            let listing = locks.list_checkpoints(search.prefix.as_bytes(), after, BATCH)?;
            receipts.push(listing.receipt);
            page.is_failing |= listing.is_failing;
            page.used = locks.checkpoints()?.len();
            page.limit = locks.max_checkpoints();
            Ok(listing.checkpoints)
        },
        |job| {
            if search.problem.is_none_or(|wanted| wanted == job.problem.is_some()) {
                found.push(job);
            }
            if found.len() > search.limit { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        },
    )?;
    let has_more = found.len() > search.limit;
    found.truncate(search.limit);
    page.next = found.last().filter(|_| has_more).map(|last| last.key.as_str().to_owned());
    page.checkpoints = found.into_iter().map(listed).collect();
    Ok((page, receipts))
}

fn listed(job: Job) -> Entry {
    let last_success = job.checkpoint.last_success();
    let mut entry = Entry::new((job.key.as_key_ref(), job.checkpoint));
    entry.last_success = Some(last_success);
    entry.state = Some(job.state.as_str().to_owned());
    entry.problem = job.problem.map(|problem| problem.as_str().to_owned());
    entry
}

pub(super) async fn forget(server: &dyn ServerAdmin, what: Forget, peer: SocketAddr) -> Result<Entry> {
    change(server, what, peer, "forgotten", |now, locks, key| locks.forget_checkpoint(now, key)).await
}

pub(super) async fn clear(server: &dyn ServerAdmin, what: Forget, peer: SocketAddr) -> Result<Entry> {
    change(server, what, peer, "cleared", |now, locks, key| locks.clear_checkpoint(now, key)).await
}

/// Changes one checkpoint, logs that it was `done`, and returns it as it was.
async fn change(
    server: &dyn ServerAdmin,
    what: Forget,
    peer: SocketAddr,
    done: &str,
    act: impl Fn(
        Instant,
        &mut dyn LockAdmin,
        KeyRef<'_>,
    ) -> std::result::Result<(Option<Checkpoint>, Receipt), CheckpointError>,
) -> Result<Entry> {
    let name = KeyRef::new(what.key.as_bytes()).map_err(|error| bad_request(&error))?;
    check_holders_known(server)?;
    let (earlier, receipt) = call(server, |now, locks| act(now, locks, name))?;
    let earlier = earlier.map(|checkpoint| Entry::new((name, checkpoint)));
    let confirmed = confirm_change(server, &[receipt]).await;
    if let Some(Entry { key, number, .. }) = &earlier {
        let by = truncated(what.by);
        let reason = truncated(what.reason);
        warn!(%peer, by, reason, key, number, "checkpoint {}{done} by an operator", qualifier(&confirmed));
    }
    confirmed?;
    let missing = || ApiError(StatusCode::NOT_FOUND, format!("{} has no checkpoint", EscapedKey(&what.key)));
    earlier.ok_or_else(missing)
}

fn check_holders_known(server: &dyn ServerAdmin) -> Result<()> {
    match server.overview().readiness {
        Err(why @ NotReady::Quarantined { .. }) => {
            Err(unavailable(&format!("the holders are unknown; the server is {why}")))
        }
        _ => Ok(()),
    }
}

/// Calls the lock table's checkpoints under the server's mutex.
fn call<T>(
    server: &dyn ServerAdmin,
    act: impl FnMut(Instant, &mut dyn LockAdmin) -> std::result::Result<T, CheckpointError>,
) -> Result<T> {
    with_locks(server, act)?.map_err(refusal)
}

fn refusal(error: CheckpointError) -> ApiError {
    match error {
        CheckpointError::Held(key) => ApiError(
            StatusCode::CONFLICT,
            format!(
                "{} is held, so nothing was changed; retry when its job has ended",
                EscapedKey(key.as_str())
            ),
        ),
        CheckpointError::TooMany { limit, needed } => ApiError(
            StatusCode::CONFLICT,
            format!(
                "the import needs {needed} checkpoints, but --max-checkpoints is {limit}; nothing was changed"
            ),
        ),
        CheckpointError::NoMemory => ApiError(StatusCode::CONFLICT, error.to_string()),
        CheckpointError::NotLeader => unavailable(&error),
        _ => ApiError(StatusCode::NOT_IMPLEMENTED, error.to_string()),
    }
}
