//! Runs the conformance suite against each adapter's server and client.

mod client;
mod extension;
#[cfg(target_os = "linux")]
mod pauses;
mod server;

use ticketing_testkit::conformance_seed as seed;
