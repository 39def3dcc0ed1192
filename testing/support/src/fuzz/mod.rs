//! The fuzz targets. Each derives a test case from arbitrary bytes and panics on failure.
//!
//! `ticketing-proto/fuzz` runs them under libFuzzer, and `ticketing-proto/tests/fuzz.rs` replays their corpus.

mod broker;
mod config;
mod extended;
mod extended_server;
mod pem;
mod scope;
mod server;
mod table;
mod wire;
mod wires;

pub use broker::broker;
pub use config::config;
pub use extended::extended_frames;
pub use extended_server::extended_server;
pub use pem::pem;
pub use scope::scope;
pub use server::server;
pub use table::table;
pub use wire::{decode, round_trip, split};
pub use wires::wires;
