//! The options of a job, and the number and due time that follow from them.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use clap::{ArgGroup, Args};
use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};
use ticketing_tokio::{InvalidJob, Job, OnceOptions};

use super::schedule::Schedule;
use super::zone;
use crate::exit::Failure;
use crate::lock::plan::Plan;
use crate::lock::request::Request;
use crate::options::value_parsers::seconds;

/// The least time that a scheduled run gets to succeed (`JB-9`).
const MIN_ALLOWANCE: Duration = Duration::from_hours(1);
/// A trigger this long after its occurrence is late (`JB-5`). That allows for a random delay, but not for a zone that
/// is wrong by an hour.
const LATE_AFTER: Duration = Duration::from_mins(59);
/// A trigger within this time of a record is another host's copy of the same run (`JB-5`).
const LATEST_REPEAT: Duration = Duration::from_mins(10);

/// The options that run the command one time across all hosts.
#[derive(Args, Debug)]
#[command(group = ArgGroup::new("job").args(["schedule", "once", "once_per"]).conflicts_with_all(["base_protocol", "hold_at_least"]))]
#[command(group = ArgGroup::new("timed").args(["schedule", "once_per"]))]
pub(crate) struct OnceArgs {
    /// Run the command once for each occurrence of a cron expression
    ///
    /// Pass the expression that triggers the job, such as '0 9,17 * * 1-5' or @daily, and --zone. Each job
    /// needs its own key.
    #[arg(long, value_name = "CRON", help_heading = "Once")]
    schedule: Option<Schedule>,

    /// Run the command unless number N or a higher one is done
    ///
    /// N, such as the number of a deploy, is recorded when the command succeeds.
    #[arg(long, value_name = "N", allow_negative_numbers = true, help_heading = "Once")]
    once: Option<u64>,

    /// Run the command once in each PERIOD, such as 15m, 1d or 1w
    ///
    /// For an interval trigger. PERIOD must not exceed the shortest gap between two triggers. A PERIOD of
    /// over an hour needs --zone.
    #[arg(long, value_name = "PERIOD", value_parser = period, help_heading = "Once")]
    once_per: Option<Duration>,

    /// Record the number first, so that a failed run is not repeated
    #[arg(long, requires = "job", help_heading = "Once")]
    pub(super) at_most_once: bool,

    /// Run the command even if its number is already done
    ///
    /// Such a repeat runs under the lock, and records no result.
    #[arg(long, requires = "job", conflicts_with = "at_most_once", help_heading = "Once")]
    pub(super) force: bool,

    /// Report the job as overdue unless it succeeds again within DURATION
    ///
    /// Such as 26h, or `never`. By default, only --schedule sets a due time.
    #[arg(long, value_name = "DURATION", value_parser = expectation, requires = "job", help_heading = "Once")]
    expect_next: Option<Expectation>,

    /// The job's time zone, the same on every host
    ///
    /// An IANA name such as Europe/Berlin: the scheduler's zone for a cron trigger, and UTC for an interval.
    /// A PERIOD of over an hour needs it, and so does every schedule that a zone changes.
    #[arg(long, value_name = "NAME", requires = "timed", conflicts_with = "once", help_heading = "Once")]
    zone: Option<String>,

    /// The time for which this run was scheduled [default: now]
    ///
    /// Unix seconds or RFC 3339. It keeps a run that starts late from counting as the next one.
    #[arg(long, value_name = "TIME", value_parser = time, requires = "timed", conflicts_with = "once", help_heading = "Once")]
    pub(super) at: Option<SystemTime>,
}

#[derive(Clone, Copy, Debug)]
enum Expectation {
    Within(Duration),
    Never,
}

fn expectation(text: &str) -> Result<Expectation, String> {
    if text == "never" {
        Ok(Expectation::Never)
    } else if is_in_months(text) {
        Err("months differ in length; use days, such as 32d, or `m` for minutes".into())
    } else {
        seconds(text).map(Expectation::Within)
    }
}

fn period(text: &str) -> Result<Duration, String> {
    if is_in_months(text) {
        return Err("months differ in length; use --schedule @monthly, or `m` for minutes".into());
    }
    seconds(text)
}

/// Returns whether a duration is meant as months. Units ignore case, so `1M` would be a minute.
fn is_in_months(text: &str) -> bool {
    text.ends_with('M') || text.contains("mo")
}

