//! The clients through which the gateway reaches the leader: one for each credential in use.

mod client;
mod driver;
mod pool;

pub(crate) use client::{Client, Pending};
pub(crate) use pool::Pool;
