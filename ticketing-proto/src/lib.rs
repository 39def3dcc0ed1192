//! The sans-IO core of Ticketing, a lock service with leases and fencing tokens.
//!
//! The client and server are state machines: bytes and time go in, bytes and events come out. The caller
//! provides sockets, clocks, randomness and threads, or uses an adapter such as `ticketing-tokio`. The crate
//! is `no_std` with `alloc`. Clause IDs such as `FR-5` refer to `conformance/SPEC.md` in the repository.
//!
//! # Getting started
//!
//! | To build | Start with | Program in `examples/embedding` |
//! | --- | --- | --- |
//! | A client | [`Broker`](client::Broker) and its [event loop](client#event-loop) | `embassy-client` |
//! | A job that runs once per number | [`Scope::job`](client::Scope::job), driven on a broker | `std-job` |
//! | A server | [`Server`](server::Server) | `embassy-server` |
//! | A durable server | A `Server` and [`Hub::restore`](server::Hub::restore) | `std-server` |
//! | A server with several threads or completion-based I/O | A [`Hub`](server::Hub), and one [`Connection`](server::Connection) per socket | `compio-server` |
//! | A lock table without a protocol | [`Table`](lock::Table) and its [example](lock#example) | |
//!
//! A broker acquires, renews and releases locks. A [`Scope`](client::Scope) runs your work under a lock, and signals it
//! to stop before the lock can pass on. The [example](#example) below connects a client and a server.
//!
//! [`wire`] has the parser and the encoder, and [`tls`] encrypts connections with the `tls` feature.
//!
//! # Embedding
//!
//! All state machines follow the same conventions:
//!
//! - `handle_*` methods take network and timer input, and `poll_*` methods return output. `None` means idle.
//! - The first argument is the caller's current [`Instant`](time::Instant). Time that goes backwards is
//!   clamped.
//! - After each input, drain events and output, check `poll_timeout`, and wait. Other orders can waste work
//!   but are safe.
//! - **Report every write**, even of zero bytes, before polling for more output or dropping the connection.
//!   The count determines whether a request may have been sent and whether a grant was delivered.
//! - With completion-based I/O (io_uring, DMA), input and timeouts may be handled while a write is
//!   outstanding. Before dropping the connection, cancel the write and report its result, or it counts as
//!   delivered. Use a [`server::Hub`] for this, because a [`server::Server`] drops connections itself.
//! - Input may be split or merged at any boundary. End of stream is a separate call and never completes a
//!   frame.
//! - Each call does bounded work, with three exceptions. [`lock::Table`] describes two. The third is that the
//!   client resizes a hash map in one step.
//! - No network input causes a panic.
//! - No result depends on hash map iteration order.
//!
//! # Host requirements
//!
//! - **A monotonic clock.** A client's clock must advance during suspend (`CD-5`). Round deadlines up for a
//!   coarse timer, or it will fire early repeatedly. Pass the actual time, and process available input before
//!   timeouts (`CA-7`).
//! - **Secure randomness** for each accepted connection's 32-byte nonce (`AU-6`), the hash seed, the first
//!   token ([`TokenRange::fresh`](lock::TokenRange::fresh), `FI-8`) and the client's jitter seed.
//! - **A transport** that sends small frames immediately (`TR-1`) and detects dead peers (`TR-11`). On a
//!   server, keep its send buffer small: on Linux, set `TCP_NOTSENT_LOWAT` to
//!   a quarter of [`MAX_UNSENT`](limits::MAX_UNSENT). Bytes that it accepts count as delivered (`OP-7`)
//!   and escape back-pressure (`AD-5`, `AD-6`).
//! - **Storage,** if a server must be safe across restarts. See [`server::Hub::restore`].
//! - **Fair scheduling.** Read at most [`READ_BUFFER_LEN`](limits::READ_BUFFER_LEN) bytes at a time, and
//!   yield to other connections after a few reads.
//!
//! # Example
//!
//! This example connects a client and a server in memory. The second acquire waits while the first renews its
//! lock, and is granted after the release.
//!
//! ```
//! use core::time::Duration;
//! use ticketing_proto::client::{Broker, BrokerConfig, Event, LockOptions};
//! use ticketing_proto::id::{ConnectionId, Token};
//! use ticketing_proto::lock::TokenRange;
//! use ticketing_proto::server::{Server, ServerConfig};
//! use ticketing_proto::time::Instant;
//! use ticketing_proto::wire::auth::Secret;
//!
//! /// Carries bytes both ways until neither side has any. A connection is a pair of ids here.
//! fn carry(now: Instant, client: &mut Broker, server: &mut Server, wires: &mut Vec<[ConnectionId; 2]>) {
//!     loop {
//!         while let Some(event) = client.poll_event() {
//!             if let Event::Connect { connection, .. } = event {
//!                 let nonce = [connection.value() as u8; 32]; // in production: fresh random bytes
//!                 let peer = server.accept(now, nonce).expect("below the connection limit");
//!                 client.handle_connected(now, connection);
//!                 wires.push([connection, peer]);
//!             }
//!         }
//!         while server.poll_event().is_some() {} // a real loop writes, reads and closes here
//!         let mut is_idle = true;
//!         for &[here, there] in wires.iter() {
//!             let mut bytes = Vec::new();
//!             if client.poll_transmit(now, here, &mut bytes) {
//!                 client.handle_transmitted(now, here, bytes.len()); // this transport takes everything
//!                 server.handle_data(now, there, &bytes);
//!                 is_idle = false;
//!             }
//!             bytes.clear();
//!             if server.poll_transmit(there, &mut bytes) {
//!                 server.handle_transmitted(now, there, bytes.len());
//!                 client.handle_data(now, here, &bytes);
//!                 is_idle = false;
//!             }
//!         }
//!         if is_idle {
//!             return;
//!         }
//!     }
//! }
//!
//! let start = Instant::ORIGIN;
//! let secret = Secret::new(*b"correct horse battery staple");
//! let token = |value| Token::new(value).expect("not 0");
//! let mut server = Server::new(
//!     start,
//!     ServerConfig::new(
//!         secret.clone(),
//!         TokenRange { next: token(7), last: token(u64::MAX) },
//!         [1, 2], // in production: random and secret
//!     ),
//! )?;
//! // Renewal needs the extended protocol on both sides. `Broker::new` would use only the base protocol.
//! server.change(start, |hub| hub.offer_extension(true));
//! let config = BrokerConfig { secret, ..BrokerConfig::new(["db-locks:5225"], 3) };
//! let seed = [4; 32]; // in production: random and secret
//! let mut client = Broker::with_extension(start, config, seed)?;
//! let mut wires = Vec::new();
//!
//! // The work needs at least 10 s of the lease, which is 30 s by default.
//! // With `LockOptions::renewing()`, the broker would renew by itself, in `handle_timeout`.
//! let options = LockOptions::new(Duration::from_secs(10)).wait(Duration::from_secs(5)).renewable();
//! let first = client.acquire_with(start, &["nightly-report"], &options)?;
//! let second = client.acquire_with(start, &["nightly-report"], &options)?;
//! carry(start, &mut client, &mut server, &mut wires);
//!
//! let grant = client.claim(start, first).expect("it was answered")?;
//! assert_eq!(grant.token, token(7));
//! assert!(client.claim(start, second).is_none(), "it waits");
//!
//! let later = start + Duration::from_secs(2);
//! let renewal = client.renew(later, &grant.key, grant.token, None);
//! carry(later, &mut client, &mut server, &mut wires);
//!
//! // The 30 s lease counts from when the renewal was sent, minus 0.1% for clock drift.
//! let valid_until = client.claim_renew(renewal).expect("it was answered")?;
//! assert_eq!(valid_until, later + Duration::from_millis(29_970));
//!
//! client.release(later, &grant.key, grant.token);
//! carry(later, &mut client, &mut server, &mut wires);
//!
//! let next = client.claim(later, second).expect("granted after the release")?;
//! assert!(next.token > grant.token, "tokens increase");
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # Fuzzing
//!
//! To fuzz the parser, install `cargo-fuzz` and run `RUSTC_BOOTSTRAP=1 cargo fuzz run decode` in the
//! repository's `ticketing-proto` directory. The `arbitrary` feature implements `Arbitrary` for messages,
//! keys, durations and limits, for use in your own targets.
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;
#[cfg(feature = "std")]
extern crate std;

#[doc(hidden)]
pub mod address;
#[cfg(feature = "arbitrary")]
mod arbitrary;
pub mod checkpoint;
pub mod client;
pub mod histogram;
pub mod id;
pub mod key;
pub mod label;
pub mod limits;
pub mod lock;
mod scan;
pub mod server;
pub mod sharing;
pub mod time;
pub mod tls;
mod window;
pub mod wire;
