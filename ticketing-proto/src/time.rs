//! Injected time: an instant with an opaque origin.

use core::fmt;
use core::ops::Add;
use core::time::Duration;

/// A point in time on the caller's clock.
///
/// The caller chooses the origin and must keep it fixed for each state machine. Servers need a monotonic
/// clock (`OP-11`), and clients one that also advances during suspend (`CD-5`). Round deadlines up for
/// coarser timers. The range is 584 years at nanosecond resolution, and arithmetic saturates.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct Instant(u64);

impl Instant {
    /// The origin of the caller's clock.
    pub const ORIGIN: Self = Self(0);

    /// Returns the instant `since_origin` after the origin, saturating on overflow.
    #[must_use]
    pub const fn from_origin(since_origin: Duration) -> Self {
        Self(saturating_nanos(since_origin))
    }

    /// Returns the time elapsed since the origin.
    #[must_use]
    pub const fn since_origin(self) -> Duration {
        Duration::from_nanos(self.0)
    }

    /// Returns the time elapsed since `earlier`, or zero if `earlier` is later.
    #[must_use]
    pub const fn saturating_since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.nanos_since(earlier))
    }

    /// Like [`saturating_since`](Self::saturating_since), in nanoseconds.
    pub(crate) const fn nanos_since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

impl Add<Duration> for Instant {
    type Output = Self;

    #[inline]
    fn add(self, span: Duration) -> Self {
        Self(self.0.saturating_add(saturating_nanos(span)))
    }
}

impl fmt::Debug for Instant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Instant({:?})", self.since_origin())
    }
}

/// Returns `span` in nanoseconds, saturating at `u64::MAX`.
pub(crate) const fn saturating_nanos(span: Duration) -> u64 {
    let nanos = span.as_nanos();
    if nanos > u64::MAX as u128 { u64::MAX } else { nanos as u64 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arithmetic_saturates_at_both_ends() {
        let last = Instant::ORIGIN + Duration::MAX;
        assert_eq!(last + Duration::from_secs(1), last);
        assert_eq!(Instant::ORIGIN.saturating_since(last), Duration::ZERO);
        assert_eq!(Instant::from_origin(Duration::from_secs(3)).since_origin(), Duration::from_secs(3));
    }
}
