//! Server tests over real sockets, covering what depends on the OS, clocks and threads. The conformance suite
//! covers the behaviour that a peer can observe.

mod dropped;
mod embedded;
mod extended;
mod handle;
mod lifecycle;
mod locks;
mod logs;
#[cfg(target_os = "linux")]
mod pauses;
#[cfg(target_os = "linux")]
mod silent_waiters;
#[cfg(target_os = "linux")]
mod stalled_peers;
mod tls;
mod wires;
