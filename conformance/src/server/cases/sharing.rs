//! The cases for `SHARING.md`. They run only if the server offers the feature.

pub(super) mod blockers;
pub(super) mod limits;
mod steps;
pub(super) mod watching;
