//! Shared code for the workspace's tests, benchmarks and conformance shims.
//!
//! This unpublished crate depends on every adapter, so a test can pair any client with any server.
#![expect(missing_docs, reason = "used only by this workspace's tests")]

pub mod adapter;
pub mod client;
#[cfg(unix)]
pub mod cluster;
pub mod echo;
pub mod history;
pub mod job_server;
pub mod openssl;
pub mod own_loop;
pub mod peer;
pub mod port;
pub mod process;
#[cfg(unix)]
pub mod programs;
pub mod relay;
pub mod scoped;
pub mod server;
pub mod shim;

pub use ticketing_test_support::certificates;

/// Returns the seed of a conformance run: `CONFORMANCE_SEED` if it is set, and otherwise a fixed one.
pub fn conformance_seed() -> u64 {
    let given = std::env::var("CONFORMANCE_SEED");
    given.map_or(1_234_567_890_123_456_789, |seed| seed.parse().expect("CONFORMANCE_SEED is a u64"))
}
