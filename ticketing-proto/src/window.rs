//! A limit on unanswered requests that keeps the queue in front of a bottleneck short.
//!
//! A request that has been sent can neither be overtaken nor dropped, so the excess waits where that is still
//! possible. The limit follows the update rule of FAST TCP (Wei, Jin, Low and Hegde, 2006): in each round trip, it is
//! scaled by the ratio of a target latency to the observed one.
//!
//! Delay alone does not distinguish a queue from a slower disk or link. The target is therefore a fixed bound,
//! [`MAX_LATENCY`], which no working path reaches by itself. It is short only during a [`Congestion`].

use core::time::Duration;

use crate::time::Instant;

/// The units of a limit per request.
const SCALE: u64 = 1 << 10;
/// The target without a congestion.
const MAX_LATENCY: Duration = Duration::from_secs(2);
/// The most that a past latency predicts. After a stall, the path is not as slow as it was.
const MAX_EXPECTED: Duration = Duration::from_millis(2500);
/// The latency that the fastest reply of each commit stays below. A cluster needs commits within 800 ms.
const MAX_OWN_LATENCY: Duration = Duration::from_millis(1250);
/// How long all replies must exceed that to show a queue. The replies of one commit arrive within this time.
const STANDING_INTERVAL: Duration = Duration::from_millis(100);
/// A reply within this time shows that the path is fast.
const PROMPT: Duration = Duration::from_millis(150);
/// A reply after this time shows that the path is slow or congested.
const LATE: Duration = Duration::from_millis(300);
/// How long a path counts as slow after a late reply.
const MEMORY: Duration = Duration::from_secs(4);
/// How long a high latency is expected to return. When many clients share a queue, it does so every few seconds.
const PEAK_MEMORY: Duration = Duration::from_secs(30);
/// The fewest unanswered requests that can be a surge.
const MIN_SURGE: usize = 128;
/// The time over which replies are counted, and for which a surge must last to count as an overload.
const RECENT: Duration = Duration::from_secs(1);
/// The time between two decays of the measurements.
const DECAY_INTERVAL: Duration = Duration::from_millis(20);

/// The parameters of a [`Window`]. The sizes are numbers of requests.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Settings {
    /// The smallest limit.
    pub(crate) floor: u32,
    /// The limit without load, which a burst can use immediately.
    pub(crate) resting: u32,
    /// How much of `resting` may remain unused once replies are late. The windows of many clients add up.
    pub(crate) resting_when_late: u32,
    /// How long requests may queue during a congestion.
    pub(crate) queue_delay: Duration,
    /// Whether a surge starts a congestion.
    pub(crate) yields_early: bool,
}

/// Replies to requests that were sent together, and the state of their sender.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Replies {
    pub(crate) sent_at: Instant,
    pub(crate) count: usize,
    /// The number of unanswered requests, including these.
    pub(crate) in_flight: usize,
    /// Whether further requests wait for the window.
    pub(crate) has_backlog: bool,
}

