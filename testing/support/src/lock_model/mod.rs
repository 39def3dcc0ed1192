//! Naive models of the lock table, and the drivers that compare the real table with them.

mod checker;
pub mod extended;
mod extended_naive;
mod history;
pub mod naive;
mod reply;
pub mod run;
