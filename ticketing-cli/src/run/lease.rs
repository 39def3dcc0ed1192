//! The deadlines for stopping the command, shared by `run`, its monitor and the command's launcher.

use std::time::Duration;

use ticketing_tokio::Instant;

use crate::clock::{before, sleep_interval};
use crate::lock::plan::kill_ahead;

/// How long leftover processes may finish by themselves, as a script's logger does, before they get SIGTERM.
pub(crate) const LINGER: Duration = Duration::from_secs(2);
/// How long leftover processes may take after a success or a requested stop, unless `--grace` is given.
pub(crate) const CLEAN_UP: Duration = Duration::from_secs(30);
/// How often to check on processes that were asked to exit.
const TERM_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How often SIGKILL is repeated, to catch processes that forked meanwhile.
const KILL_INTERVAL: Duration = Duration::from_millis(1);
/// The minimum time that killed processes get to exit, even after the lease has expired.
const EXIT_TIME: Duration = Duration::from_secs(1);
/// How often SIGKILL is repeated after that time.
const OVERDUE_KILL_INTERVAL: Duration = Duration::from_millis(200);

/// The signal deadlines derived from a lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Deadlines {
    /// The time to send SIGTERM.
    pub(crate) term_at: Instant,
    /// The time to send SIGKILL.
    pub(crate) kill_at: Instant,
    /// The longest time between SIGTERM and SIGKILL when the command is stopped early.
    pub(crate) grace: Duration,
}

impl Deadlines {
    /// Computes the deadlines for a lease that expires at `valid_until`.
    pub(crate) fn of(valid_until: Instant, lease: Duration, grace: Duration) -> Self {
        let kill_at = before(valid_until, kill_ahead(lease));
        Self { term_at: before(kill_at, grace), kill_at, grace }
    }
}

/// The signal to send to the command's processes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum StopSignal {
    Term,
    Kill,
}

/// Decides when to stop the work. It returns `Term` once, and `Kill` on every call after the deadline.
#[derive(Debug)]
pub(crate) struct StopSchedule {
    lease: Deadlines,
    /// The times of SIGTERM and SIGKILL for work that must end before its lease. Renewals do not move them.
    early: Option<(Instant, Instant)>,
    is_final: bool,
    has_acted: bool,
    first_kill: Option<Instant>,
}

impl StopSchedule {
    pub(crate) fn new(lease: Deadlines) -> Self {
        Self { lease, early: None, is_final: false, has_acted: false, first_kill: None }
    }

    /// Starts the stop early: SIGTERM is due now, and SIGKILL after the grace period or at lease expiry,
    /// whichever comes first.
    pub(crate) fn stop_now(&mut self, now: Instant) {
        self.is_final = true;
        self.lease.term_at = self.lease.term_at.min(now);
        self.lease.kill_at = self.lease.kill_at.min(now + self.lease.grace);
    }

    /// Gives leftover processes `time` to finish, but at least [`LINGER`], and then the grace period.
    pub(crate) fn stop_after(&mut self, now: Instant, time: Duration) {
        let term_at = now + LINGER.max(time);
        self.stop_by(term_at, term_at + self.lease.grace);
    }

    /// Gives the processes of a command that was asked to exit `time` in all.
    pub(crate) fn stop_within(&mut self, now: Instant, time: Duration) {
        self.stop_by(now + LINGER.min(time / 2), now + time);
    }

    /// The lease still applies, with its renewals, and so does any earlier schedule.
    fn stop_by(&mut self, term_at: Instant, kill_at: Instant) {
        let (term_before, kill_before) = self.early.unwrap_or((term_at, kill_at));
        self.early = Some((term_at.min(term_before), kill_at.min(kill_before)));
    }

    /// Postpones the lease's signals after a renewal, unless they are [final](Self::is_final).
    pub(crate) fn extend(&mut self, by: Duration) {
        if !self.is_final {
            self.lease.term_at = self.lease.term_at + by;
            self.lease.kill_at = self.lease.kill_at + by;
        }
    }

    /// Returns whether it is too late for a renewal to postpone the signals.
    pub(crate) const fn is_final(&self) -> bool {
        self.is_final
    }

    /// Returns the signal that is due at `now`, if any.
    pub(crate) fn act(&mut self, now: Instant) -> Option<StopSignal> {
        self.is_final |= now >= self.lease.term_at.min(self.kill_at());
        let is_due = now >= self.next();
        self.has_acted |= is_due;
        if now >= self.kill_at() {
            self.first_kill.get_or_insert(now);
            return Some(StopSignal::Kill);
        }
        is_due.then_some(StopSignal::Term)
    }

    /// Returns whether the work is to end, even if no signal is due yet.
    pub(crate) const fn is_stopping(&self) -> bool {
        self.is_final || self.early.is_some()
    }

    /// Returns whether the end of the lease, or [`stop_now`](Self::stop_now), calls for a signal.
    pub(crate) fn is_lease_ending(&self, now: Instant) -> bool {
        now >= self.lease.term_at
    }

    /// Returns whether killed processes have had enough time to exit.
    pub(crate) fn is_kill_overdue(&self, now: Instant) -> bool {
        self.first_kill.is_some_and(|first| now >= first + EXIT_TIME)
    }

    /// Returns how long to sleep before the next call of [`act`](Self::act).
    pub(crate) fn sleep_interval(&self, now: Instant) -> Duration {
        if self.is_kill_overdue(now) {
            OVERDUE_KILL_INTERVAL
        } else if self.is_stopping() {
            sleep_interval(now, self.next()).clamp(KILL_INTERVAL, TERM_POLL_INTERVAL)
        } else {
            sleep_interval(now, self.next())
        }
    }

