//! Helpers that the workspace's tests, benchmarks and fuzz targets share.
//!
//! This unpublished crate depends only on the core. Helpers that need sockets are in `ticketing-testkit`.
#![expect(missing_docs, reason = "used only by this workspace's tests")]

#[cfg(feature = "fuzz")]
pub mod actions;
#[cfg(feature = "tls")]
pub mod certificates;
pub mod counting;
pub mod frames;
#[cfg(feature = "fuzz")]
pub mod fuzz;
pub mod in_memory;
#[cfg(feature = "fuzz")]
pub mod lock_model;
pub mod messages;
pub mod ops;
pub mod random;
pub mod scopes;
pub mod storage;
#[cfg(feature = "tls")]
pub mod tls;
