//! The deadlines for stopping the command, shared by `run`, its guard and the command's launcher.

use std::time::Duration;

use ticketing_tokio::Instant;

use crate::clock::{before, nap};

/// How often to check on processes that were asked to exit.
const TERM_NAP: Duration = Duration::from_millis(10);
/// How often SIGKILL is repeated, to catch processes that forked meanwhile.
const KILL_NAP: Duration = Duration::from_millis(1);
/// The minimum time that killed processes get to exit, even after the lease has expired.
const EXIT_TIME: Duration = Duration::from_secs(1);
/// How often SIGKILL is repeated after that time.
const OVERDUE_NAP: Duration = Duration::from_millis(200);

/// Returns how long before lease expiry SIGKILL is sent. A busy host needs time to wake the guard and deliver
/// the signal.
pub(super) fn kill_ahead(lease: Duration) -> Duration {
    (lease / 20).min(Duration::from_millis(100))
}

/// The signal deadlines derived from a lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Ends {
    /// The time to send SIGTERM.
    pub(crate) term_at: Instant,
    /// The time to send SIGKILL.
    pub(crate) kill_at: Instant,
    /// The longest time between SIGTERM and SIGKILL when the command is stopped early.
    pub(crate) grace: Duration,
}

impl Ends {
    /// Computes the deadlines for a lease that expires at `valid_until`.
    pub(crate) fn of(valid_until: Instant, lease: Duration, grace: Duration) -> Self {
        let kill_at = before(valid_until, kill_ahead(lease));
        Self { term_at: before(kill_at, grace), kill_at, grace }
    }
}

/// The signal to send to the command's processes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Act {
    Term,
    Kill,
}

/// Decides when to stop the work. It returns `Term` once, and `Kill` on every call after the deadline.
#[derive(Debug)]
pub(crate) struct Watch {
    ends: Ends,
    term_due: Option<Instant>,
    is_stopping: bool,
    first_kill: Option<Instant>,
}

impl Watch {
    pub(crate) fn new(ends: Ends) -> Self {
        Self { ends, term_due: Some(ends.term_at), is_stopping: false, first_kill: None }
    }

    /// Starts the stop early: SIGTERM is due now, and SIGKILL after the grace period or at lease expiry,
    /// whichever comes first.
    pub(crate) fn end_now(&mut self, now: Instant) {
        self.is_stopping = true;
        self.term_due = Some(now);
        self.ends.kill_at = self.ends.kill_at.min(now + self.ends.grace);
    }

    /// Postpones both signals after a renewal. Returns `false`, and changes nothing, once the stop has begun.
    pub(crate) fn extend(&mut self, by: Duration) -> bool {
        if !self.is_stopping {
            self.term_due = self.term_due.map(|due| due + by);
            self.ends.kill_at = self.ends.kill_at + by;
        }
        !self.is_stopping
    }

    /// Returns the signal that is due at `now`, if any.
    pub(crate) fn act(&mut self, now: Instant) -> Option<Act> {
        self.is_stopping |= now >= self.next();
        if now >= self.ends.kill_at {
            self.first_kill.get_or_insert(now);
            return Some(Act::Kill);
        }
        self.term_due.take_if(|due| now >= *due).map(|_| Act::Term)
    }

    pub(crate) const fn is_stopping(&self) -> bool {
        self.is_stopping
    }

    /// Returns whether killed processes have had enough time to exit.
    pub(crate) fn is_kill_overdue(&self, now: Instant) -> bool {
        self.first_kill.is_some_and(|first| now >= first + EXIT_TIME)
    }

    /// Returns how long to sleep before the next call of [`act`](Self::act).
    pub(crate) fn nap(&self, now: Instant) -> Duration {
        if self.is_kill_overdue(now) {
            OVERDUE_NAP
        } else if self.is_stopping {
            nap(now, self.next()).clamp(KILL_NAP, TERM_NAP)
        } else {
            nap(now, self.next())
        }
    }

    /// Returns the next deadline.
    fn next(&self) -> Instant {
        self.term_due.map_or(self.ends.kill_at, |due| due.min(self.ends.kill_at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> Instant {
        Instant::from_origin(Duration::from_millis(millis))
    }

    fn ends() -> Ends {
        Ends::of(at(10_100), Duration::from_secs(20), Duration::from_secs(2))
    }

    #[test]
    fn term_comes_a_grace_before_kill_and_once() {
        let mut watch = Watch::new(ends());
        assert_eq!((watch.act(at(7999)), watch.next()), (None, at(8000)));
        assert_eq!(watch.act(at(8000)), Some(Act::Term));
        assert_eq!((watch.act(at(8001)), watch.next()), (None, at(10_000)));
        assert_eq!(watch.act(at(10_000)), Some(Act::Kill));
    }

    #[test]
    fn a_renewal_postpones_the_stop_only_until_it_has_begun() {
        let by = Duration::from_secs(5);
        let mut watch = Watch::new(ends());
        assert!(watch.extend(by));
        assert_eq!(watch.act(at(12_999)), None);
        assert_eq!(watch.act(at(13_000)), Some(Act::Term));
        assert!(!watch.extend(by));
        assert_eq!(watch.act(at(15_000)), Some(Act::Kill));

        let mut watch = Watch::new(ends());
        watch.end_now(at(1000));
        assert!(!watch.extend(by));
        assert_eq!(watch.act(at(3000)), Some(Act::Kill));
    }

    #[test]
    fn after_a_long_pause_it_is_kill_at_once() {
        assert_eq!(Watch::new(ends()).act(at(60_000)), Some(Act::Kill));
    }

    #[test]
    fn an_early_end_has_the_grace_but_never_outlives_the_lease() {
        let mut watch = Watch::new(ends());
        watch.end_now(at(1000));
        assert_eq!((watch.act(at(1000)), watch.next()), (Some(Act::Term), at(3000)));
        assert_eq!(watch.act(at(3000)), Some(Act::Kill));

        let mut watch = Watch::new(ends());
        assert_eq!(watch.act(at(9000)), Some(Act::Term));
        watch.end_now(at(9500));
        assert_eq!((watch.act(at(9500)), watch.next()), (Some(Act::Term), at(10_000)));
    }

    #[test]
    fn without_grace_there_is_only_kill() {
        let mut watch = Watch::new(Ends::of(at(1050), Duration::from_secs(1), Duration::ZERO));
        assert_eq!(watch.act(at(999)), None);
        assert_eq!(watch.act(at(1000)), Some(Act::Kill));
    }
}