    /// Returns the next deadline.
    fn next(&self) -> Instant {
        if self.has_acted { self.kill_at() } else { self.term_at().min(self.kill_at()) }
    }

    fn term_at(&self) -> Instant {
        self.early.map_or(self.lease.term_at, |(at, _)| at.min(self.lease.term_at))
    }

    fn kill_at(&self) -> Instant {
        self.early.map_or(self.lease.kill_at, |(_, at)| at.min(self.lease.kill_at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> Instant {
        Instant::from_origin(Duration::from_millis(millis))
    }

    fn deadlines() -> Deadlines {
        Deadlines::of(at(10_100), Duration::from_secs(20), Duration::from_secs(2))
    }

    #[test]
    fn sigterm_is_sent_once_a_grace_period_before_sigkill() {
        let mut watch = StopSchedule::new(deadlines());
        assert_eq!((watch.act(at(7999)), watch.next()), (None, at(8000)));
        assert_eq!(watch.act(at(8000)), Some(StopSignal::Term));
        assert_eq!((watch.act(at(8001)), watch.next()), (None, at(10_000)));
        assert_eq!(watch.act(at(10_000)), Some(StopSignal::Kill));
    }

    #[test]
    fn a_renewal_postpones_the_stop_only_until_it_has_begun() {
        let by = Duration::from_secs(5);
        let mut watch = StopSchedule::new(deadlines());
        watch.extend(by);
        assert_eq!(watch.act(at(12_999)), None);
        assert_eq!(watch.act(at(13_000)), Some(StopSignal::Term));
        assert!(watch.is_final());
        watch.extend(by);
        assert_eq!(watch.act(at(15_000)), Some(StopSignal::Kill));

        let mut watch = StopSchedule::new(deadlines());
        watch.stop_now(at(1000));
        assert!(watch.is_final());
        watch.extend(by);
        assert_eq!(watch.act(at(3000)), Some(StopSignal::Kill));
    }

    #[test]
    fn sigkill_is_immediate_after_a_long_pause() {
        assert_eq!(StopSchedule::new(deadlines()).act(at(60_000)), Some(StopSignal::Kill));
    }

    #[test]
    fn an_early_stop_gets_the_grace_period_but_never_outlives_the_lease() {
        let mut watch = StopSchedule::new(deadlines());
        watch.stop_now(at(1000));
        assert_eq!((watch.act(at(1000)), watch.next()), (Some(StopSignal::Term), at(3000)));
        assert_eq!(watch.act(at(3000)), Some(StopSignal::Kill));

        let mut watch = StopSchedule::new(deadlines());
        assert_eq!(watch.act(at(9000)), Some(StopSignal::Term));
        watch.stop_now(at(9500));
        assert_eq!((watch.act(at(9500)), watch.next()), (None, at(10_000)));
    }

    #[test]
    fn leftovers_linger_and_then_get_the_grace_period() {
        let mut watch = StopSchedule::new(deadlines());
        watch.stop_after(at(1000), LINGER);
        assert_eq!(watch.act(at(2999)), None);
        assert_eq!((watch.act(at(3000)), watch.next()), (Some(StopSignal::Term), at(5000)));
    }

    #[test]
    fn background_work_gets_its_time_within_the_lease() {
        for (time, renewal, term_at) in [(30, 60, 31_000), (30, 0, 8000), (4, 0, 5000), (0, 0, 3000)] {
            let mut watch = StopSchedule::new(deadlines());
            watch.stop_after(at(1000), Duration::from_secs(time));
            assert!(!watch.is_final());
            watch.extend(Duration::from_secs(renewal));
            assert_eq!(watch.act(at(term_at - 1)), None);
            assert_eq!((watch.act(at(term_at)), watch.next()), (Some(StopSignal::Term), at(term_at + 2000)));
        }
    }

    #[test]
    fn a_clean_up_outlasts_the_lease_only_if_that_is_renewed() {
        for (renewal, kill_at) in [(0, 10_000), (10, 20_000), (60, 31_000)] {
            let mut watch = StopSchedule::new(deadlines());
            watch.stop_within(at(1000), CLEAN_UP);
            assert_eq!(watch.act(at(3000)), Some(StopSignal::Term));
            assert!(!watch.is_final());
            watch.extend(Duration::from_secs(renewal));
            assert_eq!(watch.act(at(kill_at - 1)), None);
            assert_eq!(watch.act(at(kill_at)), Some(StopSignal::Kill));
            assert!(watch.is_final(), "a process that cannot be killed must not keep the lock");
        }
    }

    #[test]
    fn a_lost_lock_leaves_only_the_grace_period_for_a_clean_up() {
        let mut watch = StopSchedule::new(deadlines());
        watch.stop_within(at(1000), CLEAN_UP);
        watch.stop_now(at(1500));
        watch.stop_within(at(1500), CLEAN_UP);
        assert_eq!((watch.act(at(1500)), watch.next()), (Some(StopSignal::Term), at(3500)));
    }

    #[test]
    fn without_grace_there_is_only_kill() {
        let mut watch = StopSchedule::new(Deadlines::of(at(1050), Duration::from_secs(1), Duration::ZERO));
        assert_eq!(watch.act(at(999)), None);
        assert_eq!(watch.act(at(1000)), Some(StopSignal::Kill));
    }
}
