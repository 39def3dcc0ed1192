//! The cases for `EXTENSION.md`. They run only if the server offers the extension.

pub(super) mod acquires;
pub(super) mod connections;
pub(super) mod copies;
pub(super) mod frames;
pub(super) mod renewal;
pub(super) mod sets;
