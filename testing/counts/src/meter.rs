//! Counts allocations directly, and instructions with callgrind, which identifies `counted` and `ended` by
//! name.

use std::env;
use std::ffi::OsString;
use std::fs;
use std::process::Command;

use ticketing_test_support::counting::allocations;

/// The number of runs, each with a different hash seed.
const RUNS: usize = 9;

/// The cost of one operation of a path.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Cost {
    pub(crate) path: String,
    pub(crate) instructions: f64,
    pub(crate) allocations: f64,
}

/// Counts allocations, and prints a line for each path.
#[derive(Default)]
pub(crate) struct Meter {
    allocations: usize,
}

impl Meter {
    /// Runs `act`, and counts it unless it is a warm-up.
    pub(crate) fn count_if(&mut self, is_counted: bool, mut act: impl FnMut()) {
        if is_counted {
            let before = allocations();
            counted(&mut act);
            self.allocations += allocations() - before;
        } else {
            act();
        }
    }

    /// Ends a path that ran `operations` times.
    pub(crate) fn end(&mut self, path: &str, operations: usize) {
        ended();
        println!("{}\t{operations}\t{path}", std::mem::take(&mut self.allocations));
    }
}

#[inline(never)]
fn counted(act: &mut dyn FnMut()) {
    act();
}

#[inline(never)]
fn ended() {
    std::hint::black_box(());
}

/// Returns the median costs of several runs. With a few seeds, the client's hash tables exceed the tolerance.
pub(crate) fn measure(walk: &str) -> Result<Vec<Cost>, String> {
    let runs = (0..RUNS).map(|run| measure_once(walk, run)).collect::<Result<Vec<_>, _>>()?;
    let medians = runs[0].iter().enumerate().map(|(index, first)| Cost {
        path: first.path.clone(),
        instructions: median(runs.iter().map(|costs| costs[index].instructions).collect()),
        allocations: median(runs.iter().map(|costs| costs[index].allocations).collect()),
    });
    Ok(medians.collect())
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// Runs this program under callgrind with the argument `walk`, and returns the costs. The profile is kept
/// beside the program for `callgrind_annotate`. `run` selects the hash seed.
fn measure_once(walk: &str, run: usize) -> Result<Vec<Cost>, String> {
    let program = env::current_exe().map_err(|error| format!("cannot locate this program: {error}"))?;
    let profile = program.with_extension("callgrind");
    let mut file = OsString::from("--callgrind-out-file=");
    file.push(&profile);
    let output = Command::new("valgrind")
        .args(["--tool=callgrind", "--combine-dumps=yes"])
        .args(["--toggle-collect=*::meter::counted", "--dump-before=*::meter::ended"])
        .args([&file, program.as_os_str()])
        .arg(walk)
        // hashbrown derives its seed from a stack address, which depends on the environment's size under valgrind.
        .env("STACK_PADDING", " ".repeat(64 * run))
        .output()
        .map_err(|error| format!("cannot start valgrind: {error}"))?;
    if !output.status.success() {
        return Err(format!("the run under valgrind failed: {}", String::from_utf8_lossy(&output.stderr)));
    }
    let seen = fs::read_to_string(&profile).map_err(|error| format!("{}: {error}", profile.display()))?;
    let totals = seen.lines().filter_map(|line| line.strip_prefix("totals: ")?.parse::<f64>().ok());
    let report = String::from_utf8_lossy(&output.stdout);
    let costs = report.lines().zip(totals).map(|(line, total)| cost(line, total));
    costs
        .collect::<Option<_>>()
        .ok_or_else(|| format!("callgrind counted nothing for one of these paths:\n{report}"))
}

/// Combines a line from the [`Meter`] with callgrind's instruction count.
fn cost(report: &str, instructions: f64) -> Option<Cost> {
    let mut parts = report.splitn(3, '\t');
    let allocations: f64 = parts.next()?.parse().ok()?;
    let operations: f64 = parts.next()?.parse().ok()?;
    let path = parts.next()?.to_owned();
    (instructions > 0.0).then(|| Cost {
        path,
        instructions: instructions / operations,
        allocations: allocations / operations,
    })
}
