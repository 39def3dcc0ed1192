//! The top-level command-line definition.

use clap::{Arg, CommandFactory as _, Parser, Subcommand};

use crate::acquire::AcquireArgs;
use crate::bench::args::BenchArgs;
use crate::operate::args::{LocksArgs, StatusArgs, TopArgs};
use crate::operate::checkpoints::args::CheckpointsArgs;
use crate::operate::cluster::args::ClusterArgs;
use crate::options::flags::{PingArgs, ServeArgs};
use crate::packaging::{CompletionsArgs, ManArgs};
use crate::release::ReleaseArgs;
use crate::reload::ReloadArgs;
use crate::renew::RenewArgs;
use crate::run::args::RunArgs;
use crate::who::WhoArgs;

/// Ticketing, a lock service: named locks with leases and fencing tokens.
#[derive(Parser, Debug)]
#[command(
    name = "ticketing",
    version,
    long_version = LONG_VERSION,
    max_term_width = 100,
    after_long_help = EXIT_CODES
)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    Serve(Box<ServeArgs>),
    Run(Box<RunArgs>),
    Acquire(AcquireArgs),
    Renew(RenewArgs),
    Release(ReleaseArgs),
    Who(WhoArgs),
    Ping(PingArgs),
    Locks(LocksArgs),
    Checkpoints(CheckpointsArgs),
    Status(StatusArgs),
    Top(TopArgs),
    Cluster(ClusterArgs),
    Reload(ReloadArgs),
    Bench(BenchArgs),
    Completions(CompletionsArgs),
    Man(ManArgs),
}

/// Returns the command-line definition, with environment variables listed in `--help` but not in `-h`.
pub(crate) fn command() -> clap::Command {
    fn shorten(command: clap::Command) -> clap::Command {
        command.mut_args(move_variable_to_long_help).mut_subcommands(shorten)
    }
    shorten(Cli::command())
}

fn move_variable_to_long_help(argument: Arg) -> Arg {
    let help = argument.get_long_help().or(argument.get_help());
    let Some((variable, help)) = argument.get_env().zip(help) else { return argument };
    let help = format!("{help}\n\n[env: {}]", variable.display());
    argument.hide_env(true).long_help(help)
}

const EXIT_CODES: &str = "\
All subcommands exit with 64 for invalid arguments, environment or configuration,
and with 70 for an internal error. See `ticketing COMMAND --help` for other codes.";

/// The output of `--version`.
const LONG_VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), "\ncommit: ", env!("BUILD_COMMIT"));

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        command().debug_assert();
    }

    #[test]
    fn the_secret_is_never_an_argument() {
        let command = Cli::command();
        for subcommand in command.get_subcommands() {
            for argument in subcommand.get_arguments() {
                assert_ne!(argument.get_long(), Some("secret"), "{}", subcommand.get_name());
                assert_ne!(
                    argument.get_env().and_then(|name| name.to_str()),
                    Some(ticketing_program::SECRET_VARIABLE),
                    "clap would print its value"
                );
            }
        }
    }
}
