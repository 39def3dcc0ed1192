//! Servers over real sockets: what only they can show of a system, its clocks and its threads. What a peer gets to see
//! of the protocol is the conformance suite's.

#[cfg(target_os = "linux")]
mod deaf;
mod dropped;
mod embedded;
mod extended;
mod handle;
mod life;
mod locks;
#[expect(dead_code, reason = "shared with other test binaries")]
#[path = "../../../ticketing-proto/tests/support/extended.rs"]
mod messages;
#[cfg(target_os = "linux")]
mod pauses;
#[cfg(target_os = "linux")]
mod silent_waiters;
mod tls;
mod wires;
