use std::time::Duration;

use ticketing_proto::time::Instant;

/// True simulated time since the start of the run.
pub(crate) type Time = Duration;

/// A host's local clock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    /// The reading at the start of the run.
    pub(crate) origin: Duration,
    /// The drift in parts per million. A positive value runs fast.
    pub(crate) ppm: i64,
    /// The total time for which the clock was suspended (`OP-11`).
    pub(crate) slept: Duration,
}

impl Clock {
    pub(crate) fn read(&self, time: Time) -> Instant {
        Instant::from_origin(self.origin + Duration::from_nanos(self.scaled((time - self.slept).as_nanos())))
    }

    /// Returns the earliest true time at which this clock reads at least `at`.
    pub(crate) fn when(&self, at: Instant) -> Time {
        let shown = at.since_origin().saturating_sub(self.origin).as_nanos();
        let rate = (1_000_000 + self.ppm) as u128;
        let mut nanos = shown * 1_000_000 / rate;
        while u128::from(self.scaled(nanos)) < shown {
            nanos += 1;
        }
        Duration::from_nanos(nanos as u64) + self.slept
    }

    fn scaled(&self, nanos: u128) -> u64 {
        (nanos * (1_000_000 + self.ppm) as u128 / 1_000_000) as u64
    }
}

#[test]
fn when_is_the_inverse_of_read() {
    for ppm in [-499, 0, 3, 499] {
        let clock = Clock { origin: Duration::from_secs(77), ppm, slept: Duration::from_millis(1) };
        for nanos in [1, 999, 1_000_001, 59_999_999_999] {
            let at = Instant::from_origin(clock.origin + Duration::from_nanos(nanos));
            let time = clock.when(at);
            assert!(clock.read(time) >= at);
            assert!(clock.read(time - Duration::from_nanos(1)) < at);
        }
    }
}
