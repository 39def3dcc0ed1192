//! How many instructions and allocations the core's hot paths take, against what they took when somebody last looked:
//! `cargo run --release -p ticketing-counts`. Both are the same on a busy machine, as times are not.
//!
//! It fails if one has risen. Whoever means that, or has made something cheaper, renews the [baseline](BASELINE) with
//! `cargo run --release -p ticketing-counts -- --renew` and commits it. Other compilers make other instructions, so a
//! baseline is judged only by the one that made it; a new one renews it.

mod baseline;
#[path = "../../tests/support/counting.rs"]
#[expect(dead_code, reason = "it is the tests', which ask for more")]
mod counting;
#[path = "../../benches/support/in_memory.rs"]
mod in_memory;
mod meter;
mod paths;

use std::fs;
use std::process::ExitCode;

use baseline::{Baseline, Change};
use meter::{Cost, Meter};

/// Where the baseline is.
const BASELINE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/baseline.txt");
/// The compiler that has made this program, and its target.
const TOOLCHAIN: &str = env!("TOOLCHAIN");
/// The argument of the process that is counted.
const WALK: &str = "--walk";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let done = match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        [] => meter::measure(WALK).and_then(judge),
        ["--renew"] => meter::measure(WALK).and_then(renew),
        [WALK] => {
            paths::walk(&mut Meter::default());
            Ok(())
        }
        _ => Err(format!("{arguments:?}: there is --renew, and nothing else")),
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

/// Says how all costs stand to the baseline, and which of them have risen.
fn judge(costs: Vec<Cost>) -> Result<(), String> {
    let text = fs::read_to_string(BASELINE).map_err(|error| format!("{BASELINE}: {error}"))?;
    let baseline: Baseline = text.parse()?;
    let is_judged = baseline.toolchain == TOOLCHAIN;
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
    if !is_judged {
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
