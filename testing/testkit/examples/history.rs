//! Checks a recorded client history for violations (see `ticketing_testkit::history`).
//!
//! ```console
//! $ cargo run -p ticketing-testkit -F tools --example history -- [--pictures DIR] FILE...
//! ```

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::BufReader;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;
use ticketing_testkit::history::events::Event;
use ticketing_testkit::history::{History, check, check_events, picture};

/// Checks a recorded client history. Exits 1 for a violation, and 2 if the history is unusable.
///
/// Each line is one JSON record, with times in nanoseconds and leases in seconds. The format is described in
/// testing/testkit/src/history/mod.rs.
#[derive(Parser)]
struct Arguments {
    /// Draw the first violation of each kind in this directory
    #[arg(long, value_name = "DIR")]
    pictures: Option<PathBuf>,
    /// The parts of one history. They must share a clock, as processes on one host do
    #[arg(required = true)]
    files: Vec<PathBuf>,
}

fn main() -> ExitCode {
    match run(&Arguments::parse()) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::from(2)
        }
    }
}

/// Returns whether the history is valid.
fn run(arguments: &Arguments) -> Result<bool, String> {
    let mut history = History::default();
    for path in &arguments.files {
        let before = history.operations.len() + history.events.len();
        let read = File::open(path).and_then(|file| history.read(BufReader::new(file)));
        read.map_err(|error| format!("{}: {error}", path.display()))?;
        if history.operations.len() + history.events.len() == before {
            return Err(format!("{} has no records", path.display()));
        }
    }
    history.validate()?;
    if let Some(directory) = &arguments.pictures {
        fs::create_dir_all(directory).map_err(|error| format!("{}: {error}", directory.display()))?;
    }
    let plain = check(&history.operations).inspect_err(|violation| println!("VIOLATION: {violation}"));
    let mut counts = BTreeMap::new();
    for breach in check_events(&history.events) {
        let count = counts.entry(breach.what).or_insert(0);
        *count += 1;
        if *count > 1 {
            continue;
        }
        println!("VIOLATION: {breach}");
        if let Some(directory) = &arguments.pictures {
            let path = directory.join(format!("violation-{}.svg", counts.len()));
            let written = fs::write(&path, picture(&breach, &history.events));
            written.map_err(|error| format!("{}: {error}", path.display()))?;
        }
    }
    for (what, count) in &counts {
        println!("{count} in all: {what}");
    }
    let Some(summary) = plain.ok().filter(|_| counts.is_empty()) else { return Ok(false) };
    let worked =
        history.events.iter().filter(|event| matches!(event, Event::Call(call) if call.work.is_some()));
    let operations = summary.operations + history.events.len();
    let grants = summary.grants + worked.count();
    if grants == 0 {
        return Err("the history has no grant, so it proves nothing".to_owned());
    }
    println!("{operations} operations, {grants} grants: no violations");
    Ok(true)
}
