//! What `run` asks for, and which wishes can never be granted.

use std::time::Duration;

use ticketing_proto::key::KeyRef;
use ticketing_proto::limits::{Lease, MAX_LEASE, UnsupportedDuration, Wait, WorkBudget};

use super::lease::kill_ahead;
use crate::arguments::AcquireArgs;
use crate::arguments::RunArgs;
use crate::exit::Failure;

/// The budget where none is given and the lease allows it.
const DEFAULT_BUDGET: Duration = Duration::from_secs(10);
/// The grace where none is given and the lease allows it.
const DEFAULT_GRACE: Duration = Duration::from_secs(5);

/// The durations of one run, checked.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Plan {
    /// How long to wait for the lock; zero tries once.
    pub(crate) wait: Duration,
    /// How long it is taken for: whole seconds.
    pub(crate) lease: Duration,
    /// What must be left of it when the command starts: with less than the grace, TERM would come at once.
    pub(crate) budget: Duration,
    /// How long before its end the command gets TERM.
    pub(crate) grace: Duration,
    /// How long it is kept at least, however soon the command ends.
    pub(crate) hold_at_least: Duration,
}

impl Plan {
    /// Checks the key and the durations.
    pub(crate) fn new(args: &RunArgs) -> Result<Self, Failure> {
        KeyRef::for_client(&args.key).map_err(Failure::usage)?;
        let wait = if args.no_wait { Duration::ZERO } else { args.wait };
        let plan = Self::of(wait, args.lease, args.budget, args.grace).map_err(Failure::usage)?;
        plan.held_at_least(args.hold_at_least).map_err(Failure::usage)
    }

    /// For a lock without a command: nothing is stopped before the lease ends.
    pub(crate) fn of_lock(args: &AcquireArgs) -> Result<Self, Failure> {
        KeyRef::for_client(&args.key).map_err(Failure::usage)?;
        let wait = if args.no_wait { Duration::ZERO } else { args.wait };
        Self::of(wait, args.lease, args.budget, Some(Duration::ZERO)).map_err(Failure::usage)
    }

    fn held_at_least(self, hold_at_least: Duration) -> Result<Self, String> {
        let usable = usable(self.lease);
        if hold_at_least > usable {
            let (wanted, lease, usable) = (seconds(hold_at_least), seconds(self.lease), seconds(usable));
            return Err(format!(
                "--hold-at-least is {wanted}; the maximum for a lease of {lease} is {usable}"
            ));
        }
        Ok(Self { hold_at_least, ..self })
    }

    fn of(
        wait: Duration,
        lease: Option<Duration>,
        budget: Option<Duration>,
        grace: Option<Duration>,
    ) -> Result<Self, String> {
        let wait = Wait::new(wait).map_err(|error| out_of_range("--wait", 0, error))?.duration();
        if let Some(budget) = budget {
            WorkBudget::new(budget).map_err(|error| out_of_range("--budget", 0, error))?;
        }
        let lease = match lease {
            Some(lease) => Lease::new(lease).map_err(|error| out_of_range("--lease", 1, error))?.duration(),
            None => MAX_LEASE,
        };
        let grace = grace.unwrap_or(DEFAULT_GRACE.min(lease / 10));
        let needed_for_grace = grace.saturating_add(kill_ahead(lease));
        let budget = budget.unwrap_or(DEFAULT_BUDGET.min(lease / 2));
        let usable = usable(lease);
        for (name, needed) in [("budget", budget), ("grace", needed_for_grace)] {
            if needed > usable {
                return Err(format!(
                    "--{name} needs {}, but a lease of {} provides only {}; lower --{name} or raise \
                     --lease",
                    seconds(needed),
                    seconds(lease),
                    seconds(usable)
                ));
            }
        }
        let budget = budget.max(needed_for_grace);
        Ok(Self { wait, lease, budget, grace, hold_at_least: Duration::ZERO })
    }

    /// Whether a lock that comes at the end of the wait leaves the command too little of the lease.
    pub(crate) fn may_come_too_late(&self) -> bool {
        self.wait + self.budget > usable(self.lease)
    }
}

