//! Runs the conformance suite against each adapter's server and client.

mod client;
mod extension;
#[cfg(target_os = "linux")]
mod pauses;
mod server;
