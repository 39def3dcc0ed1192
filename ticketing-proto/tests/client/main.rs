//! The broker against a scripted server, in virtual time: what it sends, when, and what its callers learn.

mod carriers;
mod certainty;
mod deadline;
mod extended;
mod failover;
mod links;
mod release;
mod rig;
