//! Logs why a client makes no progress, at a bounded rate.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use ticketing_proto::client::{CallError, Failure};
use ticketing_proto::time::Instant;
use tracing::{debug, warn};

use super::shared::Shared;
use crate::clock;

/// How long every connection must fail before that is logged. An ordinary reconnect takes less.
const OUTAGE_DELAY: Duration = Duration::from_secs(2);
/// The minimum time between two warnings of one kind.
const REPEAT: Duration = Duration::from_secs(60);

#[derive(Default, Debug)]
pub(super) struct Limit(Mutex<Option<Instant>>);

impl Limit {
    /// Returns whether to log now, and if so suppresses the following warnings.
    pub(super) fn is_due(&self) -> bool {
        let (mut last, now) = (self.0.lock().unwrap_or_else(PoisonError::into_inner), clock::now());
        let is_due = last.is_none_or(|at| at + REPEAT <= now);
        if is_due {
            *last = Some(now);
        }
        is_due
    }
}

#[derive(Default, Debug)]
pub(super) struct Warnings {
    /// The number of handshakes so far, and the first failure since the last of them.
    outage_start: Mutex<Option<(u64, Instant)>>,
    outage: Limit,
    rejection: Limit,
    renewal: Limit,
    pub(super) reload: Limit,
}

impl Warnings {
    /// Returns how long connections have failed without any completing a handshake.
    fn outage_duration(&self, sessions: u64) -> Duration {
        let (mut start, now) =
            (self.outage_start.lock().unwrap_or_else(PoisonError::into_inner), clock::now());
        start.take_if(|&mut (counted, _)| counted != sessions);
        now.saturating_since(start.get_or_insert((sessions, now)).1)
    }
}

impl Shared {
    /// For the driver: logs the end of a connection, with a warning if the cause is unlikely to pass.
    pub fn log_disconnect(&self, address: &str, failure: Failure) {
        debug!(address, %failure, "connection closed");
        if matches!(failure, Failure::Auth | Failure::Protocol(_) | Failure::Tls(_)) {
            if self.warnings.rejection.is_due() {
                warn!(address, %failure, "connection closed");
            }
            return;
        }
        let (is_ready, sessions) = self.look(|broker| (broker.is_ready(), broker.stats().sessions));
        if is_ready || failure == Failure::Closed {
            return;
        }
        let is_timeout = failure == Failure::HandshakeTimeout;
        if (self.warnings.outage_duration(sessions) >= OUTAGE_DELAY || is_timeout)
            && self.warnings.outage.is_due()
        {
            let cause = match self.connect_error() {
                Some(error) => error.to_string(),
                None if is_timeout => format!("{address}: {failure}; if the server requires TLS, enable it"),
                None => format!("{address}: {failure}"),
            };
            warn!(%cause, "no server available; still trying");
        }
    }

    /// For the driver: logs a refused renewal.
    pub fn log_refused_renewal(&self, error: CallError) {
        if self.warnings.renewal.is_due() {
            warn!(%error, "cannot renew a lock; it is lost if its lease expires first");
        }
    }
}
