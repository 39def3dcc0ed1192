//! Numbers the periods of a scheduled job (`ON-5`, `ON-6`).

use std::time::Duration;

use jiff::Timestamp;
use jiff::tz::TimeZone;

use super::error::InvalidJob;
use super::zone::named_zone;

const HOUR: Duration = Duration::from_hours(1);
const WEEK: i64 = 7 * 86_400;
/// Monday 1970-01-05, in Unix seconds.
const FIRST_MONDAY: i64 = 4 * 86_400;
pub(super) const MAX_LENGTH: Duration = Duration::from_hours(50 * 366 * 24);
/// The longest that a trigger may fire before its period.
const MAX_MARGIN: Duration = Duration::from_secs(1);
/// The seconds beyond one period by which a checkpoint may be ahead of the clock.
pub(super) const MAX_SKEW: i64 = 60;

#[derive(Clone, Debug)]
pub(super) struct Period {
    seconds: i64,
    margin: Duration,
    zone: TimeZone,
}

impl Period {
    pub(super) fn new(length: Duration, zone: Option<&str>) -> Result<Self, InvalidJob> {
        if length.is_zero() || length.subsec_nanos() > 0 || length > MAX_LENGTH {
            return Err(InvalidJob::Period(length));
        }
        let named = zone.map(named_zone).transpose()?;
        let zone = if length <= HOUR { TimeZone::UTC } else { named.ok_or(InvalidJob::MissingZone)? };
        Ok(Self { seconds: length.as_secs() as i64, margin: MAX_MARGIN.min(length / 10), zone })
    }

    /// Returns the number of the period to which a trigger at `time` belongs, unless that is not above 0.
    pub(super) fn number(&self, time: Timestamp) -> Option<u64> {
        let seconds = self.wall_clock(time.checked_add(self.margin).ok()?);
        let origin = if self.seconds % WEEK == 0 { FIRST_MONDAY } else { 0 };
        u64::try_from(seconds - (seconds - origin).rem_euclid(self.seconds)).ok().filter(|&number| number > 0)
    }

    /// Returns the highest number that is close enough to `now` for both clocks to be right.
    pub(super) fn highest(&self, now: Timestamp) -> i64 {
        self.wall_clock(now) + self.seconds + MAX_SKEW
    }

    fn wall_clock(&self, time: Timestamp) -> i64 {
        time.as_second() + i64::from(self.zone.to_offset(time).seconds())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn periods_match_the_vectors() {
        let vectors = include_str!("../../../../conformance/vectors/periods.txt");
        let lines: Vec<_> =
            vectors.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).collect();
        assert!(lines.len() > 30);
        for line in lines {
            let fields: Vec<_> = line.split(' ').collect();
            let [length, millis, number, highest] = [1, 3, 4, 5].map(|at| fields[at].parse::<u64>().unwrap());
            let period = Period::new(Duration::from_secs(length), Some(fields[2])).unwrap();
            let now = Timestamp::from_millisecond(millis as i64).unwrap();
            assert_eq!(period.number(now), Some(number), "{line}");
            assert_eq!(period.highest(now), highest as i64, "{line}");
            let without_zone = Period::new(Duration::from_secs(length), None).map(|it| it.number(now));
            let expected = if length <= 3600 { Ok(Some(number)) } else { Err(InvalidJob::MissingZone) };
            assert_eq!(without_zone, expected, "{line}");
        }
    }
}
