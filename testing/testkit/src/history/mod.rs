//! A linearizability checker for client histories of a lock service.
//!
//! A history is a list of [operations](Operation), each with its call and return times on one shared clock. A
//! history file has one JSON operation per line, in any order:
//!
//! ```text
//! {"client":3,"key":"k","began":1200,"ended":1900,"outcome":"granted","lease":30,"token":17}
//! {"client":3,"key":"k","began":2500,"ended":2700,"outcome":"released","token":17}
//! ```
//!
//! The history must be complete for its keys. Omitting a release or an indeterminate acquire can make a
//! correct service look wrong. Tokens must be unique and rise across all keys. A lease is in whole seconds, and
//! a hold may outlast it. `cargo run -p ticketing-testkit -F tools --example history -- FILE` checks a file.
//!
//! A history can instead have [`events`]: the calls of client libraries, with key sets, limits and jobs, and what
//! watches showed. [`check_events`] checks those.

pub mod events;
mod picture;
mod scoped;
#[cfg(test)]
mod tests;
mod validity;

use std::io::{self, BufRead};

use serde::de::Error as _;
pub use ticketing_conformance::history::{Fault, Operation, Outcome, Summary, Violation, check};

pub use self::picture::picture;
pub use self::scoped::{Breach, check_events};

/// The contents of a history file.
#[derive(Default, Debug)]
pub struct History {
    pub operations: Vec<Operation>,
    pub events: Vec<events::Event>,
}

impl History {
    /// Adds the records of a file with one JSON object per line.
    ///
    /// # Errors
    /// Returns I/O errors, and parse errors with their line number.
    pub fn read(&mut self, from: impl BufRead) -> io::Result<()> {
        for (number, line) in (1..).zip(from.lines()) {
            let line = line?;
            if !line.trim().is_empty() {
                self.add(&line).map_err(|error| {
                    // The parser sees one line at a time.
                    let message = error.to_string().replace(" at line 1 column ", " at column ");
                    io::Error::other(format!("line {number}: {message}"))
                })?;
            }
        }
        Ok(())
    }

    fn add(&mut self, line: &str) -> serde_json::Result<()> {
        let given: serde_json::Value = serde_json::from_str(line)?;
        if given.get("event").is_some() {
            self.events.push(serde_json::from_str(line)?);
            return Ok(());
        }
        let operation: Operation = serde_json::from_str(line)?;
        let used = serde_json::to_value(&operation)?;
        // Any other field is an annotation, but these would change the verdict.
        for field in ["keys", "limit", "slot", "token"] {
            if given.get(field).is_some_and(|value| !value.is_null()) && used.get(field).is_none() {
                return Err(serde_json::Error::custom(format!("this operation cannot have `{field}`")));
            }
        }
        self.operations.push(operation);
        Ok(())
    }
}

/// Reads the plain operations of a history.
///
/// # Errors
/// Fails like [`History::read`].
pub fn read(from: impl BufRead) -> io::Result<Vec<Operation>> {
    let mut history = History::default();
    history.read(from)?;
    Ok(history.operations)
}
