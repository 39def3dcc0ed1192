//! Ticketing lock server and client for tokio.
//!
//! ```
//! use std::time::Duration;
//! use ticketing_tokio::{ClientBuilder, LockOptions, Secret, Server, ServerConfig, fresh_tokens};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let secret = Secret::new(*b"correct horse battery staple");
//! let server = Server::bind("127.0.0.1:0", ServerConfig::new(secret.clone(), fresh_tokens()?)).await?;
//! let address = server.local_addrs()[0].to_string();
//! tokio::spawn(server.serve());
//!
//! let client = ClientBuilder::new().address(address).secret(secret).build()?;
//! let options = LockOptions::new(Duration::ZERO).wait(Duration::from_secs(20));
//! client.with_lock(&["nightly-report"], &options, async |ticket| {
//!     // Do the work here. The protected resource should reject tokens lower than ticket.token().
//!     std::io::Result::Ok(())
//! }).await?;
//! # Ok(())
//! # }
//! ```
//!
//! The `tls` feature adds TLS to the client and the server; see the `tls` module.
#![forbid(unsafe_code)]

pub mod runtime;
#[cfg(feature = "tls")]
pub mod tls;

use runtime::Tokio;
#[doc(hidden)]
pub use ticketing_host::client::internal::{Job, Verdict, scheduler_zone};
pub use ticketing_host::client::{
    Acquiring, Call, Client, ClientClosed, InvalidJob, KeyWatch, LockError, LossWatch, OnceError,
    OnceOptions, OnceOutcome, Releasing, Ticket,
};
pub use ticketing_host::clock::now;
pub use ticketing_host::server::LocalStream;
pub use ticketing_host::server::{Earlier, LeadHandle, Record, ServerConfig, ServerHandle, fresh_tokens};
#[expect(deprecated, reason = "kept for compatibility")]
pub use ticketing_host::server::{ReloadHandle, ShutdownHandle};
pub use ticketing_proto::checkpoint::Checkpoint;
pub use ticketing_proto::client::{
    AcquireError, AcquireOptions, CallError, Cancelled, ConfigError, DEFAULT_MAX_IN_FLIGHT, Failure,
    InvalidLimit, LockOptions, Loss, ProtocolError, ReleaseError, Released, Stats, Unreached,
};
pub use ticketing_proto::histogram::Histogram;
pub use ticketing_proto::id::{Owner, RequestId, Token};
pub use ticketing_proto::key::{InvalidKey, Key};
pub use ticketing_proto::label::Label;
pub use ticketing_proto::limits::UnsupportedDuration;
pub use ticketing_proto::lock::{GateUsage, Holds, Left, Usage};
pub use ticketing_proto::server::{Credential, Credentials, InvalidCredential, Keyring};
pub use ticketing_proto::server::{HandshakeFailure, NotReady, Statistics, Wire, Wires};
pub use ticketing_proto::sharing::{Blocker, Holder, KeyState, Limit, Version};
pub use ticketing_proto::time::Instant;
pub use ticketing_proto::wire::auth::Secret;

/// Builds a [`Client`] whose background task runs on the current tokio runtime.
pub type ClientBuilder = ticketing_host::client::ClientBuilder<Tokio>;
/// A lock server on tokio.
pub type Server = ticketing_host::server::Server<Tokio>;
/// The lock server of a cluster node. The `ticketing-cluster` crate provides Raft replication.
pub type ClusterServer = ticketing_host::server::Server<Tokio, ticketing_proto::lock::Leader>;

/// Compiles the README's example as a doctest.
#[cfg(doctest)]
#[doc = include_str!("../../README.md")]
struct Readme;
