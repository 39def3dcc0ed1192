//! Runs many seeds on two threads.

use std::collections::BTreeMap;
use std::ops::Range;
use std::panic;
use std::sync::Mutex;
use std::thread;

use ticketing_simulation::plan::Plan;
use ticketing_simulation::tally::Tally;
use ticketing_simulation::world::run;

const THREADS: usize = 2;

/// The combined results of many runs.
#[derive(Default)]
pub(crate) struct Results {
    pub(crate) total: Tally,
    /// The violations by seed.
    pub(crate) violations: BTreeMap<u64, String>,
}

/// Runs the plan of each seed, and stops early once `is_enough` returns true.
pub(crate) fn run_all(
    plan: fn(u64) -> Plan,
    seeds: Range<u64>,
    is_enough: impl Fn(&Results) -> bool + Sync,
) -> Results {
    let (seeds, results) = (Mutex::new(seeds), Mutex::new(Results::default()));
    let work = || {
        while let Some(seed) = { seeds.lock().expect("the mutex is not poisoned").next() } {
            let report = panic::catch_unwind(|| run(&plan(seed), false));
            let mut results = results.lock().expect("the mutex is not poisoned");
            match report {
                Ok(report) => {
                    results.total += report.tally;
                    results.violations.extend(report.violation.map(|violation| (seed, violation)));
                }
                Err(_) => drop(results.violations.insert(seed, "a panic".to_owned())),
            }
            if is_enough(&results) {
                return;
            }
        }
    };
    thread::scope(|scope| (0..THREADS).for_each(|_| drop(scope.spawn(work))));
    results.into_inner().expect("the mutex is not poisoned")
}
