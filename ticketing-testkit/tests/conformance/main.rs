//! Runs the conformance suite against each adapter's server and client.

mod client;
mod extension;
#[cfg(target_os = "linux")]
mod pauses;
mod server;

/// Returns the seed of a run: `CONFORMANCE_SEED` if it is set, and otherwise a fixed one.
fn seed() -> u64 {
    let given = std::env::var("CONFORMANCE_SEED");
    given.map_or(1_234_567_890_123_456_789, |seed| seed.parse().expect("CONFORMANCE_SEED is a u64"))
}
