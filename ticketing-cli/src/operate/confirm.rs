//! Confirmation prompts for administrative changes.

use std::env;
use std::io::{self, IsTerminal as _, Write as _};

use crate::exit::{Failure, SYSTEM};

/// Prompts on the terminal. Without a terminal, fails with the hint `otherwise`.
pub(super) fn is_confirmed(question: &str, otherwise: &str) -> Result<bool, Failure> {
    if !io::stdin().is_terminal() {
        return Err(Failure::usage(format_args!(
            "cannot prompt for confirmation without a terminal; {otherwise}"
        )));
    }
    let unanswered = |error| Failure::new(SYSTEM, format_args!("terminal I/O failed: {error}"));
    let mut stderr = io::stderr();
    write!(stderr, "{question} [y/N] ").map_err(unanswered)?;
    let mut answer = String::new();
    io::stdin().read_line(&mut answer).map_err(unanswered)?;
    Ok(matches!(answer.trim().to_ascii_lowercase().as_str(), "y" | "yes"))
}

/// Returns the operator's user name, for the server's audit log.
pub(super) fn operator() -> Option<String> {
    ["SUDO_USER", "USER", "LOGNAME"].into_iter().find_map(|name| env::var(name).ok())
}
