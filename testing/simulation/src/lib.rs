//! A deterministic simulation of a Ticketing cluster.
//!
//! Nodes, disks, links, clients and an operator run on one thread in simulated time, so a [`plan::Plan`]
//! fully determines a run. The nodes are the real `ticketing-cluster` crate, with storage, randomness,
//! blocking work and the network injected, and `ticketing-server` connects each to its lock server. Only the
//! tasks that move bytes between a connection and the core are replaced, because the real ones read the OS clock.

mod balancer;
mod caller;
mod client;
mod clock;
mod disk;
mod frontend;
mod gateway;
mod host;
pub mod job;
mod link;
pub mod load;
mod model;
mod network;
mod node;
mod operator;
mod oracle;
mod pipe;
pub mod plan;
mod random;
mod server;
pub mod tally;
pub mod world;
