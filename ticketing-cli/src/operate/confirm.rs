//! Asking whoever is about to change something.

use std::env;
use std::io::{self, IsTerminal as _, Write as _};

use crate::exit::{Failure, SYSTEM};

/// Asks on the terminal. `otherwise` says how it goes without one.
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

/// Who asks for something, for the server's log.
pub(super) fn operator() -> Option<String> {
    ["SUDO_USER", "USER", "LOGNAME"].into_iter().find_map(|name| env::var(name).ok())
}
