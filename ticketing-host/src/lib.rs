//! Operating system support shared by Ticketing's runtime adapters.
//!
//! Applications normally use `ticketing-tokio`, `ticketing-async-std` or `ticketing-mio`. This crate holds
//! their common code: the [`client`], the [`server`], [`socket`] options, DNS resolution ([`names`]) and the
//! [`clock`]. It keeps I/O out of the sans-IO core without making one adapter depend on another's runtime.
//! The `tls` feature adds certificate and key loading.
//!
//! Labels such as `CC-4` refer to clauses of the protocol specification, `conformance/SPEC.md`.
//!
//! # Adapter requirements
//!
//! An adapter moves bytes and supplies time and randomness. It contains no lock logic. An adapter that drives
//! the core directly, like those in `examples/embedding`, must:
//!
//! - Give the server a monotonic clock, and the client one that includes system suspend (`CD-5`).
//! - Supply fresh randomness for each 32-byte nonce (`AU-6`), the hash seed, the jitter seed and the initial
//!   fencing token (`FI-8`).
//! - Report exactly how many bytes the transport accepted, and never buffer the rest of a batch.
//! - Bound the work per connection and turn, so that a busy peer cannot starve the others.
//! - Decide timeouts by the clock, not by which timer fired. Before handling one, write to and read from the
//!   affected sockets once more (up to 64 KiB), regardless of readiness. After a process pause, timers can
//!   fire before I/O events arrive (`CA-7`, `FR-6`, `TR-8`, `AD-6`).
//! - Report unacknowledged bytes where the OS exposes them, and keep the kernel's unsent data small (`AD-6`).
//! - Coalesce consecutive batches where the OS allows it; see [`socket::Writer`].
//! - Shut down the write side and keep reading before it closes a connection (`TR-9`).
//!
//! # Adding an async runtime
//!
//! Implement [`Runtime`](runtime::Runtime) to get a client and a server that meet these requirements:
//!
//! ```
//! use ticketing_host::client::{Client, ClientBuilder};
//! use ticketing_host::runtime::Runtime;
//! use ticketing_proto::client::ConfigError;
//!
//! /// Creates a client whose background task runs on `R`.
//! fn connect<R: Runtime>(address: &str) -> Result<Client, ConfigError> {
//!     ClientBuilder::<R>::new().address(address).build()
//! }
//! ```
#![deny(unsafe_code)]

#[doc(hidden)]
pub mod calendar;
pub mod client;
pub mod clock;
#[cfg(unix)]
#[doc(hidden)]
pub mod identity;
#[doc(hidden)]
pub mod input;
pub mod names;
#[cfg(unix)]
#[doc(hidden)]
pub mod owner;
pub mod runtime;
pub mod server;
pub mod socket;
mod sync;
#[doc(hidden)]
pub mod thread;
#[cfg(feature = "tls")]
pub mod tls;
