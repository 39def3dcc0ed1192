//! Clients that know only one address, so that followers forward them. Node 1 is the first leader.

use std::time::Duration;

use ticketing_simulation::plan::{Fault, Plan};
use ticketing_simulation::world::run;

use crate::{job, ms, number, run_seeds, run_traced};

const SEEDS: u64 = 30;

#[test]
#[ignore = "runs 30 seeds"]
fn many_seeds() {
    let (first, count) = (number("SIM_SEED").unwrap_or(0), number("SIM_SEEDS").unwrap_or(SEEDS));
    let total = run_seeds(Plan::with_forwarding, first, count);
    println!("{count} seeds from {first}: {total:#?}");
    let least = [total.forwarded_grants / 3, total.renewals, total.resumes, total.crashes].into_iter().min();
    assert!(count < SEEDS || least >= Some(count), "the runs exercised too little: {total:#?}");
}

#[test]
fn chosen_seed() {
    let seed = number("SIM_SEED");
    let plan = Plan::with_forwarding(seed.unwrap_or(0));
    let report = run_traced(&plan);
    assert!(seed.is_some() || report.tally.forwarded_grants > 0);
    assert_eq!(report.trace, run(&plan, false).trace, "the run is not reproducible");
}

/// Checks that a holder behind node 3 keeps its lock for two leases, and that a waiter behind node 2 then gets it.
/// Returns the number of forwarded grants.
fn assert_served(fault: Option<Fault>) -> u64 {
    let report = run_traced(&Plan {
        jobs: vec![job(2000, 10, 20_000), job(3000, 10, 0)],
        forwarded_clients: 2,
        faults: fault.into_iter().map(|fault| (ms(5000), fault)).collect(),
        ..Plan::quiet(ms(22_000))
    });
    let [holder, waiter] = [0, 1].map(|number| &report.timelines[&number]);
    assert!(holder.lost.is_none() && holder.renewed.len() >= 2, "{holder:?}");
    assert!(waiter.granted > Some(ms(22_000)) && report.tally.grants == 2, "{report:?}");
    report.tally.forwarded_grants
}

#[test]
fn followers_forward_grants_and_renewals() {
    assert_eq!(assert_served(None), 2);
}

#[test]
fn a_forwarded_holder_outlasts_a_frozen_leader() {
    assert_served(Some(Fault::Freeze { node: 1, lasts: Duration::from_secs(60) }));
}

#[test]
#[ignore = "several simulated runs: .ci/full simulation"]
fn a_forwarded_holder_outlasts_other_failures() {
    let (lasts, briefly) = (Duration::from_secs(60), ms(1500));
    for fault in [
        Fault::Transfer { to: 2 },
        Fault::Transfer { to: 3 },
        Fault::Shutdown { node: 1, lasts },
        Fault::Crash { node: 1, has_power: true, lasts },
        Fault::Crash { node: 1, has_power: false, lasts },
        Fault::Partition { side: vec![1], lasts },
        Fault::Shutdown { node: 3, lasts: briefly },
        Fault::Crash { node: 3, has_power: true, lasts: briefly },
        Fault::Partition { side: vec![3], lasts: briefly },
    ] {
        assert_served(Some(fault));
    }
}
