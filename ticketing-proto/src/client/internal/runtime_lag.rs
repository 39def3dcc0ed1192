//! Measures whether the runtime runs a client's driver on time.
//!
//! While a hold renews, the adapter sends a *probe* at intervals: it wakes the driver's task, and reports when the runtime
//! has run that task and polled its sockets.

use core::time::Duration;

use crate::time::Instant;

/// Two probes notice a stall by the time that a renewal is overdue.
const PROBES_PER_LEASE: u32 = 32;
const LONGEST_INTERVAL: Duration = Duration::from_millis(500);
/// A runtime is late if a probe takes this long. A reconnect with TLS passes through the runtime about eight times, so a
/// runtime that is not late adds less than a second to an outage.
const LATE: Duration = Duration::from_millis(100);
/// The number of intervals for which one slow answer counts. A probe that happens to come just before the next poll of
/// a slow runtime is answered promptly, so the latest answer alone says little.
const MEMORY: u32 = 8;

/// How late the runtime answers a client's probes, and when the next one is due.
#[derive(Default, Debug)]
pub(super) struct RuntimeLag {
    /// The number of holds that renew.
    holds: usize,
    /// The shortest interval that a hold has needed since there was none.
    interval: Duration,
    next: Option<Instant>,
    /// The time of the oldest probe without an answer.
    sent_at: Option<Instant>,
    late_until: Option<Instant>,
    /// Whether the current stall has been logged.
    pub(super) has_warned: bool,
}

impl RuntimeLag {
    /// Counts a hold that renews this `lease`. Returns whether the next deadline is new or has been missed.
    pub(super) fn add_hold(&mut self, now: Instant, lease: Duration) -> bool {
        let previous = self.next;
        let interval = LONGEST_INTERVAL.min(lease / PROBES_PER_LEASE);
        if self.holds == 0 || interval < self.interval {
            self.interval = interval;
            self.next = self.next.into_iter().chain([now + interval]).min();
        }
        self.holds += 1;
        self.next.is_some_and(|next| Some(next) != previous || next <= now)
    }

    /// Keeps the next deadline, so that a series of short holds does not restart the adapter's timer for each.
    pub(super) const fn remove_hold(&mut self) {
        self.holds -= 1;
    }

    pub(super) const fn has_holds(&self) -> bool {
        self.holds > 0
    }

    pub(super) const fn poll_timeout(&self) -> Option<Instant> {
        self.next
    }

    /// Returns whether a probe is due, and schedules the next one.
    pub(super) fn take_due(&mut self, now: Instant) -> bool {
        let is_due = self.next.take_if(|next| *next <= now).is_some() && self.has_holds();
        if is_due {
            self.next = Some(now + self.interval);
        }
        is_due
    }

    pub(super) fn handle_sent(&mut self, now: Instant) {
        self.sent_at.get_or_insert(now);
    }

    pub(super) fn handle_answer(&mut self, now: Instant) {
        if self.stall(now) >= LATE {
            self.late_until = Some(now + self.interval * MEMORY);
        }
        self.sent_at = None;
        self.has_warned = false;
    }

    /// Returns how long the runtime has not answered.
    pub(super) fn stall(&self, now: Instant) -> Duration {
        self.sent_at.map_or(Duration::ZERO, |sent_at| now.saturating_since(sent_at))
    }

    pub(super) fn is_late(&self, now: Instant) -> bool {
        self.stall(now) >= LATE || self.late_until.is_some_and(|until| now < until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG: Duration = Duration::from_secs(30);
    const SHORT: Duration = Duration::from_millis(3200);

    fn at(millis: u64) -> Instant {
        Instant::from_origin(Duration::from_millis(millis))
    }

    #[test]
    fn the_shortest_lease_sets_the_interval_until_no_hold_renews() {
        let mut lag = RuntimeLag::default();
        assert_eq!(lag.poll_timeout(), None);
        lag.add_hold(at(0), LONG);
        assert_eq!(lag.poll_timeout(), Some(at(500)));
        lag.add_hold(at(50), SHORT);
        lag.add_hold(at(60), LONG);
        assert!(!lag.take_due(at(149)));
        assert!(lag.take_due(at(150)));
        assert_eq!(lag.poll_timeout(), Some(at(250)));

        (0..3).for_each(|_| lag.remove_hold());
        assert!(!lag.take_due(at(250)));
        assert_eq!(lag.poll_timeout(), None);
        lag.add_hold(at(300), LONG);
        assert_eq!(lag.poll_timeout(), Some(at(800)));
    }

    #[test]
    fn only_a_new_or_missed_deadline_needs_the_timer() {
        let mut lag = RuntimeLag::default();
        assert!(lag.add_hold(at(0), LONG));
        lag.remove_hold();
        assert!(!lag.add_hold(at(10), LONG));
        assert!(lag.add_hold(at(20), SHORT));
        assert!(!lag.add_hold(at(119), SHORT));
        assert!(lag.add_hold(at(120), SHORT));
    }

    #[test]
    fn a_slow_answer_counts_beyond_the_prompt_ones_that_follow() {
        let mut lag = RuntimeLag::default();
        lag.add_hold(at(0), LONG);
        lag.handle_sent(at(500));
        lag.handle_answer(at(599));
        assert!(!lag.is_late(at(1000)));

        lag.handle_sent(at(1000));
        lag.handle_sent(at(1500));
        assert!(lag.is_late(at(1500)));
        lag.handle_answer(at(1501));
        lag.handle_sent(at(2000));
        lag.handle_answer(at(2001));
        assert!(lag.is_late(at(5500)));
        assert!(!lag.is_late(at(5501)));
    }
}
