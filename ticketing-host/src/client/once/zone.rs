//! Finds the scheduler's time zone. One that cannot be honoured is an error, because UTC would give other numbers.

use std::path::Path;
use std::{env, fs};

use jiff::Timestamp;
use jiff::tz::{Offset, TimeZone};

use super::error::InvalidJob;

const SYSTEM_ZONE: &str = "/etc/localtime";
/// The names that always mean UTC, with or without `Etc/`. A mount on [`SYSTEM_ZONE`] can cover their files.
const UTC_NAMES: [&str; 9] =
    ["utc", "uct", "universal", "zulu", "greenwich", "gmt", "gmt0", "gmt+0", "gmt-0"];

/// Returns the named zone, or else that of `TZ` or of the system. Any zone that equals UTC is [`TimeZone::UTC`].
///
/// # Errors
/// Fails with the name, or with the path of the system's zone, if that cannot be loaded.
pub fn scheduler_zone(name: Option<&str>) -> Result<TimeZone, InvalidJob> {
    let variable = env::var_os("TZ").map(|value| value.display().to_string());
    let given = name.or(variable.as_deref());
    let zone = match given {
        Some(given) if is_utc(given) => Some(TimeZone::UTC),
        Some(given) if name.is_some() => TimeZone::get(given).ok(),
        Some(given) if given.trim_start_matches(':') != SYSTEM_ZONE => TimeZone::try_system().ok(),
        _ => system_zone(),
    };
    let zone = zone.filter(|zone| !zone.is_unknown());
    let zone = zone.ok_or_else(|| InvalidJob::Zone(given.unwrap_or(SYSTEM_ZONE).to_owned()))?;
    Ok(if equals_utc(&zone) { TimeZone::UTC } else { zone })
}

/// Returns the zone that [`SYSTEM_ZONE`] contains. The name of its link decides only if it cannot be read.
fn system_zone() -> Option<TimeZone> {
    let path = Path::new(SYSTEM_ZONE);
    let linked = TimeZone::try_system().ok();
    let name = linked.as_ref().and_then(TimeZone::iana_name).filter(|name| !is_utc(name));
    let contained =
        fs::read(path).ok().and_then(|data| TimeZone::tzif(name.unwrap_or(SYSTEM_ZONE), &data).ok());
    // An empty container has no zone, and runs on UTC.
    let is_on_utc = || path.symlink_metadata().is_err() || path.read_link().is_ok_and(|to| links_to_utc(&to));
    contained.or(linked).or_else(|| is_on_utc().then_some(TimeZone::UTC))
}

/// Returns whether the zone has had no offset since 1970, and will have none.
fn equals_utc(zone: &TimeZone) -> bool {
    zone.to_offset(Timestamp::UNIX_EPOCH) == Offset::UTC
        && zone.following(Timestamp::UNIX_EPOCH).all(|change| change.offset() == Offset::UTC)
}

fn is_utc(name: &str) -> bool {
    let name = name.strip_prefix(':').unwrap_or(name).to_ascii_lowercase();
    UTC_NAMES.contains(&name.strip_prefix("etc/").unwrap_or(&name))
}

fn links_to_utc(target: &Path) -> bool {
    target.file_name().is_some_and(|name| is_utc(&name.to_string_lossy()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_names_of_utc_need_no_database() {
        assert!(["UTC", "Etc/UTC", ":Etc/GMT-0", "Zulu", "etc/utc"].into_iter().all(is_utc));
        assert!(!["", "Etc/GMT-1", "Europe/London"].into_iter().any(is_utc));
    }

    #[test]
    fn a_zone_that_is_on_utc_only_in_winter_does_not_equal_it() {
        let equals = |rule| equals_utc(&TimeZone::posix(rule).expect("a rule"));
        assert_eq!(["GMT0", "GMT0BST,M3.5.0/1,M10.5.0", "JST-9"].map(equals), [true, false, false]);
    }

    #[test]
    fn the_unknown_zone_is_refused() {
        assert_eq!(scheduler_zone(Some("Etc/Unknown")), Err(InvalidJob::Zone("Etc/Unknown".to_owned())));
    }
}
