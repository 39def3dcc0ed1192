//! Duration histograms for metrics.

use core::time::Duration;

/// The upper bound of the first bucket, 2^-13 s, in sixteenths of a nanosecond.
const FIRST: u64 = 1_953_125;
/// The base-2 exponent of the first bucket's upper bound in seconds.
const FIRST_POWER: i32 = -13;
/// The number of buckets. The highest finite bound, 2^16 s, exceeds every lease.
const BUCKETS: usize = 31;

/// A histogram whose bucket bounds are powers of two, from 2^-13 s (0.12 ms) to 2^16 s (18 h).
///
/// Upper bounds are inclusive. Recording does not allocate.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Histogram {
    /// The last bucket counts samples above the highest bound.
    buckets: [u64; BUCKETS],
    sum: u128,
}

impl Histogram {
    /// Records a duration in nanoseconds.
    #[inline]
    pub fn record(&mut self, nanos: u64) {
        // Subtracting 1 makes the upper bounds inclusive.
        let firsts = nanos.saturating_mul(16).saturating_sub(1) / FIRST;
        let bucket = (u64::BITS - firsts.leading_zeros()) as usize;
        self.buckets[bucket.min(BUCKETS - 1)] += 1;
        self.sum += u128::from(nanos);
    }

    /// Returns the number of samples.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.buckets.iter().sum()
    }

    /// Returns the sum of all samples, in seconds.
    #[must_use]
    pub fn sum(&self) -> f64 {
        self.sum as f64 / 1e9
    }

    /// Returns each bucket's upper bound in seconds and its non-cumulative count, in ascending order. The
    /// last bucket has no bound.
    pub fn buckets(&self) -> impl Iterator<Item = (Option<f64>, u64)> {
        let mut end = 1.0 / f64::from(1_u32 << -FIRST_POWER);
        self.buckets.iter().enumerate().map(move |(at, &count)| {
            let this = (at + 1 < BUCKETS).then_some(end);
            end *= 2.0;
            (this, count)
        })
    }

    /// Returns the mean, or `None` if there are no samples.
    #[must_use]
    pub fn mean(&self) -> Option<Duration> {
        let mean = self.sum.checked_div(self.count().into())?;
        Some(Duration::from_nanos(u64::try_from(mean).unwrap_or(u64::MAX)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bucket_of(nanos: u64) -> Option<f64> {
        let mut histogram = Histogram::default();
        histogram.record(nanos);
        let mut filled = histogram.buckets().filter(|&(_, count)| count > 0);
        let (end, count) = filled.next().expect("the sample is in a bucket");
        assert_eq!((count, filled.next()), (1, None));
        end
    }

    #[test]
    fn sample_lands_in_first_bucket_that_covers_it() {
        let second = 1_000_000_000;
        let cases = [
            (0, 1.0 / 8192.0),
            (122_070, 1.0 / 8192.0),
            (122_071, 1.0 / 4096.0),
            (1_953_125, 1.0 / 512.0),
            (1_953_126, 1.0 / 256.0),
            (second - 1, 1.0),
            (second, 1.0),
            (second + 1, 2.0),
            (30 * second, 32.0),
            (250 * second, 256.0),
        ];
        for (nanos, end) in cases {
            assert_eq!(bucket_of(nanos), Some(end), "{nanos}");
        }
        assert_eq!(bucket_of(65_535 * second), Some(65_536.0), "the longest lease");
        for long in [65_536 * second + 1, u64::MAX] {
            assert_eq!(bucket_of(long), None, "{long}");
        }
    }

    #[test]
    fn bounds_double_and_sums_do_not_overflow() {
        let mut histogram = Histogram::default();
        assert_eq!((histogram.count(), histogram.sum(), histogram.mean()), (0, 0.0, None));
        let ends: alloc::vec::Vec<f64> = histogram.buckets().filter_map(|(end, _)| end).collect();
        assert!(ends.array_windows().all(|&[end, next]| next == 2.0 * end), "{ends:?}");
        for nanos in [500_000_000, 1_500_000_000] {
            histogram.record(nanos);
        }
        assert_eq!((histogram.count(), histogram.sum()), (2, 2.0));
        assert_eq!(histogram.mean(), Some(Duration::from_secs(1)));
        (0..4).for_each(|_| histogram.record(u64::MAX));
        assert_eq!((histogram.count(), histogram.sum().round()), (6, 73_786_976_297.0));
    }
}
