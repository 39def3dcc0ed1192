//! Finds the zone of a schedule.

use std::env;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use ticketing_program::Escaped;
use ticketing_tokio::scheduler_zone;

use super::schedule::Schedule;
use crate::exit::Failure;

/// Returns the named zone, or the local one if every host that may omit the name gets the same occurrences.
///
/// It does not guess whether the scheduler follows `CRON_TZ`: cronie does, and Debian's cron does not.
pub(super) fn find(name: Option<&str>, schedule: &Schedule) -> Result<TimeZone, Failure> {
    let zone = scheduler_zone(name).map_err(|error| Failure::usage(format_args!("--schedule: {error}")))?;
    if name.is_some() {
        return Ok(zone);
    }
    let cron_zone = env::var("CRON_TZ").unwrap_or_default();
    let is_local = |name| scheduler_zone(Some(name)).is_ok_and(|named| named.iana_name() == zone.iana_name());
    if !cron_zone.is_empty() && !is_local(&cron_zone) {
        return Err(Failure::usage(
            "only some schedulers follow CRON_TZ; pass the scheduler's zone as --zone",
        ));
    }
    if zone != TimeZone::UTC && schedule.depends_on_zone() {
        return Err(missing(&zone));
    }
    Ok(zone)
}

/// Returns the error for a schedule that needs `--zone` in this `local` zone.
fn missing(local: &TimeZone) -> Failure {
    let offset = Timestamp::now().to_zoned_datetime(local.clone()).strftime("%Z, UTC%:z").to_string();
    // A zone from a file or a POSIX rule has no name that `--zone` accepts.
    let name = local.iana_name().filter(|name| !name.starts_with('/'));
    let shown = name.map_or_else(|| offset.clone(), |name| format!("{name} ({offset})"));
    Failure::usage(format_args!(
        "--schedule needs --zone, because the local zone is {}, and a host in another zone would run the job \
         again; add `--zone {}`, and put the same --zone on every host, also those on UTC",
        Escaped(&shown),
        Escaped(name.unwrap_or("AREA/CITY"))
    ))
}
