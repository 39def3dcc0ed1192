//! Command-line arguments.

use clap::{Parser, Subcommand};

use crate::client::Client;
use crate::common::Table;
use crate::server::Server;

/// Test a server or client for conformance to the Ticketing protocol
///
/// Exit codes: 0 on success; 1 if a MUST case (with --strict, any case) failed or was inconclusive, a required
/// feature is missing, no case passed, or a known gap is stale; 2 on a usage error or if a report cannot be
/// written; 3 if the implementation could not be tested at all.
#[derive(Parser)]
#[command(version)]
pub(crate) struct Args {
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Subcommand)]
pub(crate) enum Command {
    /// Test a running server or cluster
    Server(Box<Server>),
    /// Test a client library through its shim
    Client(Box<Client>),
    /// Print the cases that cover each clause of the specification
    Table(Table),
}
