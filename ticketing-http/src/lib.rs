//! An HTTP and JSON gateway to a Ticketing server or cluster, for Unix. `docs/http-api.md` describes the API.
//!
//! The gateway contains no lock logic. It passes each request to a sans-IO
//! [`Broker`](ticketing_proto::client::Broker), which resumes it across leader changes. Each credential in use has
//! its own brokers for renewals and releases, so that they never queue behind acquires and watches. Brokers
//! authenticate with the caller's bearer token, so the leader applies the same access rules as for any other client.
//!
//! Implement [`Backend`] to connect the brokers to the leader, then call [`Gateway::start`].
#![cfg(unix)]
#![forbid(unsafe_code)]

mod access;
mod backend;
mod batch;
mod capacity;
mod connection;
mod deadline;
mod eager;
mod exchange;
mod fields;
#[cfg(fuzzing)]
#[doc(hidden)]
pub mod fuzzing;
mod gateway;
mod json;
mod limits;
mod locks;
mod metrics;
mod polls;
mod problem;
mod reply;
mod request;
mod routes;
mod state;
mod upstream;

pub use access::Access;
pub use backend::{Backend, Connecting, Transport};
pub use gateway::Gateway;
pub use ticketing_host::server::{RejectedBy, Rejection};

/// The sans-IO request handling, for the cluster simulation.
#[doc(hidden)]
pub mod internal {
    pub use crate::batch::{Batch, Results};
    pub use crate::deadline::PeerTime;
    pub use crate::problem::Problem;
    pub use crate::request::Operation;
}
