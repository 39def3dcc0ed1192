//! Clusters in simulated time, under random faults and in fixed scenarios.
//!
//! `cargo test --workspace --test simulation -- --ignored` runs many seeds and the mutation tests.
//!
//! | Variable | Effect |
//! | --- | --- |
//! | `SIM_SEEDS` | Number of seeds that `many_seeds` runs (default 60, and 30 in the other modules) |
//! | `SIM_SEED` | First seed of `many_seeds`, and the seed that `chosen_seed` traces (default 0) |
//! | `SIM_LOG` | Makes `chosen_seed` and the scenarios print the nodes' logs too |

mod bad_links;
mod batch;
mod checkpoints;
mod defects;
mod extension;
mod forwarding;
mod http;
mod mutants;
mod overload;
mod scenarios;
mod second_faults;
mod sharing;
mod slow_paths;

// The core's mutants are shared with the core's own simulation.
#[path = "../../../planted/src/bugs.rs"]
mod core_mutants;
#[path = "../../../planted/src/planting.rs"]
#[expect(dead_code, reason = "seed limits apply only to the core's simulation")]
mod planting;

use std::env;
use std::time::Duration;

use ticketing_simulation::job::Job;
use ticketing_simulation::plan::Plan;
use ticketing_simulation::tally::Tally;
use ticketing_simulation::world::{Report, run};

const SEEDS: u64 = 60;

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// `lease` is in seconds, and the other times are in milliseconds.
fn job(starts: u64, lease: u64, lasts: u64) -> Job {
    Job {
        key: "job",
        limit: 1,
        starts: ms(starts),
        lease,
        lasts: ms(lasts),
        releases: true,
        outage: ms(0)..ms(0),
    }
}

fn number(variable: &str) -> Option<u64> {
    let text = env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable} must be a number, not {text:?}")))
}

/// Runs a plan, prints its events, and asserts that no invariant was violated.
fn run_traced(plan: &Plan) -> Report {
    println!("{plan:?}");
    if env::var_os("SIM_LOG").is_some() {
        // Another test may have installed the subscriber.
        drop(tracing_subscriber::fmt().without_time().with_ansi(false).try_init());
    }
    let report = run(plan, true);
    println!("{report:?}");
    assert!(report.violation.is_none(), "{:?}", report.violation);
    report
}

fn run_seeds(plan: fn(u64) -> Plan, first: u64, count: u64) -> Tally {
    let batch::Results { total, violations } =
        batch::run_all(plan, first..first + count, |results| !results.violations.is_empty());
    assert!(violations.is_empty(), "{violations:?}; to replay a seed, run `chosen_seed` with SIM_SEED");
    total
}

#[test]
fn few_seeds() {
    let total = run_seeds(Plan::new, 1, 4);
    assert!(total.grants > 0 && total.crashes > 0, "{total:?}");
}

#[test]
#[ignore = "runs 60 seeds"]
fn many_seeds() {
    let (first, count) = (number("SIM_SEED").unwrap_or(0), number("SIM_SEEDS").unwrap_or(SEEDS));
    let total = run_seeds(Plan::new, first, count);
    println!("{count} seeds from {first}: {total:#?}");
    if count >= SEEDS {
        let least =
            [total.grants / 8, total.expiries, total.unknown / 2, total.leaderships / 3, total.crashes];
        let least = least.into_iter().chain([5 * total.snapshots, total.transfers, 2 * total.member_changes]);
        let least = least.chain([total.renewals, total.resumes, total.refused_logs]);
        assert!(total.suspects > 0, "no follower campaigned against a leader on a bad link: {total:#?}");
        assert!(least.min() >= Some(count), "the runs exercised too little: {total:#?}");
    }
}

#[test]
fn chosen_seed() {
    let plan = Plan::new(number("SIM_SEED").unwrap_or(0));
    assert_eq!(run_traced(&plan).trace, run(&plan, false).trace, "the run is not reproducible");
}

#[test]
#[ignore = "runs 10 seeds twice"]
fn runs_are_reproducible() {
    for seed in 0..10 {
        let plan = if seed % 3 == 0 { Plan::new(seed) } else { Plan::with_forwarding(seed) };
        let [first, second] = [(); 2].map(|()| run(&plan, false).trace);
        assert_eq!(first, second, "seed {seed}");
    }
}
