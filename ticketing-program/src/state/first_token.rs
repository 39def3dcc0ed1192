//! Chooses the first fencing token of a server run (`FI-8`).

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ticketing_proto::limits::MAX_LEASE;
use ticketing_proto::lock::TokenRange;
use tracing::warn;

use crate::failure::Failure;

/// The build date in Unix seconds. A system clock before it must be wrong.
const BUILD_DATE: &str = env!("TICKETING_BUILD_DATE");
/// The rate at which time-derived tokens advance.
const TOKENS_PER_SECOND: u64 = 1 << 20;
/// The time-derived token of January 2004. A lower counter was started with `--first-token`.
const TIME_DERIVED: u64 = 1 << 50;
/// The time in 2242 at which time-derived tokens reach 2^53 and stop being exact in JSON.
const LATEST: u64 = (1 << 53) / TOKENS_PER_SECOND;
/// How far the counter may be ahead of the clock without a warning. Each restart advances it by a second.
const TOLERATED_LEAD: u64 = 3600 * TOKENS_PER_SECOND;

const REMEDY: &str = "set the clock, or set --first-token above every token ever granted";

/// The wall-clock time since 1970, or the reason why it is implausible.
pub(crate) type Clock = Result<Duration, String>;

/// Reads the wall clock.
pub(crate) fn clock() -> Clock {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    check_clock(now, BUILD_DATE.parse().unwrap_or(0))
}

fn check_clock(now: Duration, built: u64) -> Clock {
    let problem = match now.as_secs() {
        secs if secs < built => format!("earlier than this binary's build time ({built})"),
        LATEST.. => "too far in the future".to_owned(),
        _ => return Ok(now),
    };
    Err(format!("the system clock (Unix time {}) is {problem}", now.as_secs()))
}

/// Derives a first token from the time and a random number. It is very unlikely to repeat, but may be lower
/// than earlier tokens (`FI-7`).
pub(crate) fn from_clock() -> Result<u64, Failure> {
    let random = getrandom::u64().map_err(|error| {
        Failure::internal(format_args!("failed to get random bytes from the OS: {error}"))
    })?;
    let now = clock().map_err(|problem| Failure::usage(format_args!("{problem}; {REMEDY}")))?;
    Ok(TokenRange::fresh(now, random).next.value())
}

/// Returns the first token for a state directory whose first unreserved token is `next`.
///
/// A restored snapshot cannot be told from the original, so a time-derived counter catches up with the clock
/// at every start. A low counter stays low, because its tokens may have to fit a narrow column.
pub(crate) fn after_restart(next: u64, clock: &Clock) -> u64 {
    if next < TIME_DERIVED {
        return next;
    }
    let problem = match clock {
        Ok(now) if next.saturating_sub(token_at(*now)) <= TOLERATED_LEAD => return next.max(token_at(*now)),
        Ok(_) => "the token counter is ahead of the system clock",
        Err(problem) => problem,
    };
    warn!(next, "{problem}; tokens will repeat if this machine was restored from a snapshot");
    next
}

/// Like [`after_restart`], for a copy of a state directory. The original may have granted any number of tokens.
///
/// # Errors
/// Fails with the cause and the remedy if the clock gives no token above the copy's.
pub(crate) fn after_copy(next: u64, clock: &Clock) -> Result<u64, String> {
    let now = clock.as_ref().map_err(|problem| format!("{problem}; {REMEDY}"))?;
    // Quick restarts put the original ahead of the clock. The quarantine lets the clock catch up again.
    let first = token_at(*now + MAX_LEASE);
    if first <= next {
        return Err(format!("its next token ({next}) is ahead of the system clock; {REMEDY}"));
    }
    Ok(first)
}

/// Uses the fraction of the second instead of a random number, so that a later start is always higher.
fn token_at(time: Duration) -> u64 {
    time.as_secs() * TOKENS_PER_SECOND + u64::from(time.subsec_nanos()) * TOKENS_PER_SECOND / 1_000_000_000
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::from_secs(1_800_000_000);
    const DAY: Duration = Duration::from_hours(24);

    #[test]
    fn a_clock_before_the_build_or_beyond_exact_tokens_is_refused() {
        let is_plausible = |secs| check_clock(Duration::from_secs(secs), 100).is_ok();
        assert_eq!([99, 100, LATEST - 1, LATEST].map(is_plausible), [false, true, true, false]);
        assert!(BUILD_DATE.parse::<u64>().expect("a number") > 1_700_000_000);
    }

    #[test]
    fn a_restart_catches_up_with_the_clock_and_never_goes_back() {
        let stored = token_at(NOW);
        assert_eq!(stored, TokenRange::fresh(NOW, 0).next.value());
        assert_eq!(after_restart(stored, &Ok(NOW + DAY)), token_at(NOW + DAY));
        for clock in [Ok(NOW - Duration::from_secs(1)), Ok(NOW - DAY), Err("wrong".to_owned())] {
            assert_eq!(after_restart(stored, &clock), stored, "{clock:?}");
        }
        assert_eq!(after_restart(5000, &Ok(NOW)), 5000);
    }

    #[test]
    fn a_copy_starts_above_the_original_or_is_refused() {
        let after_quick_restarts = token_at(NOW + Duration::from_secs(100));
        for stored in [5000, token_at(NOW - DAY), after_quick_restarts] {
            let first = after_copy(stored, &Ok(NOW)).expect("a token");
            assert!(first > after_quick_restarts);
            assert!(after_copy(stored, &Ok(NOW + Duration::from_millis(1))).expect("a token") > first + 1000);
        }
        for clock in [Ok(NOW - DAY), Err("wrong".to_owned())] {
            assert!(after_copy(token_at(NOW), &clock).expect_err("no safe token").contains("--first-token"));
        }
    }
}