impl Replies {
    /// Returns whether the sender is idle after these.
    const fn are_last(self) -> bool {
        self.in_flight == self.count && !self.has_backlog
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Window {
    settings: Settings,
    limit: u64,
    path: Path,
    /// The latency of the latest reply.
    latency: Duration,
    lowest_latency: Duration,
    /// The highest latency, which decays over [`PEAK_MEMORY`].
    highest_latency: Duration,
    /// Since when every reply has exceeded the bound that [`Path`] tolerates.
    exceeded_since: Option<Instant>,
    /// When at least half of the limit was last in use.
    busy_at: Instant,
    /// About the number of replies in the last [`RECENT`], as of `decayed_at`.
    recent: u64,
    decayed_at: Instant,
}

#[derive(Clone, Copy, Debug)]
enum Path {
    Fast,
    /// Replies were late, or requests failed. If `until` is unknown, [`MEMORY`] counts from the next reply.
    Slow {
        until: Option<Instant>,
    },
    Congested(Congestion),
}

/// A period in which the delay is attributed to a queue.
///
/// It starts when no reply for a while is as fast as a working path, which is the test of CoDel (RFC 8289). It also
/// starts when the load multiplies while replies are still prompt, because that surge explains the delay that follows.
/// It ends with the backlog, or when sending less fails to lower the latency, which shows that the path is slow.
#[derive(Clone, Copy, Debug)]
struct Congestion {
    /// Whether a queue was observed, or the backlog of a surge has lasted for [`RECENT`].
    is_confirmed: bool,
    since: Instant,
    target: Duration,
    first_limit: u64,
    /// The limit before the congestion.
    earlier_limit: u64,
    backlog_at: Instant,
}

impl Window {
    pub(crate) const fn new(settings: Settings) -> Self {
        Self {
            settings,
            limit: settings.resting as u64 * SCALE,
            path: Path::Fast,
            latency: Duration::ZERO,
            lowest_latency: MAX_LATENCY,
            highest_latency: Duration::ZERO,
            exceeded_since: None,
            busy_at: Instant::ORIGIN,
            recent: 0,
            decayed_at: Instant::ORIGIN,
        }
    }

    /// Returns the number of requests that may be unanswered.
    #[inline]
    pub(crate) const fn limit(&self) -> usize {
        (self.limit / SCALE) as usize
    }

    /// Returns how long the reply to a request that is sent now is expected to take at most.
    pub(crate) fn expected_latency(&self) -> Duration {
        self.highest_latency.min(MAX_EXPECTED) + self.settings.queue_delay
    }

    /// Returns whether a backlog exists because the load exceeds the capacity, and not because the limit has yet
    /// to grow.
    pub(crate) const fn is_overloaded(&self) -> bool {
        matches!(self.path, Path::Congested(Congestion { is_confirmed: true, .. }))
    }

    /// Starts again from the floor.
    pub(crate) const fn restart(&mut self) {
        self.limit = self.floor();
        self.path = Path::Slow { until: None };
        self.exceeded_since = None;
    }

    /// Adjusts the limit.
    #[inline]
    pub(crate) fn handle_replies(&mut self, now: Instant, replies: Replies) {
        self.measure(now, replies);
        let is_light = replies.in_flight < MIN_SURGE && 2 * replies.in_flight < self.limit();
        match self.path {
            Path::Fast if is_light && self.latency <= PROMPT && self.limit == self.resting() => {}
            Path::Congested(congestion) => self.adjust_in_congestion(now, replies, congestion),
            Path::Fast | Path::Slow { .. } => self.adjust(now, replies),
        }
    }

    const fn floor(&self) -> u64 {
        self.settings.floor as u64 * SCALE
    }

    const fn resting(&self) -> u64 {
        self.settings.resting as u64 * SCALE
    }

    #[inline]
    fn measure(&mut self, now: Instant, replies: Replies) {
        self.latency = now.saturating_since(replies.sent_at);
        self.lowest_latency = self.lowest_latency.min(self.latency);
        if 2 * replies.in_flight >= self.limit() {
            self.busy_at = now;
        }
        if self.decayed_at + DECAY_INTERVAL <= now {
            let elapsed = now.saturating_since(self.decayed_at);
            self.recent = scaled(self.recent, RECENT, RECENT + elapsed);
            self.highest_latency = Duration::from_micros(scaled(
                micros(self.highest_latency),
                PEAK_MEMORY,
                PEAK_MEMORY + elapsed,
            ));
            self.decayed_at = now;
        }
        self.recent += replies.count as u64;
        self.highest_latency = self.highest_latency.max(self.latency);
    }

    /// Returns since when every reply has taken longer than `bound`.
    fn exceeds_since(&mut self, now: Instant, bound: Duration) -> Option<Instant> {
        self.exceeded_since = (self.latency > bound).then(|| self.exceeded_since.unwrap_or(now));
        self.exceeded_since
    }

    fn adjust(&mut self, now: Instant, replies: Replies) {
        let used = replies.in_flight as u64 * SCALE;
        // A commit may wait for the previous one.
        let target = MAX_LATENCY.min(2 * self.lowest_latency + self.settings.queue_delay);
        let exceeded_since = self.exceeds_since(now, MAX_OWN_LATENCY.max(target));
        if used > self.floor() && exceeded_since.is_some_and(|since| since + STANDING_INTERVAL <= now) {
            let limit = scaled(used, self.settings.queue_delay, self.latency);
            self.path = Path::Congested(Congestion { is_confirmed: true, ..self.reduce(now, target, limit) });
        } else if self.is_surge(replies.in_flight) {
            self.path = Path::Congested(self.reduce(now, self.settings.queue_delay, used));
        } else {
            self.update_allowance(now, replies);
            self.approach(MAX_LATENCY, replies);
        }
    }

    fn is_surge(&self, in_flight: usize) -> bool {
        let is_multiplied = in_flight >= MIN_SURGE && 2 * in_flight as u64 > self.recent;
        let is_fast = matches!(self.path, Path::Fast) && self.latency <= PROMPT;
        self.settings.yields_early && is_multiplied && is_fast
    }

    /// Withdraws the unused part of the resting limit when replies become late, and restores it afterwards.
    fn update_allowance(&mut self, now: Instant, replies: Replies) {
        let is_late = self.latency > LATE;
        let is_calm = replies.are_last() && self.latency <= PROMPT;
        match self.path {
            Path::Fast if is_late => {
                let allowance = u64::from(self.settings.resting_when_late).max(replies.in_flight as u64);
                self.limit = self.limit.min(allowance * SCALE);
            }
            Path::Slow { until } if is_calm || !is_late && until.is_some_and(|until| until <= now) => {
                self.path = Path::Fast;
                self.limit = self.limit.max(self.resting());
            }
            _ => {}
        }
        if is_late || matches!(self.path, Path::Slow { until: None }) {
            self.path = Path::Slow { until: Some(now + MEMORY) };
        }
    }

    /// Lowers the limit, and returns an unconfirmed congestion.
    fn reduce(&mut self, now: Instant, target: Duration, limit: u64) -> Congestion {
        let earlier_limit = self.limit;
        self.limit = limit.min(earlier_limit).max(self.floor());
        self.exceeded_since = None;
        Congestion {
            is_confirmed: false,
            since: now,
            target,
            first_limit: self.limit,
            earlier_limit,
            backlog_at: now,
        }
    }

    fn adjust_in_congestion(&mut self, now: Instant, replies: Replies, mut congestion: Congestion) {
        if replies.has_backlog {
            congestion.backlog_at = now;
            congestion.is_confirmed |= congestion.since + RECENT <= now;
            self.path = Path::Congested(congestion);
        } else if replies.sent_at > congestion.backlog_at || replies.are_last() {
            return self.end_congestion(congestion);
        }
        // The earlier requests only drain the queue that is already known.
        if congestion.is_confirmed && replies.sent_at < congestion.since {
            return;
        }
        if self.is_slow_path(now, replies.sent_at, congestion) {
            self.end_congestion(congestion);
        } else {
            self.approach(congestion.target, replies);
        }
    }

    /// Returns whether the latency has failed to follow the limit down.
    fn is_slow_path(&mut self, now: Instant, sent_at: Instant, congestion: Congestion) -> bool {
        let is_far_above = self.exceeds_since(now, 2 * congestion.target).is_some_and(|since| {
            // For one round trip, the releases of earlier grants take the place of a standing queue.
            !congestion.is_confirmed || since <= sent_at
        });
        let has_collapsed = self.limit <= self.floor().max(congestion.first_limit / 4);
        is_far_above || has_collapsed && self.latency > congestion.target
    }

    fn end_congestion(&mut self, congestion: Congestion) {
        // The whole earlier limit would bring a standing queue back within one round trip.
        let divisor = if congestion.is_confirmed { 4 } else { 1 };
        self.limit = self.limit.max(congestion.earlier_limit / divisor);
        self.exceeded_since = None;
        let was_late = congestion.is_confirmed || self.limit < self.resting();
        self.path = if was_late { Path::Slow { until: None } } else { Path::Fast };
    }

    /// Over one round trip, moves the limit towards the number that `target` allows, by a factor of 2 at most.
    fn approach(&mut self, target: Duration, replies: Replies) {
        let count = replies.count as u64;
        let ratio = scaled(SCALE, target, self.latency);
        // A small step keeps the latency near a short target. The bound needs no such care.
        let damping = if target < MAX_LATENCY { 2 } else { 1 };
        if ratio < SCALE {
            self.limit = self.limit.saturating_sub(count * (SCALE - ratio) / 2).max(self.floor());
        } else if self.busy_at >= replies.sent_at {
            self.limit += count * SCALE.min((ratio - SCALE) / damping);
        } else if self.limit > self.resting()
            && 4 * replies.in_flight < self.limit()
            && self.latency <= PROMPT
        {
            // A limit that is not used says nothing about the path.
            self.limit = self.limit.saturating_sub(count * SCALE / 4).max(self.resting());
        }
    }
}

/// Returns `value` times the ratio of two durations.
fn scaled(value: u64, numerator: Duration, denominator: Duration) -> u64 {
    value.saturating_mul(micros(numerator)) / micros(denominator).max(1)
}

fn micros(span: Duration) -> u64 {
    u64::try_from(span.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests;
