//! Formats times in UTC, in the format of RFC 3339. A time after the year 9999 is shown as the end of that year.

use std::time::SystemTime;

use jiff::Timestamp;

/// Formats a time in Unix seconds, as `2026-11-30T19:21:27Z`.
#[must_use]
pub fn utc(seconds: u64) -> String {
    let time = i64::try_from(seconds).ok().and_then(|seconds| Timestamp::from_second(seconds).ok());
    format!("{:.0}", time.unwrap_or(Timestamp::MAX))
}

/// Formats a time with milliseconds, as `2026-11-30T19:21:27.000Z`.
#[must_use]
pub fn utc_millis(time: SystemTime) -> String {
    format!("{:.3}", Timestamp::try_from(time).unwrap_or(Timestamp::MAX))
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    #[test]
    fn each_format_has_a_fixed_width() {
        assert_eq!(utc(1_796_066_487), "2026-11-30T19:21:27Z");
        assert_eq!(utc(u64::MAX), "9999-12-30T22:00:00Z");
        assert_eq!(utc_millis(UNIX_EPOCH), "1970-01-01T00:00:00.000Z");
        assert_eq!(utc_millis(UNIX_EPOCH + Duration::from_micros(999_999)), "1970-01-01T00:00:00.999Z");
    }
}
