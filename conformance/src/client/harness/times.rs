//! Delays and timing checks.

use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use super::super::timeline::AcquireFrame;
use super::{Call, Harness};
use crate::case::{Stop, Verdict};

/// The slack on a lower bound, because both clocks may round to milliseconds.
pub(in crate::client) const ROUNDING: Duration = Duration::from_millis(20);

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

    /// Checks that a request, sent within `window`, carries the remainder of the call's `wait` in `seconds`.
    pub(in crate::client) fn expect_wait(
        &self,
        seconds: u64,
        call: &Call,
        wait: Duration,
        window: RangeInclusive<Instant>,
    ) -> Verdict {
        let rounded = |time: Duration| time.as_millis().div_ceil(1000) as u64;
        let left_at = |moment: Instant| (call.at + wait).saturating_duration_since(moment + ROUNDING);
        let min = rounded(left_at(*window.end()));
        let max = rounded((left_at(*window.start()) + self.settings.tolerance / 2).min(wait));
        let got = format!("a wait of {seconds} s");
        let right = format!("the remaining wait, rounded up: {min} to {max} s");
        if !(min..=rounded(wait)).contains(&seconds) {
            return Err(Stop::failed(got, right));
        }
        // The client may have started the call late.
        if seconds > max { Err(Stop::late(got, right)) } else { Ok(()) }
    }

    /// Checks that the frame, sent after `earliest`, carries the remainder of `wait`, and that it is rounded up.
    pub(in crate::client) fn expect_remaining_wait(
        &self,
        request: &AcquireFrame,
        call: &Call,
        wait: Duration,
        earliest: Instant,
    ) -> Verdict {
        self.expect_wait(request.wait.into(), call, wait, earliest..=request.at)?;
        let left_at = |moment: Instant| (call.at + wait).saturating_duration_since(moment + ROUNDING);
        // The send window crosses a second boundary, so rounding down would produce an accepted value too.
        if left_at(request.at).as_millis().div_ceil(1000) < left_at(earliest).as_millis().div_ceil(1000) {
            return Err(Stop::disturbed(
                "the acquire arrived too late to check its wait",
                "an acquire within half a second",
            ));
        }
        Ok(())
    }
}
