//! The clients through which the gateway reaches the leader: one for each credential and lane in use.

mod client;
mod pool;
mod stream;

pub(crate) use client::Client;
pub(crate) use pool::Pool;

/// The requests that share a client, and with it the connections to the leader and their flow control.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lane {
    /// Renewals, releases, cancels and advances.
    Holds,
    /// Acquires and watches, whose replies can fill a connection for seconds.
    Other,
}
