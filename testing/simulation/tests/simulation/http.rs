//! Random runs with HTTP callers, whose requests are duplicated, delayed and abandoned.

use ticketing_simulation::plan::{Fault, Plan};
use ticketing_simulation::world::run;

use crate::{ms, number, run_seeds, run_traced};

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
#[ignore = "runs 30 seeds"]
fn many_seeds_with_batches() {
    let (first, count) = (number("SIM_SEED").unwrap_or(0), number("SIM_SEEDS").unwrap_or(SEEDS));
    let total = run_seeds(Plan::with_batches, first, count);
    println!("{count} seeds from {first}: {total:#?}");
    let least =
        [total.http_batches, total.http_tickets, total.http_polls, total.http_cancels].into_iter().min();
    assert!(least >= Some(2 * count), "the runs exercised too little: {total:#?}");
}

#[test]
fn chosen_seed() {
    let plan = Plan::with_http(number("SIM_SEED").unwrap_or(0));
    let report = run_traced(&plan);
    assert!(report.tally.http_tickets >= plan.http_callers);
    assert_eq!(report.trace, run(&plan, false).trace, "the run is not reproducible");
}

/// Node 3 resends the acquires that it has held for a while to each new leader.
#[test]
#[ignore = "runs 6 seeds"]
fn a_fast_clock_does_not_extend_the_deadline_of_a_resent_acquire() {
    let plan = |seed| {
        let transfers = (0..20).map(|n| (ms(4000 + 2000 * n), Fault::Transfer { to: 2 - n % 2 }));
        let faults =
            [(ms(3000), Fault::FastClock { node: 3, lasts: ms(60_000) })].into_iter().chain(transfers);
        Plan {
            seed,
            clients: 0,
            http_callers: 4,
            keys: 1,
            faults: faults.collect(),
            ..Plan::quiet(ms(44_000))
        }
    };
    let total = run_seeds(plan, 0, 6);
    assert!(total.http_tickets > 60 && total.transfers > 60, "{total:?}");
}

#[test]
#[ignore = "replays a seed of `many_seeds_with_batches`"]
fn chosen_seed_with_batches() {
    let plan = Plan::with_batches(number("SIM_SEED").unwrap_or(0));
    assert!(run_traced(&plan).tally.http_tickets >= plan.http_callers);
}