fn time(text: &str) -> Result<SystemTime, &'static str> {
    // As Unix seconds, 202612 or 20261201 would be in 1970, and the job would always count as done.
    if matches!(text.len(), 6 | 8) && text.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err("this looks like a date; use Unix seconds, or RFC 3339 such as 2026-12-01T03:00:00Z");
    }
    let time = text.parse().map_or_else(|_| text.parse(), Timestamp::from_second);
    time.and_then(TryInto::try_into).map_err(|_| "use Unix seconds, or RFC 3339 such as 2026-12-01T03:00:00Z")
}

impl OnceArgs {
    /// Returns the option that makes this run a job.
    pub(crate) const fn flag(&self) -> Option<&'static str> {
        match self {
            Self { schedule: Some(_), .. } => Some("--schedule"),
            Self { once: Some(_), .. } => Some("--once"),
            Self { once_per: Some(_), .. } => Some("--once-per"),
            _ => None,
        }
    }

    /// Validates the options, and numbers the run.
    pub(crate) fn job(&self, request: &Request) -> Result<Option<PlannedJob>, Failure> {
        let Some(flag) = self.flag() else { return Ok(None) };
        if let Some(other) = request.sharing_option.or((request.keys.len() > 1).then_some("several keys")) {
            return Err(Failure::usage(format_args!(
                "{flag} cannot be used with {other}; a job needs an exclusive lock on one key"
            )));
        }
        let options = self.options();
        let mut trigger = None;
        let job = if let Some(schedule) = &self.schedule {
            let zone = zone::of_schedule(schedule, self.zone.as_deref())?;
            let time = self.at.unwrap_or_else(SystemTime::now);
            let number = occurrence(schedule, &zone, time);
            trigger = Some(Trigger { schedule: schedule.clone(), zone, time });
            number.ok_or(InvalidJob::ScheduledTime).and_then(|number| Job::scheduled(number, &options))
        } else if let Some(period) = self.once_per {
            Job::periodic(period, &options)
        } else {
            Job::numbered(self.once.expect("a job has one of three options"), &options)
        };
        match job {
            Ok(job) => Ok(Some(PlannedJob { job, trigger, expect_next: self.expect_next })),
            Err(error @ InvalidJob::ExpectNext(_)) => {
                Err(Failure::usage(format_args!("--expect-next: {error}")))
            }
            Err(InvalidJob::MissingZone) => Err(zone::missing("a period of over an hour")),
            Err(InvalidJob::ScheduledTime) if self.schedule.is_some() => Err(Failure::usage(
                "--schedule: the occurrence is in the future, or not after 1970; check --at and this host's clock",
            )),
            Err(error) => Err(Failure::usage(format_args!("{flag}: {error}"))),
        }
    }

    fn options(&self) -> OnceOptions {
        let mut options = OnceOptions::default();
        if self.at_most_once {
            options = options.at_most_once();
        }
        if let Some(zone) = &self.zone {
            options = options.zone(zone);
        }
        if let Some(at) = self.at {
            options = options.at(at);
        }
        if let Some(Expectation::Within(delay)) = self.expect_next {
            options = options.expect_next(delay);
        }
        options
    }
}

/// Returns the Unix time of the occurrence to which a trigger belongs, if that is after 1970.
fn occurrence(schedule: &Schedule, zone: &TimeZone, trigger: SystemTime) -> Option<u64> {
    let occurrence = schedule.occurrence(zone, trigger.try_into().ok()?)?;
    u64::try_from(occurrence.as_second()).ok().filter(|&number| number > 0)
}

/// A numbered run.
#[derive(Debug)]
pub(crate) struct PlannedJob {
    pub(super) job: Job,
    /// Only with `--schedule`.
    trigger: Option<Trigger>,
    expect_next: Option<Expectation>,
}

/// The trigger of a scheduled run.
#[derive(Debug)]
struct Trigger {
    schedule: Schedule,
    zone: TimeZone,
    time: SystemTime,
}

impl PlannedJob {
    pub(crate) const fn number(&self) -> u64 {
        self.job.number()
    }

    /// Returns whether a schedule's trigger came too long after a record at this Unix time to be another host's copy.
    pub(super) fn is_triggered_long_after(&self, time: u64) -> bool {
        let latest = UNIX_EPOCH + Duration::from_secs(time) + LATEST_REPEAT;
        time > 0 && self.trigger.as_ref().is_some_and(|trigger| trigger.time > latest)
    }

