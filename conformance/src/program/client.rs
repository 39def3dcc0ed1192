//! The `client` subcommand.

use std::ffi::OsString;

use ticketing_conformance::client::{self, Program, Suite};

use crate::common::{Result, RunOptions};

/// Arguments of the `client` subcommand.
#[derive(clap::Args)]
pub(crate) struct Client {
    /// Command that starts the client's shim (run once per case)
    #[arg(value_name = "COMMAND", last = true, required_unless_present = "list")]
    command: Vec<OsString>,
    /// Test a client of the HTTP API
    #[arg(long)]
    http: bool,
    #[command(flatten)]
    run: RunOptions,
}

impl Client {
    pub(crate) fn run(self) -> Result {
        if let Some(code) = self.run.list(if self.http { client::http_cases() } else { client::cases() })? {
            return Ok(code);
        }
        let subject: Vec<_> = self.command.iter().map(|word| word.to_string_lossy()).collect();
        let subject = subject.join(" ");
        let mut command = self.command.into_iter();
        let name = command.next().unwrap_or_default();
        let new_suite = if self.http { Suite::http } else { Suite::new };
        let suite = new_suite(Program::new(name, command))
            .subject(subject)
            .select(self.run.selection())
            .known_gaps(self.run.gaps()?)
            .strict(self.run.strict)
            .require(self.run.require.clone())
            .timeout(self.run.timeout())
            .tolerance(self.run.tolerance()?)
            .seed(self.run.seed());
        self.run.finish(&suite.run())
    }
}
