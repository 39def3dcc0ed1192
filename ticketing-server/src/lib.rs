//! Runs a Ticketing server inside your program: a standalone server or a cluster node, with the HTTP and admin
//! APIs. `ticketing serve` is built on this crate. It requires Unix.
//!
//! ```
//! use std::time::Duration;
//! use ticketing_server::Server;
//! use ticketing_tokio::{AcquireOptions, ClientBuilder};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! // By default, the server listens on a free loopback port and keeps its locks in memory.
//! let server = Server::builder().option("max-keys", "1000").start()?;
//!
//! let client = ClientBuilder::new().address(server.addr().to_string()).build()?;
//! let ticket = client.acquire("nightly-report", AcquireOptions::new(Duration::from_secs(5))).await?;
//! ticket.release().await?;
//!
//! server.shut_down().await?;
//! # Ok(())
//! # }
//! ```
//!
//! Each server has its own threads, so a process can run several. Starting one needs no async runtime, and the
//! async methods of [`Server`] work on any executor.
//!
//! The crate leaves the process to you. It handles no signals, reads no options from the environment, prints
//! nothing, and logs through [`tracing`] without installing a subscriber. It does not raise the open file limit
//! either, so keep `max-connections` and `http-max-connections` well below that limit. Nor does it refuse
//! work when the process's memory is short.
//!
//! The crate enables the `ring` provider of rustls. If your program also uses rustls, see
//! [`ticketing_proto::tls`] for how to select its provider.
#![cfg(unix)]
#![forbid(unsafe_code)]

mod advice;
mod builder;
mod config;
mod error;
mod hooks;
mod http;
mod lifecycle;
mod local;
mod node;
mod profile;
mod restart;
mod server;
mod wiring;

pub use ticketing_cluster::{ClusterConfig, NodeAddresses, NodeHandle, Security};
pub use ticketing_tokio::{NotReady, Secret, Wire};

pub use self::builder::Builder;
pub use self::error::{Error, ErrorKind};
pub use self::server::Server;

/// The parts that only the CLI and the cluster simulation need.
#[doc(hidden)]
pub mod internal {
    pub use crate::advice::{QueriedNode, findings, has_expired, majority, tolerance, unhealthy};
    pub use crate::config::Config;
    pub use crate::node::{ClusterSource, Membership};
    pub use crate::server::{sample, start};
    pub use crate::wiring::{LockServer, attach, run};
}
