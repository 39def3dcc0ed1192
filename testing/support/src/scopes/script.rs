//! What the caller and the work of a scoped call do.

use std::time::Duration;

use ticketing_proto::client::{JobOptions, LockOptions};

#[derive(Clone, Debug)]
pub struct Script {
    /// `None` for a plain scoped call.
    pub(super) job: Option<JobOptions>,
    lease: Duration,
    wait: Duration,
    /// `None` for the default.
    grace: Option<Duration>,
    max_hold: Option<Duration>,
    pub(super) works_for: Duration,
    /// The work's result, even if it is signalled.
    pub(super) is_success: bool,
    /// How long the work continues after its signal, at most.
    pub(super) stops_within: Duration,
    /// The delay from the start of the call to the caller's stop.
    pub(super) stopped_after: Option<Duration>,
}

impl Script {
    /// Returns a plain scoped call, or a job with this `number`. `below` returns a random number below its argument.
    pub fn new(lease: Duration, number: u64, mut below: impl FnMut(u64) -> u64) -> Self {
        let mut job = JobOptions::new(number);
        job.is_at_most_once = below(100) < 35;
        job.is_forced = below(100) < 20;
        let short = Duration::from_millis(below(300));
        let long = lease * below(200) as u32 / 100;
        Self {
            job: (below(100) < 70).then_some(job),
            lease,
            wait: Duration::from_millis([0, 700, 3000, 10_000][below(4) as usize]),
            grace: (below(100) < 60).then_some(lease / 2),
            max_hold: (below(100) < 10).then_some(lease * 3 / 2),
            works_for: if below(100) < 55 { short } else { long },
            is_success: below(100) < 75,
            stops_within: if below(100) < 50 { short } else { lease },
            stopped_after: (below(100) < 15).then_some(if below(100) < 50 { short / 2 } else { long / 2 }),
        }
    }

    pub(super) fn options(&self, label: &str) -> LockOptions {
        let options = LockOptions::renewing().lease(self.lease).wait(self.wait).label_if_supported(label);
        let options = self.grace.into_iter().fold(options, LockOptions::grace);
        self.max_hold.into_iter().fold(options, LockOptions::max_hold)
    }

    /// `SC-3`
    pub(super) fn grace(&self) -> Duration {
        self.grace.unwrap_or((self.lease / 10).min(Duration::from_secs(5)))
    }
}
