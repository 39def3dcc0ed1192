//! The lock client that the subcommands share: it plans, acquires, renews and releases, and reports the result.

pub(crate) mod acquire;
pub(crate) mod args;
mod blocker;
pub(crate) mod client;
mod longest;
mod outage;
pub(crate) mod plan;
mod progress;
pub(crate) mod report;
pub(crate) mod request;
pub(crate) mod signals;
mod unusable;
