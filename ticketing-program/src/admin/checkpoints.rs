//! Lists, forgets and imports checkpoints (`CP-6`).

mod import;

use std::net::SocketAddr;
use std::time::Duration;

use hyper::StatusCode;
use serde::{Deserialize, Serialize};
use ticketing_host::calendar::Second;
use ticketing_host::server::Overseen;
use ticketing_proto::checkpoint::{Checkpoint, MAX_NUMBER};
use ticketing_proto::id::Token;
use ticketing_proto::key::KeyRef;
use ticketing_proto::label::Label;
use ticketing_proto::lock::{CheckpointError, Checkpoints, Durability, Oversight, Receipt};
use ticketing_proto::server::NotReady;
use ticketing_proto::time::Instant;
use tokio::time::{sleep, timeout};
use tracing::warn;

pub(super) use self::import::import;
pub use self::import::{Import, Imported};
use super::error::{ApiError, Result, bad_request, unavailable};
use super::schema::truncated;
use crate::escape::EscapedKey;

/// How long a change may take to become durable.
const DURABILITY_TIMEOUT: Duration = Duration::from_secs(10);
const DURABILITY_POLL: Duration = Duration::from_millis(5);

/// A checkpoint in a listing, an export or an import.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Entry {
    /// The key.
    pub key: String,
    /// The highest number that was recorded, or 0.
    pub number: u64,
    /// The token of the hold that recorded it, or 0. An import ignores it.
    #[serde(default)]
    pub token: u64,
    /// The label of that hold.
    #[serde(default)]
    pub label: String,
    /// When it was recorded by that holder's clock, in seconds since the Unix epoch, or 0 if unknown.
    #[serde(default)]
    pub time: u64,
}

impl Entry {
    /// Describes the checkpoint of `key`.
    #[must_use]
    pub fn new((key, checkpoint): (KeyRef<'_>, Checkpoint)) -> Self {
        let Checkpoint { number, token, time, label, .. } = checkpoint;
        let token = token.map_or(0, Token::value);
        Self { key: key.as_str().to_owned(), number, token, label: label.as_str().to_owned(), time }
    }

    /// Returns the time of the last run in RFC 3339, `never` or `unknown`.
    #[must_use]
    pub fn last_run(&self) -> String {
        match (self.number, self.time) {
            (0, _) => "never".to_owned(),
            (_, 0) => "unknown".to_owned(),
            (_, time) => format!("{}Z", Second(time)),
        }
    }

    fn import_into(&self, checkpoints: &mut Checkpoints) -> std::result::Result<(), String> {
        let key = KeyRef::new(self.key.as_bytes()).map_err(|error| error.to_string())?;
        if self.number.max(self.time) > MAX_NUMBER {
            return Err(format!("the number and the time must be at most {MAX_NUMBER}"));
        }
        let mut checkpoint = Checkpoint::default();
        let label = Label::new(&self.label).map_err(|error| error.to_string())?;
        if self.number > 0 {
            (checkpoint.number, checkpoint.time, checkpoint.label) = (self.number, self.time, label);
        }
        checkpoints.raise(key, &checkpoint);
        Ok(())
    }
}

/// The response of `GET /api/checkpoints`.
#[derive(Debug, Serialize, Deserialize)]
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
}

/// The body of `POST /api/checkpoints/forget`.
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

pub(super) fn list(server: &dyn Overseen, prefix: &str, after: Option<&str>, limit: usize) -> Result<Page> {
    let after = after.map(|after| KeyRef::new(after.as_bytes())).transpose();
    let after = after.map_err(|error| bad_request(&format!("after: {error}")))?;
    let (mut found, used, max) = call(server, |_, locks| {
        let all = locks.checkpoints()?;
        let found: Vec<_> = all.list(prefix.as_bytes(), after).take(limit + 1).map(Entry::new).collect();
        Ok((found, all.len(), locks.max_checkpoints()))
    })?;
    let has_more = found.len() > limit;
    found.truncate(limit);
    let next = found.last().filter(|_| has_more).map(|last| last.key.clone());
    Ok(Page { checkpoints: found, next, used, limit: max })
}

pub(super) async fn forget(server: &dyn Overseen, what: Forget, peer: SocketAddr) -> Result<Entry> {
    let name = KeyRef::new(what.key.as_bytes()).map_err(|error| bad_request(&error))?;
    check_holders_known(server)?;
    let (forgotten, receipt) = call(server, |now, locks| locks.forget_checkpoint(now, name))?;
    let forgotten = forgotten.map(|checkpoint| Entry::new((name, checkpoint)));
    if let Some(Entry { key, number, .. }) = &forgotten {
        let (by, reason) = (truncated(what.by), truncated(what.reason));
        warn!(%peer, by, reason, key, number, "checkpoint forgotten by an operator");
    }
    durable(server, receipt).await?;
    let missing = || ApiError(StatusCode::NOT_FOUND, format!("{} has no checkpoint", EscapedKey(&what.key)));
    forgotten.ok_or_else(missing)
}

/// Waits until a change is synced or committed.
pub(super) async fn durable(server: &dyn Overseen, receipt: Receipt) -> Result<()> {
    let settled = timeout(DURABILITY_TIMEOUT, async {
        loop {
            match call(server, |_, locks| Ok(locks.durability(receipt))) {
                Ok(Durability::Pending) => sleep(DURABILITY_POLL).await,
                settled => break settled,
            }
        }
    });
    if matches!(settled.await, Ok(Ok(Durability::Durable))) {
        return Ok(());
    }
    let why = "the change may or may not take effect, because a write failed or the leader changed; check the \
               server's log and repeat it";
    Err(ApiError(StatusCode::GATEWAY_TIMEOUT, why.to_owned()))
}

fn check_holders_known(server: &dyn Overseen) -> Result<()> {
    match server.overview().readiness {
        Err(why @ NotReady::Quarantined { .. }) => {
            Err(unavailable(&format!("the holders are unknown; the server is {why}")))
        }
        _ => Ok(()),
    }
}

/// Calls the lock table under the server's mutex.
fn call<T>(
    server: &dyn Overseen,
    mut act: impl FnMut(Instant, &mut dyn Oversight) -> std::result::Result<T, CheckpointError>,
) -> Result<T> {
    let mut result = None;
    server.with_locks(&mut |now, locks| result = Some(act(now, locks)));
    result.ok_or_else(|| unavailable(&NotReady::NotServing))?.map_err(|error| match error {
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
        CheckpointError::NotLeader => unavailable(&error),
        _ => ApiError(StatusCode::NOT_IMPLEMENTED, error.to_string()),
    })
}
