//! Validates the durations of `run` and `acquire`, and fills in their defaults.

use std::time::Duration;

use ticketing_proto::client::{default_grace, less_drift, max_grace};
use ticketing_proto::limits::{Lease, MAX_LEASE, UnsupportedDuration, Wait, WorkBudget};

use super::args::LockArgs;
use crate::exit::Failure;

/// The default `--budget`. Short leases reduce it.
const DEFAULT_BUDGET: Duration = Duration::from_secs(10);
/// The longest wait with renewal (`XA-9`).
const MAX_RENEWED_WAIT: Duration = Duration::from_secs(65_535);
/// The time that a chosen lease leaves for the grant to arrive with the whole budget. `--no-wait` allows as long.
const GRANT_ALLOWANCE: Duration = Duration::from_secs(5);

/// The validated durations of one run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Plan {
    /// How long to wait for the lock; zero tries once.
    pub(crate) wait: Duration,
    /// The lease to request, in whole seconds.
    pub(crate) lease: Duration,
    /// The lease that must remain when the command starts. It covers the grace period, or SIGTERM would be
    /// due immediately.
    pub(crate) budget: Duration,
    /// The time between SIGTERM and SIGKILL.
    pub(crate) grace: Duration,
    /// The minimum hold time, even if the command exits sooner.
    pub(crate) hold_at_least: Duration,
    /// Whether the lease is renewed.
    pub(crate) renews: bool,
    /// The limit on the total hold time with renewal.
    pub(crate) max_hold: Option<Duration>,
}

impl Plan {
    /// Validates the durations of `ticketing acquire`, which has no command and thus no grace period.
    pub(crate) fn without_command(
        args: &LockArgs,
        budget: Option<Duration>,
        renews: bool,
    ) -> Result<Self, Failure> {
        let grace = Some(Duration::ZERO);
        let plan = if renews {
            Self::renewed(args.wait(), args.lease, budget, grace, None)
        } else {
            Self::of(args.wait(), args.lease, budget, grace).map_err(|why| suggest("--renewable", args, why))
        };
        plan.map_err(Failure::usage)
    }

    /// Like [`renewed`](Self::renewed), with the shortest lease that fits, from the default up.
    pub(crate) fn renewed_to_fit(
        wait: Duration,
        budget: Option<Duration>,
        grace: Option<Duration>,
        max_hold: Option<Duration>,
    ) -> Result<Self, String> {
        let with_lease = |lease| Self::renewed(wait, Some(lease), budget, grace, max_hold);
        let leases = (Lease::DEFAULT.duration().as_secs()..MAX_LEASE.as_secs()).map(Duration::from_secs);
        let mut plans = leases.filter_map(|lease| with_lease(lease).ok());
        let shortest = plans.find(|plan| plan.budget + GRANT_ALLOWANCE <= less_drift(plan.lease));
        shortest.map_or_else(|| with_lease(MAX_LEASE), Ok)
    }

    pub(crate) fn renewed(
        wait: Duration,
        lease: Option<Duration>,
        budget: Option<Duration>,
        grace: Option<Duration>,
        max_hold: Option<Duration>,
    ) -> Result<Self, String> {
        if wait > MAX_RENEWED_WAIT {
            return Err(format!(
                "--wait is {}; it must be 0 to {}",
                seconds(wait),
                seconds(MAX_RENEWED_WAIT)
            ));
        }
        let wait = Duration::from_secs(wait.as_secs() + u64::from(wait.subsec_nanos() > 0));
        let lease = lease.unwrap_or(Lease::DEFAULT.duration());
        let short_hold = max_hold.filter(|&max_hold| max_hold < lease);
        let budget = budget.or(short_hold.map(|hold| DEFAULT_BUDGET.min(hold / 2)));
        let grace = grace.or(short_hold.map(default_grace));
        let plan = Self::of(Duration::ZERO, Some(lease), budget, grace)?;
        if plan.grace > max_grace(plan.lease) {
            let grace = seconds(plan.grace);
            let lease = seconds(plan.lease);
            return Err(format!(
                "--grace is {grace}; with renewal it can be at most half of --lease ({lease})"
            ));
        }
        if let Some(max_hold) = max_hold.filter(|&max_hold| max_hold <= plan.budget) {
            let max_hold = seconds(max_hold);
            let needed = seconds(plan.budget);
            return Err(format!(
                "--max-hold is {max_hold}, but --budget and --grace need more than {needed}"
            ));
        }
        Ok(Self { wait, renews: true, max_hold, ..plan })
    }

