//! The `ticketing-mio` binary: a lock server for minimal hosts.
#![forbid(unsafe_code)]

#[cfg(unix)]
mod options;
#[cfg(unix)]
mod serve;

use std::process::ExitCode;

#[cfg(unix)]
#[global_allocator]
static ALLOCATOR: ticketing_program::CountingAllocator = ticketing_program::CountingAllocator;

#[cfg(unix)]
fn main() -> ExitCode {
    let command = options::parse(std::env::args_os().skip(1), |name| std::env::var_os(name));
    let code = command.and_then(serve::execute);
    ExitCode::from(code.unwrap_or_else(|failure| ticketing_program::print_failure("ticketing-mio", &failure)))
}

#[cfg(not(unix))]
fn main() -> ExitCode {
    eprintln!("ticketing-mio: this binary requires Unix; on other systems, use the library's `Server`");
    ExitCode::FAILURE
}
