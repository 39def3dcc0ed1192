//! Compares the instructions and allocations of the core's hot paths with a baseline: `cargo run --profile fat -p
//! ticketing-counts`. Unlike times, these counts do not depend on the machine's load.
//!
//! The program fails if a count has risen, or if the [baseline](BASELINE) is from another compiler. After an
//! intended change, update it with `cargo run --profile fat -p ticketing-counts -- --renew` and commit it.

mod baseline;
mod client;
mod meter;
mod paths;

use std::fs;
use std::process::ExitCode;

use baseline::{Baseline, Change};
use meter::{Cost, Meter};
use ticketing_test_support::counting::Counting;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

/// The path of the baseline.
const BASELINE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/baseline.txt");
/// The compiler and target of this build.
const TOOLCHAIN: &str = env!("TOOLCHAIN");
/// The argument that runs the paths, in the child process under callgrind.
const WALK: &str = "--walk";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let done = match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        [] => meter::measure(WALK).and_then(compare),
        ["--renew"] => meter::measure(WALK).and_then(renew),
        [WALK] => {
            let mut meter = Meter::default();
            paths::walk(&mut meter);
            client::walk(&mut meter);
            Ok(())
        }
        _ => Err(format!("unexpected arguments {arguments:?}; the only option is --renew")),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(why) => {
            eprintln!("{why}");
            ExitCode::FAILURE
        }
    }
}

fn renew(costs: Vec<Cost>) -> Result<(), String> {
    let baseline = Baseline { toolchain: TOOLCHAIN.to_owned(), costs };
    print!("{baseline}");
    fs::write(BASELINE, baseline.to_string()).map_err(|error| format!("{BASELINE}: {error}"))
}

/// Prints each cost beside its baseline, and fails if one has risen.
fn compare(costs: Vec<Cost>) -> Result<(), String> {
    let text = fs::read_to_string(BASELINE).map_err(|error| format!("{BASELINE}: {error}"))?;
    let baseline: Baseline = text.parse()?;
    let is_comparable = baseline.toolchain == TOOLCHAIN;
    let mut risen = Vec::new();
    println!("instructions     before   allocations     before");
    for Cost { path, instructions, allocations } in costs {
        let Some(before) = baseline.cost_of(&path) else {
            println!("{instructions:12.1}          -  {allocations:12.2}          -  {path}");
            risen.push(format!("{path}: the baseline does not have it"));
            continue;
        };
        let changes = [(before.instructions, instructions), (before.allocations, allocations)];
        let changes = changes.map(|(before, now)| Change::of(before, now));
        let remark = match changes {
            _ if changes.contains(&Change::Risen) => "  RISEN",
            _ if changes.contains(&Change::Fallen) => "  fallen",
            _ => "",
        };
        println!(
            "{instructions:12.1} {:10.1}  {allocations:12.2} {:10.2}  {path}{remark}",
            before.instructions, before.allocations
        );
        if changes.contains(&Change::Risen) {
            risen.push(path);
        }
    }
    if !is_comparable {
        return Err(format!(
            "the baseline was measured with {}, but this is {TOOLCHAIN}; use that compiler, or pass --renew",
            baseline.toolchain
        ));
    }
    if risen.is_empty() {
        Ok(())
    } else {
        Err(format!("more than the baseline allows ({BASELINE}): {}", risen.join("; ")))
    }
}
