//! Finds the scheduler's time zone. One that cannot be honoured is an error, because UTC would give other numbers.

use std::env;
use std::path::Path;

use jiff::tz::TimeZone;

use super::error::InvalidJob;

const SYSTEM_ZONE: &str = "/etc/localtime";
/// The names that need no time zone database, with or without `Etc/`.
const UTC_NAMES: [&str; 9] =
    ["UTC", "UCT", "Universal", "Zulu", "Greenwich", "GMT", "GMT0", "GMT+0", "GMT-0"];

/// Returns the named zone, or else that of `TZ` or of the system. An empty container has none, and runs on UTC.
///
/// # Errors
/// Fails with the name, or with the path of the system's zone, if that cannot be loaded.
pub fn scheduler_zone(name: Option<&str>) -> Result<TimeZone, InvalidJob> {
    let zone = name.map_or_else(TimeZone::try_system, TimeZone::get);
    if let Some(zone) = zone.ok().filter(|zone| !zone.is_unknown()) {
        return Ok(zone);
    }
    let name = name.map(str::to_owned).or_else(|| Some(env::var_os("TZ")?.display().to_string()));
    match name {
        Some(name) if is_utc(&name) => Ok(TimeZone::UTC),
        Some(name) => Err(InvalidJob::Zone(name)),
        None if Path::new(SYSTEM_ZONE).read_link().is_ok_and(|target| links_to_utc(&target)) => {
            Ok(TimeZone::UTC)
        }
        None if Path::new(SYSTEM_ZONE).symlink_metadata().is_ok() => {
            Err(InvalidJob::Zone(SYSTEM_ZONE.to_owned()))
        }
        None => Ok(TimeZone::UTC),
    }
}

fn is_utc(name: &str) -> bool {
    let name = name.strip_prefix(':').unwrap_or(name);
    UTC_NAMES.contains(&name.strip_prefix("Etc/").unwrap_or(name))
}

fn links_to_utc(target: &Path) -> bool {
    target.file_name().is_some_and(|name| is_utc(&name.to_string_lossy()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_names_of_utc_need_no_database() {
        assert!(["UTC", "Etc/UTC", ":Etc/GMT-0", "Zulu"].into_iter().all(is_utc));
        assert!(!["", "Etc/GMT-1", "Europe/London"].into_iter().any(is_utc));
    }

    #[test]
    fn the_unknown_zone_is_refused() {
        assert_eq!(scheduler_zone(Some("Etc/Unknown")), Err(InvalidJob::Zone("Etc/Unknown".to_owned())));
    }
}
