//! Finds the occurrences of a cron expression (`JB-1` to `JB-3`).
//!
//! `croner` parses the fields. Its search is not used, because it combines the two day fields, and treats daylight
//! saving, like neither cron nor Kubernetes.

use std::fmt;
use std::iter::successors;
use std::str::FromStr;

use croner::Cron;
use jiff::civil::{Date, DateTime, Time, date};
use jiff::tz::{AmbiguousOffset, TimeZone};
use jiff::{SignedDuration, Timestamp};
use ticketing_program::Escaped;

const FIELDS: &str = "minute, hour, day of month, month and day of week";
/// Where each field's `N/STEP` ends. Only Kubernetes has this form, and its week ends on Saturday.
const LAST_VALUES: [u8; 5] = [59, 23, 31, 12, 6];
/// The longest that a trigger may fire before its occurrence.
const MARGIN: SignedDuration = SignedDuration::from_secs(10);
const QUARTER_HOUR: SignedDuration = SignedDuration::from_mins(15);
const DAY: SignedDuration = SignedDuration::from_hours(24);
/// Every date falls on every day of the week within this many days, even February 29.
const SEARCHED_DAYS: usize = 41 * 366;

/// A cron expression that occurs.
#[derive(Clone, Debug)]
pub(crate) struct Schedule {
    /// The expression as it was given.
    text: String,
    /// The times of day, in ascending order.
    times: Vec<Time>,
    days: Vec<u16>,
    months: Vec<u16>,
    weekdays: Vec<u16>,
    /// The minute or the hour starts with `*`. cron then follows the clock through daylight saving changes.
    is_wildcard: bool,
    /// The days on which cron or Kubernetes fires.
    possible_days: DayRule,
    /// The days on which both fire.
    certain_days: DayRule,
}

/// How the day of the month and the day of the week combine.
#[derive(Clone, Copy, Debug)]
enum DayRule {
    And,
    Or,
}

/// Which instant a repeated local time stands for. With either, later local times are never earlier instants.
#[derive(Clone, Copy, Debug)]
enum Pass {
    First,
    Second,
}

impl FromStr for Schedule {
    type Err = String;

    fn from_str(given: &str) -> Result<Self, String> {
        let text = normalize(given)?;
        let cron =
            Cron::from_str(&text).map_err(|error| name_invalid_field(&text).unwrap_or(error.to_string()))?;
        let pattern = &cron.pattern;
        if pattern.days.has_modifiers()
            || pattern.days_of_week.has_modifiers()
            || pattern.matches_dom_and_dow()
        {
            return Err("cron and Kubernetes do not support L, W, # and +".into());
        }
        // The parser has replaced a name such as `@daily` with its fields.
        let fields: Vec<&str> = cron.as_str().split_whitespace().collect();
        let day_fields = [fields[2], fields[4]];
        let is_and_in_cron = day_fields.iter().any(|field| field.starts_with('*'));
        let is_and_in_kubernetes =
            day_fields.iter().flat_map(|field| field.split(',')).any(|item| item == "*" || item == "*/1");
        let minutes = pattern.minutes.values();
        let times_in =
            |hour: u16| minutes.iter().map(move |&minute| Time::constant(hour as i8, minute as i8, 0, 0));
        let mut schedule = Self {
            text: given.to_owned(),
            times: pattern.hours.values().into_iter().flat_map(times_in).collect(),
            days: pattern.days.values(),
            months: pattern.months.values(),
            weekdays: pattern.days_of_week.values(),
            is_wildcard: fields[..2].iter().any(|field| field.starts_with('*')),
            possible_days: if is_and_in_cron && is_and_in_kubernetes { DayRule::And } else { DayRule::Or },
            certain_days: if is_and_in_cron || is_and_in_kubernetes { DayRule::And } else { DayRule::Or },
        };
        if !schedule.ever_occurs(schedule.possible_days) {
            return Err("this schedule never occurs, because its months do not have its days".into());
        }
        // A scheduler that never fires is not the one that runs the job.
        if !schedule.ever_occurs(schedule.certain_days) {
            schedule.certain_days = schedule.possible_days;
        }
        Ok(schedule)
    }
}

impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", Escaped(&self.text))
    }
}

/// Checks the form of an expression, and rewrites the syntax that only Kubernetes has.
fn normalize(text: &str) -> Result<String, String> {
    const NAMES: [&str; 7] =
        ["@yearly", "@annually", "@monthly", "@weekly", "@daily", "@midnight", "@hourly"];
    let text = text.to_ascii_lowercase().replace('?', "*");
    let fields: Vec<&str> = text.split_whitespace().collect();
    match fields[..] {
        [first, ..] if first.starts_with("tz=") || first.starts_with("cron_tz=") => {
            Err("a schedule cannot name its zone; use --zone".into())
        }
        ["@reboot"] => Err("@reboot is not a time, so hosts cannot agree on its occurrences".into()),
        ["@every", ..] => Err("@every has no fixed times; use --once-per with --zone UTC".into()),
        [name] if NAMES.contains(&name) => Ok(name.to_owned()),
        [name, ..] if name.starts_with('@') => {
            Err(format!("use five fields, or one of {}", NAMES.join(", ")))
        }
        [_, _, _, _, _] => {
            let fields = fields.iter().zip(LAST_VALUES).map(|(field, last)| close_ranges(field, last));
            Ok(fields.collect::<Vec<_>>().join(" "))
        }
        _ => {
            Err(format!("expected five fields in one quoted argument ({FIELDS}), but found {}", fields.len()))
        }
    }
}

