//! Decides when a waiting command warns that no server is serving it.

use std::time::Duration;

use ticketing_tokio::Instant;

/// How long an outage lasts before a waiting command prints why, and how often it repeats that.
const DELAY: Duration = Duration::from_secs(3);
const REPEAT: Duration = Duration::from_secs(60);

/// The delay while servers redirect requests, which a healthy cluster does for about 3 s when it bootstraps.
const REDIRECTED_DELAY: Duration = Duration::from_secs(5);

/// A request counts as accepted after this long without a redirect. The client sends a redirected request again within
/// 100 ms, or as soon as it has reconnected.
const ACCEPTED_AFTER: Duration = Duration::from_secs(1);

/// Times the periods in which no server is reached, or in which requests keep being redirected.
pub(super) struct OutageTimer {
    /// The last poll outside an outage.
    served_at: Instant,
    repeat_at: Instant,
    is_unreached: bool,
    redirects: u64,
    /// The last poll at which `redirects` had risen.
    redirected_at: Option<Instant>,
}

impl OutageTimer {
    /// `redirects` is the client's count so far.
    pub(super) const fn new(now: Instant, redirects: u64) -> Self {
        Self { served_at: now, repeat_at: now, is_unreached: false, redirects, redirected_at: None }
    }

    /// Takes the client's current state, and returns whether to warn.
    pub(super) fn poll(&mut self, now: Instant, is_unreached: bool, redirects: u64) -> bool {
        let has_new_redirect = redirects > self.redirects;
        self.redirects = redirects;
        self.is_unreached = is_unreached;
        if has_new_redirect {
            self.redirected_at = Some(now);
        }
        if !is_unreached && !self.is_redirected(now) {
            self.served_at = now;
        }
        // Only a new failure warns, because the last redirect may have ended a failover.
        let is_failing = is_unreached || has_new_redirect;
        let is_due = is_failing && self.has_lasted(now) && now >= self.repeat_at;
        if is_due {
            self.repeat_at = now + REPEAT;
        }
        is_due
    }

    /// Returns whether the servers are redirecting requests, or have been out of reach for long enough to warn.
    pub(super) fn is_in_outage(&self, now: Instant) -> bool {
        self.is_redirected(now) || (self.is_unreached && self.has_lasted(now))
    }

    fn has_lasted(&self, now: Instant) -> bool {
        let delay = if self.is_redirected(now) { REDIRECTED_DELAY } else { DELAY };
        now >= self.served_at + delay
    }

    /// Returns whether the servers are still redirecting requests.
    pub(super) fn is_redirected(&self, now: Instant) -> bool {
        self.redirected_at.is_some_and(|at| now < at + ACCEPTED_AFTER)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Clone, Copy, PartialEq, Debug)]
    enum State {
        Queued,
        Unreached,
        /// A request is redirected every 100 ms.
        Redirected,
    }
    use State::*;

    /// Polls every 50 ms through states that last the given milliseconds. Returns the times of the warnings.
    fn warnings(states: &[(State, u64)]) -> Vec<u64> {
        let polls = states.iter().flat_map(|&(state, millis)| (0..millis / 50).map(move |_| state));
        let mut redirects = 7;
        let mut timer = OutageTimer::new(Instant::ORIGIN, redirects);
        let mut times = Vec::new();
        for (millis, state) in (50..).step_by(50).zip(polls) {
            redirects += u64::from(state == Redirected && millis % 100 == 0);
            if timer.poll(Instant::ORIGIN + Duration::from_millis(millis), state == Unreached, redirects) {
                times.push(millis);
            }
        }
        times
    }

    #[test]
    fn an_outage_is_reported_after_its_delay_and_then_once_a_minute() {
        assert_eq!(warnings(&[(Unreached, 130_000)]), [3000, 63_000, 123_000]);
        assert_eq!(warnings(&[(Redirected, 130_000)]), [5100, 65_100, 125_100]);
        assert_eq!(warnings(&[(Queued, 10_000), (Redirected, 2000), (Unreached, 2000)]), [13_050]);
        assert_eq!(warnings(&[(Unreached, 4000), (Queued, 10_000), (Redirected, 10_000)]), [3000]);
    }

    #[test]
    fn a_bootstrap_is_not_reported() {
        assert_eq!(warnings(&[(Unreached, 500), (Redirected, 4000), (Queued, 10_000)]), [0; 0]);
    }

    #[test]
    fn failovers_of_under_3_s_are_not_reported() {
        for state in [Unreached, Redirected] {
            for millis in [100, 1000, 2500, 2900] {
                let states = [(state, millis), (Queued, 1500)].repeat(10);
                assert_eq!(warnings(&states), [0; 0], "{state:?} for {millis} ms");
            }
        }
    }
}
