//! The `ticketing` binary: lock server, command-line client and admin tool.

#![deny(unsafe_code)]

#[cfg(not(any(target_os = "linux", target_os = "macos")))]
compile_error!("the `ticketing` CLI requires Linux or macOS; the library crates are portable");

mod acquire;
mod align;
mod bench;
mod cli;
mod clock;
mod connection;
mod destination;
mod display;
mod dispositions;
mod exit;
mod habits;
mod json;
mod lock;
mod operate;
mod options;
mod packaging;
mod ping;
mod probe;
mod provision;
mod receipt;
mod release;
mod reload;
mod renew;
mod run;
mod serve;
mod services;
mod streams;
mod system;
mod tls;
mod who;
mod wrong_port;

use std::env;
use std::io::{self, Write as _};
use std::process::ExitCode;

use clap::{CommandFactory as _, FromArgMatches as _};
use ticketing_program::{CountingAllocator, KnownVariables, unless_closed};

use self::cli::{Cli, Command};
use self::exit::say;
use self::options::env_diagnostics;

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

fn main() -> ExitCode {
    let mut arguments = env::args_os().skip(1);
    // Internal subcommands, which `run` and its monitor use to start helper processes.
    match arguments.next() {
        Some(role) if role == run::monitor::MONITOR => return ExitCode::from(run::monitor::main(arguments)),
        Some(role) if role == run::monitor::IDLE => return ExitCode::from(run::monitor::idle()),
        Some(role) if role == run::start::START => return ExitCode::from(run::start::main(arguments)),
        _ => {}
    }
    let mut command = cli::command();
    let matches = command.try_get_matches_from_mut(env::args_os());
    let (cli, matches) = match matches.and_then(|matches| Ok((Cli::from_arg_matches(&matches)?, matches))) {
        Ok(parsed) => parsed,
        Err(mut error) => {
            let given: Vec<_> = env::args_os().collect();
            // Clap also returns `--help` and `--version` as errors.
            let variable = if error.use_stderr() {
                env_diagnostics::variable_at_fault(&Cli::command(), &error, &given)
            } else {
                None
            };
            habits::advise(&mut error, &given);
            env_diagnostics::show_plain_usage(Cli::command(), &mut error, given.into_iter());
            // Help goes to stdout and errors to stderr. If stderr is closed, the exit code still reports the
            // error.
            let printed = error.print().and_then(|()| io::stdout().flush());
            if !error.use_stderr()
                && let Err(failure) = unless_closed(printed)
            {
                say(format_args!("{}", failure.message));
                return ExitCode::from(failure.code);
            }
            if let Some(variable) = variable {
                say(format_args!("the value comes from the environment variable {variable}"));
            }
            return ExitCode::from(if error.use_stderr() { exit::USAGE } else { 0 });
        }
    };
    let variables = env_diagnostics::variables_read(&command, &matches);
    // A server logs these warnings instead.
    if !matches!(cli.command, Command::Serve(_)) {
        for warning in KnownVariables::of_client(variables.clone()).warnings(env::vars_os()) {
            say(format_args!("warning: {warning}"));
        }
    }
    let result = match &cli.command {
        Command::Serve(args) => Ok(serve::serve(args, variables)),
        Command::Reload(args) => reload::reload(args),
        Command::Run(args) => run::run(args),
        Command::Ping(args) => ping::ping(args),
        Command::Acquire(args) => acquire::acquire(args),
        Command::Renew(args) => renew::renew(args),
        Command::Release(args) => release::release(args),
        Command::Who(args) => who::who(args),
        Command::Bench(args) => bench::bench(args),
        Command::Completions(args) => packaging::completions(args, cli::command()),
        Command::Man(args) => packaging::man(args, cli::command()),
        Command::Locks(args) => operate::locks::locks(args),
        Command::Checkpoints(args) => operate::checkpoints::checkpoints(args),
        Command::Status(args) => operate::status::status(args),
        Command::Top(args) => operate::top::top(args),
        Command::Cluster(args) => operate::cluster::cluster(args),
    };
    ExitCode::from(result.unwrap_or_else(|failure| {
        say(format_args!("{}", failure.message));
        failure.code
    }))
}
