//! Finds the zone of a schedule.

use std::env;

use jiff::tz::TimeZone;
use ticketing_tokio::scheduler_zone;

use crate::exit::Failure;

/// Returns the named or the local zone. It does not guess whether the scheduler follows `CRON_TZ`: cronie does, and
/// Debian's cron does not.
pub(super) fn find(name: Option<&str>) -> Result<TimeZone, Failure> {
    let zone = scheduler_zone(name).map_err(|error| Failure::usage(format_args!("--schedule: {error}")))?;
    let cron_zone = env::var("CRON_TZ").unwrap_or_default();
    if name.is_none() && !cron_zone.is_empty() && zone.iana_name() != Some(&cron_zone) {
        return Err(Failure::usage(
            "only some schedulers follow CRON_TZ; pass the scheduler's zone as --zone",
        ));
    }
    Ok(zone)
}
