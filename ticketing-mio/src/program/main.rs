//! The `ticketing-mio` binary: a lock server for minimal hosts.
#![forbid(unsafe_code)]

#[cfg(unix)]
mod options;
#[cfg(unix)]
mod serve;

use std::process::ExitCode;

#[cfg(unix)]
fn main() -> ExitCode {
    use std::io::{self, Write as _};

    let command = options::parse(std::env::args_os().skip(1), |name| std::env::var_os(name));
    ExitCode::from(command.and_then(serve::execute).unwrap_or_else(|failure| {
        // A closed stderr must not change the exit code.
        drop(io::stderr().write_all(format!("ticketing-mio: {}\n", failure.message).as_bytes()));
        failure.code
    }))
}

#[cfg(not(unix))]
fn main() -> ExitCode {
    eprintln!("ticketing-mio: this binary requires Unix; on other systems, use the library's `Server`");
    ExitCode::FAILURE
}
