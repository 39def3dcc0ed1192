//! Tests of the broker against a scripted server in virtual time.

mod carriers;
mod certainty;
mod deadline;
mod extended;
mod failover;
mod links;
mod release;
mod rig;
