//! The token range, and its start on a server without persisted state (`FI-8`).

use core::time::Duration;

use crate::id::Token;

/// The tokens allotted to each second of wall-clock time. A server is unlikely to issue more.
const TOKENS_PER_SECOND: u64 = 1 << 20;

/// The inclusive range of tokens that may be issued (`FI-6`, `FI-8`). It is empty if `next > last`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct TokenRange {
    /// The next token to issue.
    pub next: Token,
    /// The last token that may be issued.
    pub last: Token,
}

impl TokenRange {
    /// Creates a range whose start is derived from the time and a random value (`FI-8`). Tokens are very
    /// unlikely to repeat across restarts, but are not guaranteed to increase (`FI-7`).
    ///
    /// `since_1970` is the wall-clock time, and `random` must come from a secure source. The start stays
    /// below 2^53 for about 270 years, so it is exact as a double-precision float.
    #[must_use]
    pub fn fresh(since_1970: Duration, random: u64) -> Self {
        let second = since_1970.as_secs().saturating_mul(TOKENS_PER_SECOND);
        let next = second.saturating_add(random % TOKENS_PER_SECOND).max(1);
        let token = |value| Token::new(value).expect("at least 1");
        Self { next: token(next), last: token(u64::MAX) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn start(secs: u64, random: u64) -> u64 {
        TokenRange::fresh(Duration::from_secs(secs), random).next.value()
    }

    #[test]
    fn a_fresh_counter_starts_within_the_range_of_its_second() {
        assert_eq!(start(1_700_000_000, 5), 1_700_000_000 * 1_048_576 + 5);
        assert_eq!(start(1_700_000_000, u64::MAX), 1_700_000_001 * 1_048_576 - 1);
        assert!(start(8_500_000_000, u64::MAX) < 1 << 53);
        assert_eq!(TokenRange::fresh(Duration::from_secs(1), 0).last.value(), u64::MAX);
    }

    #[test]
    fn extreme_clocks_give_a_valid_start() {
        assert_eq!(start(0, 0), 1);
        assert_eq!(start(u64::MAX, u64::MAX), u64::MAX);
    }
}