/// Describes the first field that is invalid by itself, because the parser's errors name none.
fn name_invalid_field(text: &str) -> Option<String> {
    const VALUES: [&str; 5] = [
        "minute; use 0-59",
        "hour; use 0-23",
        "day of month; use 1-31",
        "month; use 1-12 or jan-dec",
        "day of week; use 0-7 or sun-sat",
    ];
    let (index, field) = text.split(' ').enumerate().find(|&(index, field)| {
        let mut fields = ["*"; 5];
        fields[index] = field;
        Cron::from_str(&fields.join(" ")).is_err()
    })?;
    Some(format!(
        "`{}` is not a valid {}, rising ranges, and steps that fit the range",
        Escaped(field),
        VALUES[index]
    ))
}

/// Rewrites each `N/STEP` as `N-LAST/STEP`.
fn close_ranges(field: &str, last: u8) -> String {
    let close = |item: &str| match item.split_once('/') {
        Some((first, step)) if !first.contains(['*', '-']) => format!("{first}-{last}/{step}"),
        _ => item.to_owned(),
    };
    field.split(',').map(close).collect::<Vec<_>>().join(",")
}

impl Schedule {
    /// Returns the occurrence to which a trigger at `time` belongs.
    pub(crate) fn occurrence(&self, zone: &TimeZone, time: Timestamp) -> Option<Timestamp> {
        let limit = time.checked_add(MARGIN).ok()?;
        // Just after the clock was set back, later local times have passed already.
        let offset = zone.to_offset(limit).max(zone.to_offset(limit.checked_sub(DAY).ok()?));
        let latest = |&pass: &Pass| {
            let locals = self.backward_from(offset.to_datetime(limit), self.possible_days);
            locals.filter_map(|local| instant(zone, local, pass)).find(|&instant| instant <= limit)
        };
        self.passes().iter().filter_map(latest).max()
    }

    /// Returns the first occurrence after `time` for which a run is expected.
    pub(crate) fn next_expected(&self, zone: &TimeZone, time: Timestamp) -> Option<Timestamp> {
        // Just before the clock is set back, earlier local times are still to come.
        let offset = zone.to_offset(time).min(zone.to_offset(time.checked_add(DAY).ok()?));
        // Neither scheduler makes up for the skipped times of a wildcard.
        let is_fired = |local: &DateTime| {
            !self.is_wildcard
                || !matches!(zone.to_ambiguous_timestamp(*local).offset(), AmbiguousOffset::Gap { .. })
        };
        let first = |&pass: &Pass| {
            let locals = self.forward_from(offset.to_datetime(time), self.certain_days).filter(is_fired);
            locals.filter_map(|local| instant(zone, local, pass)).find(|&instant| instant > time)
        };
        self.passes().iter().filter_map(first).min()
    }

    /// Returns whether some zone has other occurrences than UTC. Every zone's offset is a multiple of 15 minutes.
    pub(crate) fn depends_on_zone(&self) -> bool {
        let is_daily = self.months.len() == 12
            && self.days.len() == 31
            && (0..7).all(|weekday| self.weekdays.contains(&weekday));
        let recurs = |time: &Time| self.times.binary_search(&time.wrapping_add(QUARTER_HOUR)).is_ok();
        !(is_daily && self.is_wildcard && self.times.iter().all(recurs))
    }

    const fn passes(&self) -> &'static [Pass] {
        if self.is_wildcard { &[Pass::First, Pass::Second] } else { &[Pass::First] }
    }

    fn ever_occurs(&self, rule: DayRule) -> bool {
        self.forward_from(date(2000, 1, 1).into(), rule).next().is_some()
    }

    /// Returns the matching local times at or before `start`, latest first.
    fn backward_from(&self, start: DateTime, rule: DayRule) -> impl Iterator<Item = DateTime> {
        let passed = self.times.partition_point(|&time| time <= start.time());
        self.dates(start.date(), Date::yesterday, rule).flat_map(move |date| {
            let times = if date == start.date() { &self.times[..passed] } else { &self.times };
            times.iter().rev().map(move |&time| date.to_datetime(time))
        })
    }

    /// Returns the matching local times after `start`, earliest first.
    fn forward_from(&self, start: DateTime, rule: DayRule) -> impl Iterator<Item = DateTime> {
        let passed = self.times.partition_point(|&time| time <= start.time());
        self.dates(start.date(), Date::tomorrow, rule).flat_map(move |date| {
            let times = if date == start.date() { &self.times[passed..] } else { &self.times };
            times.iter().map(move |&time| date.to_datetime(time))
        })
    }

    fn dates(
        &self,
        start: Date,
        step: fn(Date) -> Result<Date, jiff::Error>,
        rule: DayRule,
    ) -> impl Iterator<Item = Date> {
        let dates = successors(Some(start), move |&date| step(date).ok()).take(SEARCHED_DAYS);
        dates.filter(|date| self.months.contains(&(date.month() as u16))).filter(move |date| {
            let is_day = self.days.contains(&(date.day() as u16));
            let is_weekday = self.weekdays.contains(&(date.weekday().to_sunday_zero_offset() as u16));
            match rule {
                DayRule::And => is_day && is_weekday,
                DayRule::Or => is_day || is_weekday,
            }
        })
    }
}

/// Returns when a local time occurs. A skipped one occurs at the end of its gap.
fn instant(zone: &TimeZone, local: DateTime, pass: Pass) -> Option<Timestamp> {
    let ambiguous = zone.to_ambiguous_timestamp(local);
    match (ambiguous.offset(), pass) {
        (AmbiguousOffset::Gap { .. }, _) => {
            Some(zone.following(ambiguous.earlier().ok()?).next()?.timestamp())
        }
        (_, Pass::First) => ambiguous.earlier().ok(),
        (_, Pass::Second) => ambiguous.later().ok(),
    }
}