    pub(crate) fn held_at_least(self, hold_at_least: Duration) -> Result<Self, String> {
        let usable = less_drift(self.lease);
        if self.max_hold.is_some_and(|max_hold| hold_at_least > max_hold) {
            return Err("--hold-at-least is longer than --max-hold".to_owned());
        }
        if hold_at_least > usable && !self.renews {
            let wanted = seconds(hold_at_least);
            let lease = seconds(self.lease);
            let usable = seconds(usable);
            return Err(format!(
                "--hold-at-least is {wanted}; the maximum for a lease of {lease} is {usable} without renewal"
            ));
        }
        Ok(Self { hold_at_least, ..self })
    }

    pub(crate) fn of(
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
        let grace = grace.unwrap_or(default_grace(lease));
        let needed_for_grace = grace.saturating_add(kill_ahead(lease));
        let budget = budget.unwrap_or(DEFAULT_BUDGET.min(lease / 2));
        let usable = less_drift(lease);
        for (name, needed) in [("budget", budget), ("grace", needed_for_grace)] {
            if needed > usable {
                let alternative = if lease < MAX_LEASE { " or raise --lease" } else { "" };
                return Err(format!(
                    "--{name} needs {}, but a lease of {} provides only {}; lower --{name}{alternative}",
                    seconds(needed),
                    seconds(lease),
                    seconds(usable)
                ));
            }
        }
        let budget = budget.max(needed_for_grace);
        Ok(Self { wait, lease, budget, grace, hold_at_least: Duration::ZERO, renews: false, max_hold: None })
    }

    /// Returns whether a grant at the end of the wait would leave less of the lease than the budget.
    pub(crate) fn may_come_too_late(&self) -> bool {
        !self.renews && self.wait + self.budget > less_drift(self.lease)
    }
}

/// Adds the renewal `flag` to an error about a wait or lease that is too long.
pub(crate) fn suggest(flag: &str, args: &LockArgs, error: String) -> String {
    if Wait::new(args.wait()).is_err() {
        format!("{error}; use {flag} to wait longer")
    } else if args.lease.is_some_and(|lease| lease > MAX_LEASE) {
        format!("{error}; use {flag} in place of --lease to hold the lock longer")
    } else {
        error
    }
}

/// Formats the error for a duration outside the protocol's range.
pub(crate) fn out_of_range(option: &str, min: u64, error: UnsupportedDuration) -> String {
    format!("{option} is {}; it must be {min} to {} s", seconds(error.given), error.max().as_secs())
}

/// Formats a duration in seconds with at most three decimals: `8.286 s`, `10 s`.
pub(crate) fn seconds(span: Duration) -> String {
    let text = format!("{:.3}", span.as_secs_f64());
    format!("{} s", text.trim_end_matches('0').trim_end_matches('.'))
}

