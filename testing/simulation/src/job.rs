//! Scripted clients for scenarios.

use std::ops::Range;
use std::time::Duration;

/// An extended client that takes one lock and renews it automatically.
#[derive(Clone, Debug)]
pub struct Job {
    pub key: &'static str,
    pub limit: u16,
    pub starts: Duration,
    /// In seconds.
    pub lease: u64,
    /// How long the client keeps the lock.
    pub lasts: Duration,
    /// If false, the client stops renewing without a release, as if it had crashed.
    pub releases: bool,
    /// A connection that the client writes to in this period silently drops all further traffic.
    pub outage: Range<Duration>,
}

/// The times at which a client observed each event.
#[derive(Clone, Default, Debug)]
pub struct Timeline {
    pub granted: Option<Duration>,
    pub slot: u16,
    pub renewed: Vec<Duration>,
    pub lost: Option<Duration>,
}
