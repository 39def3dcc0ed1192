//! The fuzz targets. Each derives a test case from arbitrary bytes and panics on failure.
//!
//! `ticketing-proto/fuzz` runs them under libFuzzer, and `../main.rs` replays their corpus.

mod broker;
mod config;
mod extended;
mod extended_server;
#[path = "../../support/frames.rs"]
mod frames;
#[expect(dead_code, reason = "shared with other test binaries")]
#[path = "../../support/extended.rs"]
mod messages;
#[path = "../../support/ops.rs"]
mod ops;
mod pem;
mod scope;
mod server;
mod table;
mod wire;
mod wires;

pub(crate) use broker::broker;
pub(crate) use config::config;
pub(crate) use extended::extended_frames;
pub(crate) use extended_server::extended_server;
pub(crate) use pem::pem;
pub(crate) use scope::scope;
pub(crate) use server::server;
pub(crate) use table::table;
pub(crate) use wire::{decode, round_trip, split};
pub(crate) use wires::wires;
