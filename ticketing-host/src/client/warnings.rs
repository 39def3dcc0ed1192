//! Limits the rate of a client's warnings.

use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::Duration;

use ticketing_proto::client::internal::HoldWarning;
use ticketing_proto::time::Instant;
use tracing::warn;

use crate::{clock, thread};

/// The minimum time between two warnings of one kind.
const REPEAT: Duration = Duration::from_secs(60);
/// The number of keys that the warning of a close names.
const NAMED_KEYS: usize = 3;

/// Logs the keys that a client still holds when it stops, if there are any.
pub(super) fn log_held_keys(keys: &BTreeSet<Box<str>>) {
    if keys.is_empty() {
        return;
    }
    let named: Vec<_> = keys.iter().take(NAMED_KEYS).map(|key| format!("{key:?}")).collect();
    let more = match keys.len() - named.len() {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    warn!(
        "the client has closed, but still holds {}{more}; each lock renews until it is released, so release even a \
         lost ticket",
        named.join(", ")
    );
}

/// Logs on a thread of its own, because the blocked work may hold the lock of the log's output. Without a thread, the
/// warnings are lost.
pub(super) fn log_in_background(warnings: Vec<HoldWarning>) {
    _ = thread::spawn("ticketing-warning", move || {
        for warning in warnings {
            match warning {
                HoldWarning::Blocked(key) => warn!(
                    key = key.as_str(),
                    "the runtime has been blocked for a whole lease; its locks are still renewed"
                ),
                HoldWarning::Resigned(key) => warn!(
                    key = key.as_str(),
                    "the term ended a lease ago, but a guard still keeps its lock from the next leader"
                ),
                HoldWarning::Lost(key, loss) => {
                    warn!(key = key.as_str(), %loss, "the closed client has lost its lock");
                }
            }
        }
    });
}

#[derive(Default, Debug)]
pub(super) struct Limit(Mutex<Option<Instant>>);

impl Limit {
    /// Returns whether to log now, and if so suppresses the following warnings.
    pub(super) fn is_due(&self) -> bool {
        let mut last = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let now = clock::now();
        let is_due = last.is_none_or(|at| at + REPEAT <= now);
        if is_due {
            *last = Some(now);
        }
        is_due
    }
}

/// The one warning about a thread that renewal needs, and that cannot start.
#[derive(Default, Debug)]
pub(super) struct ThreadFailure {
    error: OnceLock<String>,
    is_logged: AtomicBool,
}

impl ThreadFailure {
    /// Keeps the first `error` for [`log`](Self::log). Does not run the application's logger.
    pub(super) fn queue(&self, error: &io::Error) {
        self.error.get_or_init(|| error.to_string());
    }

    pub(super) fn log(&self) {
        if let Some(error) = self.error.get()
            && !self.is_logged.swap(true, Relaxed)
        {
            warn!(%error, "work that blocks the runtime can stop the renewals, and cost a lock");
        }
    }
}

#[derive(Default, Debug)]
pub(super) struct Warnings {
    /// The number of handshakes so far, and the first failure since the last of them.
    outage_start: Mutex<Option<(u64, Instant)>>,
    pub(super) outage: Limit,
    pub(super) rejection: Limit,
    pub(super) renewal: Limit,
    pub(super) reload: Limit,
    pub(super) lost_term: Limit,
    pub(super) campaign: Limit,
    pub(super) thread: ThreadFailure,
}

impl Warnings {
    /// Returns how long connections have failed without any completing a handshake.
    pub(super) fn outage_duration(&self, sessions: u64) -> Duration {
        let mut start = self.outage_start.lock().unwrap_or_else(PoisonError::into_inner);
        let now = clock::now();
        start.take_if(|&mut (counted, _)| counted != sessions);
        now.saturating_since(start.get_or_insert((sessions, now)).1)
    }
}
