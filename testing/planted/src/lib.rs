//! A copy of `ticketing-proto` with injected mutants, of which at most one is active.
//!
//! `build.rs` generates it from the core's sources and the lists of mutants, so the core contains no trace of
//! them. The simulation and the lock model run against this copy and must detect each mutant.

include!(concat!(env!("OUT_DIR"), "/src/root.rs"));
include!(concat!(env!("OUT_DIR"), "/src/mismatches.rs"));

pub mod bugs;
pub mod extended;
pub mod holders;
pub mod modelled;
pub mod planted;
pub mod planting;
pub mod scopes;
