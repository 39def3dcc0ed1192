//! TLS in the client and the server: errors, delivery tracking and certificate rotation. The peer is plain
//! rustls or this crate's other side.

mod config;
mod delivery;
mod fragmentation;
mod keys;
mod noise;
mod partial_writes;
mod rotation;
mod unsent;
mod verification;
mod wrong_protocol;
