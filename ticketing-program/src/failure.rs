//! Fatal errors, exit codes and output to stdout.

use std::fmt;
use std::io::{self, Write as _};

/// Exit code for an invalid command line, environment or configuration.
pub const USAGE: u8 = 64;
/// Exit code for an internal error.
pub const INTERNAL: u8 = 70;
/// Exit code for an OS error, such as an address in use or a locked or unwritable state directory.
pub const SYSTEM: u8 = 71;

/// Returns the shell's exit code for termination by `signal`: 128 plus the signal number.
#[must_use]
pub fn by_signal(signal: i32) -> u8 {
    u8::try_from(128 + signal).unwrap_or(u8::MAX)
}

/// A fatal error with its exit code.
#[derive(Debug, PartialEq, Eq)]
pub struct Failure {
    /// The exit code.
    pub code: u8,
    /// The message to print to stderr.
    pub message: String,
}

impl Failure {
    /// Creates a failure with the given exit code.
    pub fn new(code: u8, message: impl fmt::Display) -> Self {
        Self { code, message: message.to_string() }
    }

    /// Creates a failure with the exit code [`USAGE`].
    pub fn usage(message: impl fmt::Display) -> Self {
        Self::new(USAGE, message)
    }

    /// Creates a failure with the exit code [`INTERNAL`].
    pub fn internal(message: impl fmt::Display) -> Self {
        Self::new(INTERNAL, message)
    }
}

/// Writes a command's result to stdout and flushes it. A reader that has closed its pipe, like `head`, is not an error.
///
/// # Errors
/// Fails with [`SYSTEM`] on any other error.
pub fn output(text: fmt::Arguments<'_>) -> Result<(), Failure> {
    unless_closed(try_report(text)).map(drop)
}

/// Like [`output`], for output whose loss the caller must handle.
///
/// # Errors
/// Returns the I/O error, including a broken pipe.
pub fn try_report(text: fmt::Arguments<'_>) -> io::Result<()> {
    let mut stdout = io::stdout().lock();
    stdout.write_fmt(text).and_then(|()| stdout.flush())
}

/// Takes the result of a write to stdout, and returns `false` if the reader has closed its pipe.
///
/// # Errors
/// Fails with [`SYSTEM`] on any other error.
pub fn unless_closed(written: io::Result<()>) -> Result<bool, Failure> {
    match written {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(false),
        Err(error) => Err(unwritable(&error)),
    }
}

fn unwritable(error: &io::Error) -> Failure {
    Failure::new(SYSTEM, format_args!("cannot write to standard output: {error}"))
}

/// Prints an informational line to stdout, ignoring write errors.
pub fn print_line(text: fmt::Arguments<'_>) {
    drop(writeln!(io::stdout(), "{text}"));
}