    /// Returns whether the trigger came long after its occurrence, and `--expect-next` does not allow for that.
    pub(super) fn is_unexpectedly_late(&self) -> bool {
        let late_from = UNIX_EPOCH + Duration::from_secs(self.number()) + LATE_AFTER;
        self.expect_next.is_none() && self.trigger.as_ref().is_some_and(|trigger| trigger.time >= late_from)
    }

    /// Returns whether a run of this schedule cannot have stored this due time with this run's number.
    pub(super) fn is_due_time_foreign(&self, due: u64) -> bool {
        let next = self.occurrence().and_then(|own| self.next_expected(own));
        due > 0 && next.is_some_and(|next| due.cast_signed() < next.as_second())
    }

    /// Returns the occurrence of a scheduled run, in the zone that was used.
    pub(super) fn local_occurrence(&self) -> Option<ZonedDateTime> {
        Some(self.occurrence()?.to_zoned_datetime(self.trigger.as_ref()?.zone.clone()))
    }

    /// Returns the job with the due time of a report at `now`, after a run of `duration` (`JB-9`).
    pub(super) fn reported_at(&self, now: Timestamp, duration: Duration, plan: Plan) -> Job {
        self.due(now, duration, plan).map_or_else(|| self.job.clone(), |due| self.job.due_at(due))
    }

    /// Returns the due time that such a report stores, in Unix seconds, or 0 if there is none.
    pub(super) fn stored_due_time(&self, now: Timestamp, duration: Duration, plan: Plan) -> u64 {
        if let Some(Expectation::Within(delay)) = self.expect_next {
            return now.as_second().cast_unsigned() + delay.as_secs();
        }
        let due = self.due(now, duration, plan).unwrap_or(UNIX_EPOCH);
        due.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
    }

    fn due(&self, now: Timestamp, duration: Duration, plan: Plan) -> Option<SystemTime> {
        // A run that was triggered early can finish before its own occurrence.
        let next = self.next_expected(now.max(self.occurrence()?))?;
        let allowance = MIN_ALLOWANCE.max(plan.max_hold.unwrap_or_default()).max(duration * 2);
        next.checked_add(allowance.checked_add(plan.wait)?).ok()?.try_into().ok()
    }

    /// Returns the first occurrence after `time`, if the schedule sets the due time.
    fn next_expected(&self, time: Timestamp) -> Option<Timestamp> {
        if self.expect_next.is_some() {
            return None;
        }
        let trigger = self.trigger.as_ref()?;
        trigger.schedule.next_expected(&trigger.zone, time)
    }

    fn occurrence(&self) -> Option<Timestamp> {
        Timestamp::from_second(self.number().try_into().ok()?).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3600;
    /// 2026-03-02T00:00:00Z.
    const MIDNIGHT: u64 = 1_772_409_600;

    /// Returns the seconds from midnight to the due time of that midnight's daily run.
    fn due(reported: i64, duration: u64, wait: u64, max_hold: Option<u64>) -> u64 {
        let job = Job::numbered(MIDNIGHT, &OnceOptions::default()).unwrap();
        let trigger = Trigger {
            schedule: "@daily".parse().unwrap(),
            zone: TimeZone::UTC,
            time: UNIX_EPOCH + Duration::from_secs(MIDNIGHT),
        };
        let job = PlannedJob { job, trigger: Some(trigger), expect_next: None };
        let plan =
            Plan::renewed(Duration::from_secs(wait), None, None, None, max_hold.map(Duration::from_secs));
        let now = Timestamp::from_second(MIDNIGHT as i64 + reported).unwrap();
        let due = job.due(now, Duration::from_secs(duration), plan.unwrap()).unwrap();
        due.duration_since(UNIX_EPOCH).unwrap().as_secs() - MIDNIGHT
    }

    #[test]
    fn the_due_time_allows_for_the_wait_and_the_longest_likely_run() {
        assert_eq!(due(60, 60, 0, None), 25 * HOUR);
        assert_eq!(due(60, 60, 600, Some(120)), 25 * HOUR + 600);
        assert_eq!(due(7200, 2 * HOUR, 0, Some(3 * HOUR)), 28 * HOUR);
        assert_eq!(due(7200, 2 * HOUR, HOUR, Some(6 * HOUR)), 31 * HOUR);
    }

    #[test]
    fn the_due_time_follows_both_the_report_and_the_runs_own_occurrence() {
        assert_eq!(due(-5, 1, 0, None), 25 * HOUR);
        assert_eq!(due(30 * 3600, 1, 0, None), 49 * HOUR);
    }
}
