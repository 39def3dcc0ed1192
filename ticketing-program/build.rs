//! Embeds the build date, which the server uses to detect a system clock that is set too early (`FI-8`).

use std::env;
use std::time::{SystemTime, UNIX_EPOCH};

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rerun-if-env-changed=SOURCE_DATE_EPOCH");
    let seconds = match env::var("SOURCE_DATE_EPOCH") {
        Ok(text) => text.trim().parse().expect("SOURCE_DATE_EPOCH is a number of seconds since 1970"),
        Err(_) => SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs()),
    };
    // Round down to the day, so that builds on the same day are identical even without SOURCE_DATE_EPOCH.
    println!("cargo::rustc-env=TICKETING_BUILD_DATE={}", seconds / 86_400 * 86_400);
}
