//! Compares `--schedule` with the triggers of Debian's cron and of the cron library of Kubernetes (`JB-1` to `JB-3`).
//!
//! Run it with `.ci/full schedules`. `CRON_SOURCE` names the unpacked source package of cron.

mod expressions;
#[path = "../../src/run/schedule.rs"]
mod schedule;
mod schedulers;

use std::collections::BTreeMap;
use std::ops::Range;

use jiff::tz::{AmbiguousOffset, TimeZone};
use jiff::{SignedDuration, Timestamp};

use self::schedule::Schedule;
use self::schedulers::{Scheduler, Schedulers, Trigger};

/// 2025, in UTC.
const YEAR: Range<i64> = 1_735_689_600..1_767_225_600;
/// These change by 30 minutes, one hour or two hours, at midnight or later, or never.
const ZONES: [&str; 10] = [
    "UTC",
    "Europe/Berlin",
    "America/New_York",
    "Asia/Tokyo",
    "Asia/Kathmandu",
    "Australia/Lord_Howe",
    "America/Santiago",
    "America/Havana",
    "Pacific/Chatham",
    "Antarctica/Troll",
];
const SECOND: SignedDuration = SignedDuration::from_secs(1);

/// The number of triggers of each scheduler with each outcome.
type Tally = BTreeMap<String, usize>;

struct Job<'a> {
    expression: &'a str,
    schedule: Schedule,
    zone: &'a TimeZone,
}

impl Job<'_> {
    fn number(&self, time: Timestamp) -> Timestamp {
        self.schedule.occurrence(self.zone, time).unwrap()
    }

    fn at(&self, time: Timestamp) -> String {
        format!("`{}` at {time} in {:?}", self.expression, self.zone.iana_name())
    }

    fn is_repeated(&self, time: Timestamp) -> bool {
        let local = self.zone.to_ambiguous_timestamp(self.zone.to_datetime(time));
        matches!(local.offset(), AmbiguousOffset::Fold { .. }) && local.earlier().unwrap() < time
    }

    fn ends_gap(&self, time: Timestamp) -> bool {
        self.zone.to_offset(time - SECOND) < self.zone.to_offset(time)
    }

    fn follows_half_hour_change(&self, time: Timestamp) -> bool {
        let day_before = self.zone.to_offset(time - SECOND * 86_400);
        (self.zone.to_offset(time).seconds() - day_before.seconds()).abs() == 1800
    }

    fn changes_offset(&self, from: Timestamp, to: Timestamp) -> bool {
        self.zone.following(from).next().is_some_and(|change| change.timestamp() <= to)
    }

    /// Checks that each trigger runs, and that the job is not overdue before the next one.
    fn check_runs(&self, scheduler: Scheduler, triggers: &[Trigger], tally: &mut Tally) {
        let mut checkpoint = Timestamp::MIN;
        for &Trigger { time, is_stray } in triggers {
            // cron fires in the first second after the minute.
            let minute = time - SECOND * (time.as_second() % 60) as i32;
            let number = self.number(time);
            let outcome = if is_stray {
                assert!(self.changes_offset(time - SECOND * 2 * 86_400, time), "{}", self.at(time));
                "stray"
            } else if number > checkpoint {
                assert!(number == minute || self.is_repeated(time), "{}: {number}", self.at(time));
                "ran"
            } else if self.is_repeated(time) {
                assert_eq!(scheduler, Scheduler::Kubernetes, "{}", self.at(time));
                "skipped in a repeated hour"
            } else {
                assert!(self.ends_gap(minute), "{scheduler:?}: {} is skipped", self.at(time));
                "merged by a gap"
            };
            if outcome == "ran" && checkpoint != Timestamp::MIN {
                let expected = self.schedule.next_expected(self.zone, checkpoint).unwrap();
                // Kubernetes misses runs around a change of offset, and such a job should become overdue.
                let is_missed =
                    scheduler == Scheduler::Kubernetes && self.changes_offset(checkpoint - SECOND, time);
                assert!(minute <= expected || is_missed, "{scheduler:?}: {} is overdue", self.at(time));
            }
            checkpoint = checkpoint.max(number);
            *tally.entry(format!("{scheduler:?}: {outcome}")).or_default() += 1;
        }
    }

    /// Checks that a second host gets a trigger's number, from 10 s before it until 11 s before the next one.
    fn check_second_host(&self, triggers: &[Trigger]) {
        let seconds = triggers.iter().filter(|it| !it.is_stray).map(|it| it.time.as_second() / 60 * 60);
        let mut times: Vec<_> = seconds.map(|second| Timestamp::from_second(second).unwrap()).collect();
        times.sort();
        times.dedup();
        for &[time, next] in times.array_windows() {
            let earliest = self.number(time - SECOND * 10);
            let latest = self.number(next - SECOND * 11);
            // Neither scheduler may fire at a gap's end, and Kubernetes misses a time after a change of 30 minutes.
            let may_be_unfired = || self.ends_gap(latest) || self.follows_half_hour_change(latest);
            let is_same =
                earliest == latest || (may_be_unfired() && self.number(latest - SECOND * 11) == earliest);
            assert!(is_same, "{} is repeated as {latest}", self.at(time));
        }
    }
}

#[test]
#[ignore = "needs the source of cron, Go and the cron library of Kubernetes"]
fn every_trigger_of_a_year_runs_once() {
    let expressions = expressions::generate();
    let schedulers = Schedulers::build(&expressions);
    let mut tally = Tally::new();
    for name in ZONES {
        let zone = TimeZone::get(name).unwrap();
        let cron = schedulers.triggers(Scheduler::Cron, name, YEAR.start - 120..YEAR.end);
        let kubernetes = schedulers.triggers(Scheduler::Kubernetes, name, YEAR.start - 120..YEAR.end);
        for ((expression, cron), kubernetes) in expressions.iter().zip(cron).zip(kubernetes) {
            let schedule = expression.parse().unwrap_or_else(|error| panic!("`{expression}`: {error}"));
            let job = Job { expression, schedule, zone: &zone };
            assert!(cron.len() + kubernetes.len() > 0, "`{expression}` never fired in {name}");
            if !job.schedule.depends_on_zone() {
                for &Trigger { time, .. } in &kubernetes {
                    let in_utc = job.schedule.occurrence(&TimeZone::UTC, time);
                    assert_eq!(Some(job.number(time)), in_utc, "{}", job.at(time));
                }
            }
            job.check_runs(Scheduler::Cron, &cron, &mut tally);
            job.check_runs(Scheduler::Kubernetes, &kubernetes, &mut tally);
            // Kubernetes rejects 7 for Sunday, but its rule for the day fields still gives numbers.
            let has_other_days =
                kubernetes.is_empty() && expression.split(' ').skip(2).any(|it| it.contains("*/"));
            if !has_other_days {
                job.check_second_host(&[cron, kubernetes].concat());
            }
        }
    }
    println!("{tally:#?}");
    for outcome in
        ["Cron: ran", "Cron: merged by a gap", "Kubernetes: ran", "Kubernetes: skipped in a repeated hour"]
    {
        assert!(tally.contains_key(outcome), "no trigger was {outcome}");
    }
}
