//! Generates what happens around the application in one run.

use std::ops::Range;
use std::time::Duration;

use ticketing_proto::client::default_grace;
use ticketing_proto::time::Instant;
use ticketing_test_support::random::Random;

use super::TICK;

/// The length of the part of a run in which faults happen and work starts, in leases.
const ACTIVE_LEASES: u32 = 8;
/// How long a hung connection delays a renewal, which the broker then repeats on another one.
const HANG_DELAY: Duration = Duration::from_secs(1);

/// How often the runtime polls the driver and its sockets.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Pace {
    Prompt,
    Crawling(Duration),
    Blocked,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Fault {
    /// Connections are reset and refused.
    Reset,
    /// Bytes and connects are delayed, as by a frozen server.
    Silence,
    /// One connection of the standby hangs for ever: its oldest, or else the next one that it opens. That models a
    /// connection that is silently dead, and a frozen node behind the server's name.
    Hang,
}

#[derive(Clone, Debug)]
pub(super) struct Outage {
    pub(super) span: Range<Instant>,
    pub(super) fault: Fault,
    /// Whether every holder must survive it.
    pub(super) is_short: bool,
}

#[derive(Debug)]
pub(super) struct Plan {
    pub(super) lease: Duration,
    pub(super) grace: Duration,
    pub(super) paces: Vec<(Range<Instant>, Pace)>,
    pub(super) outages: Vec<Outage>,
    pub(super) break_at: Option<Instant>,
    pub(super) close_at: Instant,
    /// Whether the runtime shuts down at `close_at`, and drops the driver.
    pub(super) is_shutdown: bool,
    /// An embedded client and the CLI have no standby.
    pub(super) has_standby: bool,
    /// Whether the server describes itself as standalone.
    pub(super) is_standalone: bool,
}

/// Returns a whole number of ticks below `limit`.
pub(super) fn span_below(random: &mut Random, limit: Duration) -> Duration {
    let ticks = random.below(limit.div_duration_f64(TICK) as u64);
    TICK * ticks as u32
}

/// Returns the longest outage that a holder survives, however late its runtime is. With the default grace, that is half
/// the lease, less a margin: 1/32 of the lease for the standby's delay, and 1 s for reconnecting.
fn survivable(lease: Duration, grace: Duration) -> Duration {
    lease / 2 - lease / 32 - Duration::from_secs(1) - (grace - default_grace(lease))
}

impl Plan {
    pub(super) fn new(random: &mut Random) -> Self {
        let lease = Duration::from_secs(random.pick(&[6, 10, 16, 30]));
        let active = lease * ACTIVE_LEASES;
        let break_at = Instant::ORIGIN + span_below(random, active);
        let grace = if random.chance(75) { default_grace(lease) } else { lease / 3 };
        let outages = outages(random, lease, survivable(lease, grace));
        Self {
            lease,
            grace,
            paces: paces(random, lease, &outages),
            outages,
            break_at: random.chance(25).then_some(break_at),
            close_at: Instant::ORIGIN + span_below(random, active * 3 / 2).min(active),
            is_shutdown: random.chance(33),
            has_standby: random.chance(85),
            is_standalone: random.chance(67),
        }
    }

    /// Returns when all work and guards have ended.
    pub(super) fn quiet_at(&self) -> Instant {
        self.close_at + self.lease * 3
    }

    /// Returns the end of the run, by which every lease has expired.
    pub(super) fn end(&self) -> Instant {
        self.quiet_at() + self.lease * 2
    }

    pub(super) fn pace(&self, now: Instant) -> Pace {
        let current = self.paces.iter().find(|(span, _)| span.contains(&now) && now < self.quiet_at());
        current.map_or(Pace::Prompt, |&(_, pace)| pace)
    }

    pub(super) fn outage(&self, now: Instant) -> Option<&Outage> {
        self.outages.iter().find(|outage| outage.span.contains(&now) && now < self.quiet_at())
    }
}

/// Returns the times at which the runtime is late. They start shortly before an outage, so that the two faults meet. In
/// a quarter of the runs, the runtime is never late.
fn paces(random: &mut Random, lease: Duration, outages: &[Outage]) -> Vec<(Range<Instant>, Pace)> {
    let count = if random.chance(25) { 0 } else { outages.len() };
    let next = |outage: &Outage| {
        let lead = span_below(random, lease * 2 / 3);
        let start = Instant::from_origin(outage.span.start.since_origin() - lead);
        let slowest = Duration::from_millis(random.pick(&[300, 1000]));
        let period = Duration::from_millis(200) + span_below(random, slowest);
        let pace = if random.chance(50) { Pace::Blocked } else { Pace::Crawling(period) };
        (start..start + span_below(random, lease * 2), pace)
    };
    outages[..count].iter().map(next).collect()
}

/// Returns outages that are far enough apart for a renewal in between.
fn outages(random: &mut Random, lease: Duration, survivable: Duration) -> Vec<Outage> {
    let mut end = Instant::ORIGIN;
    let next = |_| {
        let start = end + lease * 2 / 3 + span_below(random, lease);
        let is_short = random.chance(67);
        end = start + if is_short { survivable } else { survivable + span_below(random, lease * 2 / 3) };
        let may_hang = is_short && HANG_DELAY <= survivable;
        let fault = if may_hang && random.chance(25) {
            Fault::Hang
        } else {
            random.pick(&[Fault::Reset, Fault::Silence])
        };
        Outage { span: start..end, fault, is_short }
    };
    (0..ACTIVE_LEASES).map(next).collect()
}