/// What is wrong with a value that the protocol has no room for.
pub(crate) fn out_of_range(option: &str, min: u64, error: UnsupportedDuration) -> String {
    format!("{option} is {}; it must be {min} to {} s", seconds(error.given), error.max().as_secs())
}

/// How long a lease can be relied on: a client vouches for a thousandth less, for clocks differ (`CD-3`).
fn usable(lease: Duration) -> Duration {
    lease - lease / 1000
}

/// A span in words, rounded: `8.286 s`, `10 s`.
pub(crate) fn seconds(span: Duration) -> String {
    let text = format!("{:.3}", span.as_secs_f64());
    format!("{} s", text.trim_end_matches('0').trim_end_matches('.'))
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn s(secs: u64) -> Duration {
        Duration::from_secs(secs)
    }

    #[test]
    fn the_default_lease_is_the_longest() {
        let plan = Plan::of(s(10), None, None, None).expect("the defaults");
        assert_eq!(
            plan,
            Plan { wait: s(10), lease: s(250), budget: s(10), grace: s(5), hold_at_least: s(0) }
        );
        let plan = Plan::of(Duration::from_millis(1500), None, None, None).expect("good");
        assert_eq!(plan.wait, s(2));
    }

    #[test]
    fn a_wait_that_outlives_the_lease_is_known_beforehand() {
        let may_come_too_late = |wait, lease, budget| {
            Plan::of(s(wait), Some(s(lease)), Some(s(budget)), None).expect("good").may_come_too_late()
        };
        assert!(may_come_too_late(10, 20, 10), "a thousandth is missing");
        assert!(!may_come_too_late(10, 21, 10));
    }

    #[test]
    fn a_short_lease_shortens_what_was_not_given() {
        let plan = Plan::of(s(0), Some(s(1)), None, None).expect("good");
        assert_eq!((plan.budget, plan.grace), (Duration::from_millis(500), Duration::from_millis(100)));
    }

    #[test]
    fn a_command_does_not_start_into_its_grace() {
        let plan = Plan::of(s(0), Some(s(20)), Some(s(1)), Some(s(7))).expect("good");
        assert_eq!(plan.budget, Duration::from_millis(7100));
        let plan = Plan::of(s(0), Some(s(20)), Some(s(9)), Some(s(7))).expect("good");
        assert_eq!(plan.budget, s(9));
    }

    #[test]
    fn what_is_out_of_range_is_called_as_users_do_and_rounded() {
        let why = Plan::of(s(1), None, Some(Duration::new(251, 5)), None).expect_err("too much");
        assert_eq!(why, "--budget is 251 s; it must be 0 to 250 s");
        let why = Plan::of(s(1), Some(s(0)), None, None).expect_err("too little");
        assert_eq!(why, "--lease is 0 s; it must be 1 to 250 s");
        assert_eq!(seconds(Duration::from_nanos(8_285_591_914)), "8.286 s");
    }

    #[test]
    fn what_can_never_succeed_is_refused() {
        assert!(Plan::of(s(256), None, None, None).is_err());
        assert!(Plan::of(s(1), Some(s(0)), None, None).is_err());
        assert!(Plan::of(s(1), Some(s(251)), None, None).is_err());
        assert!(Plan::of(s(1), None, Some(s(251)), None).is_err());
        assert!(Plan::of(s(1), Some(s(5)), Some(s(6)), None).is_err());
        assert!(Plan::of(s(1), Some(s(5)), Some(s(5)), None).is_err(), "a thousandth is missing");
        assert!(Plan::of(s(1), None, Some(s(250)), None).is_err(), "a thousandth is missing");
        assert!(Plan::of(s(1), Some(s(5)), None, Some(s(5))).is_err());
        assert!(Plan::of(s(1), Some(s(5)), Some(s(0)), Some(s(0))).is_ok());
        assert!(
            Plan::of(s(1), Some(s(1)), None, Some(Duration::from_millis(980))).is_err(),
            "no time to work"
        );
        let huge = Duration::MAX;
        assert!(Plan::of(huge, None, None, None).is_err());
        assert!(Plan::of(s(1), Some(huge), None, None).is_err());
        assert!(Plan::of(s(1), None, Some(huge), None).is_err());
        assert!(Plan::of(s(1), None, None, Some(huge)).is_err());
    }
}
