//! Where a server's tokens start that knows of no earlier life (`FI-8`).

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ticketing_proto::lock::TokenRange;

use crate::failure::Failure;

/// The date of the build, in seconds since 1970: the host's clock cannot rightly be before it.
const BUILD_DATE: &str = env!("TICKETING_BUILD_DATE");

/// A start made of the time and randomness: practically never the same twice, and no promise of order (`FI-7`).
pub(crate) fn from_clock() -> Result<u64, Failure> {
    let random = getrandom::u64().map_err(|error| {
        Failure::internal(format_args!("failed to get random bytes from the OS: {error}"))
    })?;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let built = BUILD_DATE.parse().unwrap_or(0);
    from_parts(now, built, random).map_err(Failure::usage)
}

fn from_parts(now: u64, built: u64, random: u64) -> Result<u64, String> {
    if now < built {
        return Err(format!(
            "the system clock (Unix time {now}) is earlier than this binary's build time ({built}); set \
             the clock, or set --first-token above every token ever granted"
        ));
    }
    Ok(TokenRange::fresh(Duration::from_secs(now), random).next.value())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_before_the_build_is_refused() {
        assert!(from_parts(99, 100, 0).is_err());
        assert!(from_parts(100, 100, 0).is_ok());
        assert!(BUILD_DATE.parse::<u64>().expect("a number") > 1_700_000_000);
    }
}
