//! Black-box tests of the server, using raw bytes and virtual time.

mod actions;
mod back_pressure;
mod checkpoints;
mod compat;
mod credentials;
mod deferred;
mod delivery;
mod durable;
mod errors;
mod extended;
mod extended_leader;
mod forwarding;
mod framing;
mod handshake;
mod hub;
#[expect(dead_code, reason = "shared with other test binaries")]
#[path = "../support/extended.rs"]
mod messages;
mod pacing;
mod pauses;
mod properties;
mod released;
mod reserve;
mod rig;
mod sharing;
mod shutdown;
mod silent_waiters;
mod standalone;
mod statistics;
mod t2;
mod v3;
mod watching;
