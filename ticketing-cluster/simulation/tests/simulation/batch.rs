//! Runs many seeds on two threads.

use std::collections::BTreeMap;
use std::ops::Range;
use std::panic;
use std::sync::Mutex;
use std::thread;

use ticketing_simulation::plan::Plan;
use ticketing_simulation::tally::Tally as Count;
use ticketing_simulation::world::run;

const THREADS: usize = 2;

/// The combined results of many runs.
#[derive(Default)]
pub(crate) struct Tally {
    pub(crate) total: Count,
    /// The violations by seed.
    pub(crate) violations: BTreeMap<u64, String>,
}

/// Runs the seeds, and stops early once `is_enough` returns true.
pub(crate) fn run_all(seeds: Range<u64>, is_enough: impl Fn(&Tally) -> bool + Sync) -> Tally {
    let (seeds, tally) = (Mutex::new(seeds), Mutex::new(Tally::default()));
    let work = || {
        while let Some(seed) = { seeds.lock().expect("nothing panics with it").next() } {
            let report = panic::catch_unwind(|| run(&Plan::new(seed), false));
            let mut tally = tally.lock().expect("nothing panics with it");
            match report {
                Ok(report) => {
                    tally.total += report.tally;
                    tally.violations.extend(report.violation.map(|violation| (seed, violation)));
                }
                Err(_) => drop(tally.violations.insert(seed, "a panic".to_owned())),
            }
            if is_enough(&tally) {
                return;
            }
        }
    };
    thread::scope(|scope| (0..THREADS).for_each(|_| drop(scope.spawn(work))));
    tally.into_inner().expect("nothing panics with it")
}
