//! Tests of the broker against a scripted server in virtual time.

mod certainty;
mod deadline;
mod extended;
mod failover;
mod links;
mod release;
mod release_routing;
mod rig;
