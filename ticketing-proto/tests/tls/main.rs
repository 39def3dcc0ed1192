//! TLS in the client and the server: errors, delivery tracking and certificate rotation. The peer is plain
//! rustls or this crate's other side.

#[path = "../support/certificates.rs"]
mod certificates;
mod config;
mod delivery;
mod honesty;
mod keys;
mod noise;
mod pieces;
mod reasons;
mod renewal;
mod rig;
mod unsent;
mod wrong_protocol;
