//! The subcommands that use the admin API (`ticketing serve --admin`).

pub(crate) mod args;
pub(crate) mod checkpoints;
pub(crate) mod cluster;
mod confirm;
mod details;
mod diagnostics;
mod endpoint;
mod history;
mod keys;
pub(crate) mod locks;
mod narrow;
mod screen;
pub(crate) mod status;
mod table;
#[cfg(test)]
mod tests;
pub(crate) mod top;
