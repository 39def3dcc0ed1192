//! Hosts' clocks, which run at slightly different rates.

use std::future::pending;
use std::time::Duration;

use tokio::time::{Instant, sleep};

/// Converts between a host's monotonic clock and simulation time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    started: Instant,
    started_at: Duration,
    /// The clock's drift in parts per million. Positive means fast.
    drift_ppm: i64,
}

impl Clock {
    /// Creates the clock of a host that starts at `at`. Must be called inside the host's runtime.
    pub(crate) fn start(at: Duration, drift_ppm: i64) -> Self {
        Self { started: Instant::now(), started_at: at, drift_ppm }
    }

    /// Accounts for a jump of the host's clock. [`now`](Self::now) includes the jump only in copies made
    /// before it.
    pub(crate) fn jump(&mut self, by: Duration) {
        self.started += by;
    }

    /// Returns the clock's reading at a simulation time.
    pub(crate) fn reading_at(&self, at: Duration) -> Instant {
        let nanos = at.saturating_sub(self.started_at).as_nanos() as i128;
        self.started + Duration::from_nanos((nanos + nanos * i128::from(self.drift_ppm) / 1_000_000) as u64)
    }

    /// Returns the simulation time of a clock reading.
    pub(crate) fn time_of(&self, reading: Instant) -> Duration {
        let nanos = reading.saturating_duration_since(self.started).as_nanos() as i128;
        let nanos = nanos * 1_000_000 / i128::from(1_000_000 + self.drift_ppm);
        self.started_at + Duration::from_nanos(nanos as u64)
    }

    /// Returns the current simulation time. Must be called inside the host's runtime.
    pub(crate) fn time(&self) -> Duration {
        self.time_of(Instant::now())
    }

    /// Returns the core's time. As in a real server, it starts at zero with each process.
    pub(crate) fn now(&self) -> ticketing_proto::time::Instant {
        ticketing_proto::time::Instant::from_origin(self.started.elapsed())
    }

    /// Sleeps until a core instant, or forever.
    pub(crate) async fn sleep_until(self, due: Option<ticketing_proto::time::Instant>) {
        match due {
            Some(due) => sleep(due.saturating_since(self.now())).await,
            None => pending().await,
        }
    }

    /// Converts a core instant to simulation time.
    pub(crate) fn time_of_core(&self, instant: ticketing_proto::time::Instant) -> Duration {
        self.time_of(self.started + instant.since_origin())
    }
}
