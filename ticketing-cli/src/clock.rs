//! Helpers for the client's clock, which keeps running during suspend (`CD-5`) and is shared by all processes
//! on the host.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ticketing_tokio::{Instant, now};

/// The longest sleep between two clock readings. Sleep timers stop during suspend, so a long sleep could
/// overshoot.
const MAX_SLEEP: Duration = Duration::from_millis(100);

/// Returns `at - span`, saturating at the clock's origin.
pub(crate) fn before(at: Instant, span: Duration) -> Instant {
    Instant::from_origin(at.since_origin().saturating_sub(span))
}

/// Returns how long to sleep before checking the deadline `towards` again.
pub(crate) fn sleep_interval(now: Instant, towards: Instant) -> Duration {
    towards.saturating_since(now).min(MAX_SLEEP)
}

/// Converts a future instant to Unix seconds, rounded down.
pub(crate) fn wall_clock(at: Instant) -> u64 {
    let at = SystemTime::now() + at.saturating_since(now());
    at.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

/// Encodes an instant for another process on this host.
pub(crate) fn to_argument(at: Instant) -> String {
    at.since_origin().as_nanos().to_string()
}

/// Decodes the output of [`to_argument`].
pub(crate) fn from_argument(text: &str) -> Option<Instant> {
    text.parse().ok().map(|nanos| Instant::from_origin(Duration::from_nanos(nanos)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_instant_round_trips_through_an_argument() {
        let now = now();
        assert_eq!(from_argument(&to_argument(now)), Some(now));
        assert_eq!(from_argument("-1"), None);
        assert_eq!(from_argument(""), None);
    }

    #[test]
    fn sleeps_are_bounded_and_end_at_the_deadline() {
        let now = Instant::from_origin(Duration::from_secs(9));
        assert_eq!(sleep_interval(now, now + Duration::from_secs(9)), MAX_SLEEP);
        assert_eq!(sleep_interval(now, now + Duration::from_millis(9)), Duration::from_millis(9));
        assert_eq!(sleep_interval(now, before(now, Duration::from_secs(1))), Duration::ZERO);
        assert_eq!(before(now, Duration::from_secs(10)), Instant::ORIGIN);
    }
}
