//! Finds the scheduler's time zone. One that cannot be honoured is an error, because UTC would give other numbers.

use std::env;
use std::path::Path;

use jiff::tz::TimeZone;
use ticketing_tokio::InvalidJob;

use crate::exit::Failure;

const SYSTEM_ZONE: &str = "/etc/localtime";

/// Returns the named zone, or else that of `TZ` or of the system. An empty container has none, and runs on UTC.
pub(super) fn find(name: Option<&str>) -> Result<TimeZone, Failure> {
    let zone = name.map_or_else(TimeZone::try_system, TimeZone::get);
    if let Some(zone) = zone.ok().filter(|zone| !zone.is_unknown()) {
        return Ok(zone);
    }
    if let Some(name) = name {
        Err(Failure::usage(format_args!("--zone: {}", InvalidJob::Zone(name.to_owned()))))
    } else if let Some(name) = env::var_os("TZ") {
        Err(Failure::usage(format_args!("TZ: {}", InvalidJob::Zone(name.display().to_string()))))
    } else if Path::new(SYSTEM_ZONE).symlink_metadata().is_ok() {
        Err(Failure::usage(format_args!(
            "cannot read a time zone from {SYSTEM_ZONE}; repair it, or use --zone"
        )))
    } else {
        Ok(TimeZone::UTC)
    }
}

/// Like [`find`], but refuses to guess whether the scheduler follows `CRON_TZ`. cronie does, and Debian's cron does not.
pub(super) fn find_for_schedule(name: Option<&str>) -> Result<TimeZone, Failure> {
    let zone = find(name)?;
    let cron_zone = env::var("CRON_TZ").unwrap_or_default();
    if name.is_none() && !cron_zone.is_empty() && zone.iana_name() != Some(&cron_zone) {
        return Err(Failure::usage(
            "only some schedulers follow CRON_TZ; pass the scheduler's zone as --zone",
        ));
    }
    Ok(zone)
}
