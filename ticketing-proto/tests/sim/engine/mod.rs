//! A deterministic simulation of many clients and one server over faulty links. The seed determines every
//! byte of a run. An oracle decodes the traffic independently, and checks it and the callers' results.

mod app;
pub(crate) mod batch;
mod checkpoints;
mod client;
mod clock;
mod event;
pub(crate) mod extended;
mod facts;
mod faults;
mod generator;
mod invariants;
mod link;
mod locks;
mod marks;
mod oracle;
mod plan;
mod run;
pub(crate) mod scopes;
mod server;
mod sets;
mod shrink;
mod wire;
mod world;

pub(crate) use facts::CallNo;
pub(crate) use oracle::Watch;
pub(crate) use plan::{IDEAL, Network, Plan, Setting};
pub(crate) use run::run;
pub(crate) use world::{Transport, World};
