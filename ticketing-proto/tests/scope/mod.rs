//! The scoped call and the job (`SC`), in simulated time.

mod on_a_broker;
mod scripted;

use std::time::Duration;

use ticketing_proto::client::{JobOptions, LockOptions};

const NUMBER: u64 = 42;

fn secs(secs: u64) -> Duration {
    Duration::from_secs(secs)
}

/// Returns options whose grace is 1 s.
fn options() -> LockOptions {
    LockOptions::renewing().lease(secs(10))
}

fn at_least_once() -> JobOptions {
    JobOptions::new(NUMBER)
}

fn at_most_once() -> JobOptions {
    let mut job = at_least_once();
    job.is_at_most_once = true;
    job
}
