//! Checks a recorded client history for violations (see `ticketing_testkit::history`).
//!
//! ```console
//! $ cargo run -p ticketing-testkit --example history -- FILE...
//! ```
//!
//! Multiple files are merged into one history. They must share a clock, as processes on one host do.

use std::env;
use std::fs::File;
use std::io::BufReader;
use std::process::ExitCode;

use ticketing_testkit::history::{check, read};

fn main() -> ExitCode {
    let mut history = Vec::new();
    for path in env::args().skip(1) {
        match File::open(&path).and_then(|file| read(BufReader::new(file))) {
            Ok(part) => history.extend(part),
            Err(error) => {
                eprintln!("{path}: {error}");
                return ExitCode::from(2);
            }
        }
    }
    match check(&history) {
        Ok(summary) => {
            println!("{} operations, {} grants: no violations", summary.operations, summary.grants);
        }
        Err(violation) => {
            println!("VIOLATION: {violation}");
            return ExitCode::FAILURE;
        }
    }
    ExitCode::SUCCESS
}