/// Returns how long before lease expiry SIGKILL is sent. A busy host needs time to wake the monitor and deliver
/// the signal.
pub(crate) fn kill_ahead(lease: Duration) -> Duration {
    (lease / 20).min(Duration::from_millis(100))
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
            Plan {
                wait: s(10),
                lease: s(250),
                budget: s(10),
                grace: s(5),
                hold_at_least: s(0),
                renews: false,
                max_hold: None
            }
        );
        let plan = Plan::of(Duration::from_millis(1500), None, None, None).expect("good");
        assert_eq!(plan.wait, s(2));
    }

    #[test]
    fn renewal_has_a_short_lease_and_allows_long_waits_and_holds() {
        let plan = Plan::renewed(s(65_535), None, None, None, None).expect("valid");
        assert_eq!((plan.wait, plan.lease, plan.grace), (s(65_535), s(30), s(3)));
        assert!(plan.held_at_least(s(3600)).is_ok());
        assert!(Plan::renewed(s(65_536), None, None, None, None).is_err());
        assert!(Plan::renewed(s(1), None, None, Some(s(16)), None).is_err(), "no time to renew");
    }

    #[test]
    fn the_lease_is_the_shortest_that_fits_the_budget_and_the_grace() {
        let lease = |budget, grace| Plan::renewed_to_fit(s(1), budget, grace, None).map(|plan| plan.lease);
        assert_eq!(lease(None, None), Ok(s(30)));
        assert_eq!(lease(Some(s(24)), Some(s(15))), Ok(s(30)));
        assert_eq!(lease(Some(s(29)), None), Ok(s(35)), "the grant takes time");
        assert_eq!(lease(Some(s(60)), None), Ok(s(66)));
        assert_eq!(lease(Some(s(60)), Some(s(40))), Ok(s(80)));
        assert_eq!(lease(Some(s(249)), Some(s(125))), Ok(s(250)));
        assert!(lease(None, Some(s(126))).is_err());
    }

    #[test]
    fn max_hold_bounds_the_other_durations() {
        let limited = |budget, grace, limit| Plan::renewed(s(1), None, budget, grace, Some(s(limit)));
        let plan = limited(None, None, 10).expect("valid");
        assert_eq!((plan.budget, plan.grace), (s(5), s(1)));
        assert!(plan.held_at_least(s(11)).is_err());
        assert!(limited(Some(s(11)), None, 10).is_err());
        assert!(limited(None, Some(s(10)), 10).is_err());
        assert!(limited(None, None, 0).is_err());
    }

    #[test]
    fn a_wait_that_can_exhaust_the_lease_is_detected() {
        let may_come_too_late = |wait, lease, budget| {
            Plan::of(s(wait), Some(s(lease)), Some(s(budget)), None).expect("good").may_come_too_late()
        };
        assert!(may_come_too_late(10, 20, 10), "clock drift takes 0.1% of the lease");
        assert!(!may_come_too_late(10, 21, 10));
    }

    #[test]
    fn a_short_lease_reduces_the_default_budget_and_grace() {
        let plan = Plan::of(s(0), Some(s(1)), None, None).expect("good");
        assert_eq!((plan.budget, plan.grace), (Duration::from_millis(500), Duration::from_millis(100)));
    }

    #[test]
    fn the_budget_covers_the_grace_period() {
        let plan = Plan::of(s(0), Some(s(20)), Some(s(1)), Some(s(7))).expect("good");
        assert_eq!(plan.budget, Duration::from_millis(7100));
        let plan = Plan::of(s(0), Some(s(20)), Some(s(9)), Some(s(7))).expect("good");
        assert_eq!(plan.budget, s(9));
    }

    #[test]
    fn range_errors_name_the_flag_and_round_the_value() {
        let why = Plan::of(s(1), None, Some(Duration::new(251, 5)), None).expect_err("too much");
        assert_eq!(why, "--budget is 251 s; it must be 0 to 250 s");
        let why = Plan::of(s(1), Some(s(0)), None, None).expect_err("too little");
        assert_eq!(why, "--lease is 0 s; it must be 1 to 250 s");
        assert_eq!(seconds(Duration::from_nanos(8_285_591_914)), "8.286 s");
    }

    #[test]
    fn a_longer_lease_is_suggested_only_if_there_is_one() {
        let why = |lease| Plan::of(s(1), Some(s(lease)), None, Some(s(300))).expect_err("too much");
        assert!(why(249).ends_with("lower --grace or raise --lease"));
        assert!(why(250).ends_with("lower --grace"));
    }

    #[test]
    fn impossible_durations_are_rejected() {
        assert!(Plan::of(s(256), None, None, None).is_err());
        assert!(Plan::of(s(1), Some(s(0)), None, None).is_err());
        assert!(Plan::of(s(1), Some(s(251)), None, None).is_err());
        assert!(Plan::of(s(1), None, Some(s(251)), None).is_err());
        assert!(Plan::of(s(1), Some(s(5)), Some(s(6)), None).is_err());
        assert!(Plan::of(s(1), Some(s(5)), Some(s(5)), None).is_err(), "clock drift takes 0.1% of the lease");
        assert!(Plan::of(s(1), None, Some(s(250)), None).is_err(), "clock drift takes 0.1% of the lease");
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
