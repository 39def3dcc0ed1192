//! Logs why a client makes no progress.

use std::time::Duration;

use ticketing_proto::client::{CallError, Failure};
use tracing::{debug, warn};

use super::shared::Shared;

/// How long every connection must fail before that is logged. An ordinary reconnect takes less.
const OUTAGE_DELAY: Duration = Duration::from_secs(2);

impl Shared {
    /// For the driver: logs a closed connection, with a warning if the cause is likely to persist.
    pub fn log_disconnect(&self, address: &str, failure: Failure) {
        debug!(address, %failure, "connection closed");
        if failure.is_persistent() {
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
                None if is_timeout || failure == Failure::Stalled => {
                    format!(
                        "{address}: {failure}; if the server requires TLS, enable it; if this is its HTTP or admin \
                         port, use its client port"
                    )
                }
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
