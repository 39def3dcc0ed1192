//! Chooses the zone of a schedule.

use jiff::tz::TimeZone;
use ticketing_tokio::{missing_zone_message, named_zone};

use super::schedule::Schedule;
use crate::exit::Failure;

/// Returns the named zone. Only a schedule with the same occurrences in every zone needs no name (`JB-1`).
pub(super) fn of_schedule(schedule: &Schedule, name: Option<&str>) -> Result<TimeZone, Failure> {
    match name {
        Some(name) => named_zone(name).map_err(|error| Failure::usage(format_args!("--schedule: {error}"))),
        None if schedule.depends_on_zone() => Err(missing(&format!("the schedule `{schedule}`"))),
        None => Ok(TimeZone::UTC),
    }
}

/// Returns the error for a `subject` whose numbers depend on a zone that was not named.
pub(super) fn missing(subject: &str) -> Failure {
    Failure::usage(missing_zone_message(subject, "--zone"))
}
