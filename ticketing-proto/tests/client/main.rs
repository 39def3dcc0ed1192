//! The broker against a scripted server, in virtual time: what it sends, when, and what its callers learn.

mod carriers;
mod certainty;
mod deadline;
mod failover;
mod links;
mod release;
mod rig;
