//! Random runs with HTTP callers, whose requests are duplicated, delayed and abandoned.

use ticketing_simulation::plan::Plan;
use ticketing_simulation::world::run;

use crate::{number, run_seeds, run_traced};

const SEEDS: u64 = 30;

#[test]
#[ignore = "runs 30 seeds"]
fn many_seeds() {
    let (first, count) = (number("SIM_SEED").unwrap_or(0), number("SIM_SEEDS").unwrap_or(SEEDS));
    let total = run_seeds(Plan::with_http, first, count);
    println!("{count} seeds from {first}: {total:#?}");
    let least =
        [total.http_tickets, total.http_polls, total.http_refusals, total.http_cancels].into_iter().min();
    assert!(count < SEEDS || least >= Some(2 * count), "the runs exercised too little: {total:#?}");
}

#[test]
fn chosen_seed() {
    let plan = Plan::with_http(number("SIM_SEED").unwrap_or(0));
    let report = run_traced(&plan);
    assert!(report.tally.http_tickets >= plan.http_callers);
    assert_eq!(report.trace, run(&plan, false).trace, "the run is not reproducible");
}
