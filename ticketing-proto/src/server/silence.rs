//! Detects a client host that has stopped acknowledging data (`AD-6`).

use core::time::Duration;

use crate::limits::SILENCE_TIMEOUT;
use crate::time::Instant;

/// The interval between acknowledgement checks while there is output. A client is declared silent at most
/// this much too early.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The shorter interval for a silent client, so that output resumes soon after it recovers.
const SILENT_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// A client's acknowledgement progress. If the transport does not report it, the client is never silent.
#[derive(Default, Debug)]
pub(super) struct Silence {
    /// The total number of bytes transmitted.
    taken: u64,
    /// The total number of bytes acknowledged at the last check.
    acknowledged: u64,
    checked_at: Option<Instant>,
    /// An upper bound on the milliseconds without acknowledgement progress, as of the last check.
    silent_for: u32,
    /// The bytes transmitted since the last `take_uncounted`. Bounded by the pending output plus the replies
    /// to one read.
    uncounted: u32,
}

impl Silence {
    pub(super) fn record_transmitted(&mut self, len: usize) {
        self.taken += len as u64;
        self.uncounted = self.uncounted.saturating_add(len as u32);
    }

    /// Returns the number of bytes transmitted since the last call.
    pub(super) fn take_uncounted(&mut self) -> u32 {
        core::mem::take(&mut self.uncounted)
    }

    /// Returns whether output is paused for lack of acknowledgements.
    pub(super) fn is_silent(&self) -> bool {
        Duration::from_millis(self.silent_for.into()) >= SILENCE_TIMEOUT - CHECK_INTERVAL
    }

    /// Returns whether a check must precede the next write.
    pub(super) fn wants_check(&self, now: Instant) -> bool {
        self.is_silent() || self.checked_at.is_none_or(|at| now.saturating_since(at) >= CHECK_INTERVAL)
    }

    /// Returns the time of the next check, given output pending since `pending_since`.
    pub(super) fn next_check(&self, pending_since: Instant) -> Option<Instant> {
        let checked_at = self.checked_at?;
        Some(match self.is_silent() {
            true => checked_at + SILENT_CHECK_INTERVAL,
            false => checked_at.max(pending_since) + CHECK_INTERVAL,
        })
    }

    /// Records the number of unacknowledged bytes, and returns whether any were newly acknowledged.
    pub(super) fn check(&mut self, now: Instant, unacknowledged: usize) -> bool {
        let acknowledged = self.taken.saturating_sub(unacknowledged as u64);
        let has_progress = acknowledged > self.acknowledged;
        if has_progress {
            // The acknowledgement may have arrived just after the previous check, so count from there.
            self.silent_for = 0;
        }
        self.postpone_check(now);
        if unacknowledged == 0 {
            self.silent_for = 0;
        }
        self.acknowledged = acknowledged;
        has_progress
    }

    /// Counts the time since the last check as silence, and restarts the interval.
    pub(super) fn postpone_check(&mut self, now: Instant) {
        let since = self.checked_at.replace(now).map_or(Duration::ZERO, |at| now.saturating_since(at));
        let millis = u32::try_from(since.as_micros().div_ceil(1000)).unwrap_or(u32::MAX);
        self.silent_for = self.silent_for.saturating_add(millis);
    }
}
