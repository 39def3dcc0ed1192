//! The clients through which the gateway reaches the leader: one for each credential in use.

mod client;
mod pool;
mod stream;

pub(crate) use client::Client;
pub(crate) use pool::Pool;
