//! Scoped calls, jobs and advances under random faults. The last initial member brings a checkpoint of its own.

use ticketing_simulation::plan::Plan;
use ticketing_simulation::tally::Tally;

use crate::{number, run_seeds, run_traced};

const SEEDS: u64 = 30;

fn plan(seed: u64) -> Plan {
    Plan { runs_once: true, clients: 5, extended_clients: 4, snapshot_after: 1500, ..Plan::new(seed) }
}

#[test]
#[ignore = "runs 30 seeds"]
fn many_seeds() {
    let (first, count) = (number("SIM_SEED").unwrap_or(0), number("SIM_SEEDS").unwrap_or(SEEDS));
    let total = run_seeds(plan, first, count);
    println!("{count} seeds from {first}: {total:#?}");
    let Tally { numbers_run, numbers_skipped, failures_recorded, leaderships, snapshots, .. } = total;
    let least = [numbers_run, failures_recorded, leaderships / 3, snapshots];
    let rare = [numbers_skipped, total.scopes_succeeded, total.graces];
    assert!(
        count < SEEDS || least.into_iter().min() >= Some(count) && rare.into_iter().min() >= Some(count / 3),
        "the runs exercised too little: {total:#?}"
    );
}

#[test]
fn chosen_seed() {
    let tally = run_traced(&plan(number("SIM_SEED").unwrap_or(0))).tally;
    assert!(tally.numbers_run > 0, "{tally:?}");
}
