//! Delays and timing checks.

use std::time::{Duration, Instant};

use super::super::timeline::AcquireFrame;
use super::{Call, Harness};
use crate::case::{Stop, Verdict};

/// The slack on a lower bound, because both clocks may round to milliseconds.
const ROUNDING: Duration = Duration::from_millis(20);

impl Harness {
    /// Sleeps to simulate a slow server.
    pub(in crate::client) fn sleep(&self, time: Duration) {
        self.transcript.event("server", format!("waits {} ms", time.as_millis()));
        std::thread::sleep(time);
    }

    /// Sleeps until `until`.
    pub(in crate::client) fn sleep_until(&self, until: Instant) {
        self.sleep(until.saturating_duration_since(Instant::now()));
    }

    /// Checks that at most `time` has passed since `since`. Otherwise the suite was too slow and the client
    /// may have timed out.
    pub(in crate::client) fn in_time(&self, since: Instant, time: Duration) -> Verdict {
        let passed = since.elapsed();
        match passed <= time {
            true => Ok(()),
            false => Err(Stop::disturbed(
                format!("the suite took {} ms for its next step", passed.as_millis()),
                format!("at most {} ms", time.as_millis()),
            )),
        }
    }

    /// Checks that an event observed at `at` did not happen before `earliest`.
    pub(in crate::client) fn not_before(&self, what: &str, at: Instant, earliest: Instant) -> Verdict {
        let early = earliest.saturating_duration_since(at);
        match early <= ROUNDING {
            true => Ok(()),
            false => Err(Stop::failed(
                format!("{what}, {} ms too early", early.as_millis()),
                format!("{what}, no earlier than specified"),
            )),
        }
    }

    /// Checks that an event observed at `at` happened by `latest`, plus the tolerance.
    pub(in crate::client) fn not_after(&self, what: &str, at: Instant, latest: Instant) -> Verdict {
        let late = at.saturating_duration_since(latest);
        match late <= self.settings.tolerance {
            true => Ok(()),
            false => Err(Stop::late(
                format!("{what}, {} ms too late", late.as_millis()),
                format!("{what}, within the tolerance"),
            )),
        }
    }

    /// Checks that an event observed at `at` was neither early nor late.
    pub(in crate::client) fn on_time(&self, what: &str, at: Instant, due: Instant) -> Verdict {
        self.not_before(what, at, due)?;
        self.not_after(what, at, due)
    }

    /// Checks that the frame carries the remainder of `wait` at send time, rounded up. The call started at or
    /// shortly after `call.at`, and the frame was sent between `earliest` and its arrival.
    pub(in crate::client) fn expect_remaining_wait(
        &self,
        request: &AcquireFrame,
        call: &Call,
        wait: Duration,
        earliest: Instant,
    ) -> Verdict {
        let left_at = |moment: Instant| (call.at + wait).saturating_duration_since(moment + ROUNDING);
        let min = left_at(request.at).as_millis().div_ceil(1000);
        let max = (left_at(earliest) + self.settings.tolerance / 2).min(wait).as_millis().div_ceil(1000);
        if !(min..=max).contains(&u128::from(request.wait)) {
            return Err(Stop::failed(
                format!("wait {} s in the frame", request.wait),
                format!("the remaining wait, rounded up: {min} to {max} s"),
            ));
        }
        // The send window crosses a second boundary, so rounding down would produce an accepted value too.
        if min < left_at(earliest).as_millis().div_ceil(1000) {
            return Err(Stop::disturbed(
                "the acquire arrived too late to check its wait",
                "an acquire within half a second",
            ));
        }
        Ok(())
    }
}
