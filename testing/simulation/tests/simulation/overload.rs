//! Open-loop load on peer links of 1 Mbit/s. Node 1 is the first leader.

use std::ops::Range;

use ticketing_simulation::job::Job;
use ticketing_simulation::load::{Kind, Load};
use ticketing_simulation::plan::{Fault, Plan};
use ticketing_simulation::world::{Report, run};

use crate::{job, ms, number};

const BYTES_PER_SECOND: u64 = 125_000;
/// The seconds in which the load runs.
const LOADED: Range<u64> = 3..17;

fn load(kind: Kind, rate: u32, key_len: usize) -> Load {
    let during = ms(1000 * LOADED.start)..ms(1000 * LOADED.end);
    Load { kind, rate, during, key_len, wait: ms(2000), awaits_first_reply: false }
}

/// Runs the loads beside three quiet holders with leases of `lease` seconds, and checks that each keeps its lock. One
/// is connected to the leader, and the others reach it through node 3.
fn run_beside_quiet_holders(lease: u64, loads: Vec<Load>, faults: Vec<Fault>) -> Report {
    let holder = |key| Job { key, ..job(2000, lease, 1000 * LOADED.end - 2000) };
    let plan = Plan {
        seed: number("SIM_SEED").unwrap_or(0),
        jobs: vec![holder("forwarded"), holder("direct")],
        forwarded_clients: 1,
        http_jobs: vec![holder("http")],
        loads,
        bytes_per_second: Some(BYTES_PER_SECOND),
        snapshot_after: usize::MAX,
        faults: faults.into_iter().map(|fault| (ms(5000), fault)).collect(),
        ..Plan::quiet(ms(1000 * LOADED.end))
    };
    let report = run(&plan, false);
    println!("{report:?}");
    assert_eq!(report.violation, None);
    for number in 0..3 {
        let holder = &report.timelines[&number];
        assert!(holder.lost.is_none() && holder.renewed.len() >= 2, "holder {number}: {holder:?}");
    }
    report
}

/// Returns the confirmed operations in each second, from `first` until the load ends.
fn confirmed_from(report: &Report, first: usize) -> &[u32] {
    &report.confirmed[first..LOADED.end as usize]
}

#[test]
fn batched_renewals_recover_within_5_s_of_a_stall() {
    const RATE: u32 = 2100;
    let lasts = ms(3000);
    let stall = vec![Fault::Cut { from: 3, to: 1, lasts }, Fault::Cut { from: 1, to: 3, lasts }];
    let report = run_beside_quiet_holders(10, vec![load(Kind::HttpRenewals { node: 3 }, RATE, 8)], stall);
    assert_eq!(report.confirmed[6..8], [0, 0], "the link did not stall");
    let recovered = confirmed_from(&report, 13);
    assert!(recovered.iter().all(|&count| count >= RATE * 95 / 100), "{:?}", report.confirmed);
    let bytes_per_renewal = report.bytes_sent_to[&1] as f64 / report.tally.renewals as f64;
    let utilization = f64::from(RATE) * bytes_per_renewal / BYTES_PER_SECOND as f64;
    assert!((0.75..0.85).contains(&utilization), "the load uses {utilization} of the link; adjust its rate");
}

#[test]
fn manual_renewals_of_many_clients_recover_within_5_s_of_a_stall() {
    const CALLERS: u32 = 16;
    const RATE: u32 = 150;
    let links = [(1, 2), (2, 1), (1, 3), (3, 1), (2, 3), (3, 2)];
    let stall = links.map(|(from, to)| Fault::Cut { from, to, lasts: ms(3000) });
    let report =
        run_beside_quiet_holders(10, vec![load(Kind::Renewals, RATE, 16); CALLERS as usize], stall.into());
    let recovered = confirmed_from(&report, 13);
    assert!(recovered.iter().all(|&count| count >= CALLERS * RATE * 9 / 10), "{:?}", report.confirmed);
}

#[test]
fn quiet_holders_keep_their_locks_at_five_times_the_capacity_for_acquires() {
    // The log has each key twice, in a grant and in a release.
    const KEY_LEN: usize = 100;
    const CAPACITY: u32 = 500;
    const CALLERS: usize = 24;
    let kinds =
        [Kind::BaseAcquires, Kind::ExtendedAcquires { through: None }, Kind::HttpAcquires { node: 3 }];
    let loads = kinds.into_iter().cycle().take(CALLERS);
    let loads = loads.map(|kind| load(kind, 5 * CAPACITY / CALLERS as u32, KEY_LEN)).collect();
    let report = run_beside_quiet_holders(3, loads, Vec::new());
    let confirmed = confirmed_from(&report, 5);
    let mean = confirmed.iter().sum::<u32>() / confirmed.len() as u32;
    assert!((CAPACITY * 8 / 10..CAPACITY * 12 / 10).contains(&mean), "{:?}", report.confirmed);
}

/// `XO-3`
#[test]
fn short_waits_use_the_capacity_in_an_overload() {
    const CAPACITY: u32 = 500;
    const CALLERS: u32 = 100;
    let load = load(Kind::ExtendedAcquires { through: None }, 3 * CAPACITY / CALLERS, 100);
    let loads = vec![Load { wait: ms(1000), ..load }; CALLERS as usize];
    let report = run_beside_quiet_holders(10, loads, Vec::new());
    assert!(
        confirmed_from(&report, 5).iter().all(|&count| count >= CAPACITY * 8 / 10),
        "{:?}",
        report.confirmed
    );
}

#[test]
fn quiet_holders_keep_their_locks_when_an_overload_builds_up_gradually() {
    const CALLERS: u64 = 50;
    let kinds =
        [Kind::BaseAcquires, Kind::ExtendedAcquires { through: None }, Kind::HttpAcquires { node: 3 }];
    let loads = (0..CALLERS).zip(kinds.into_iter().cycle()).map(|(caller, kind)| {
        let mut load = load(kind, 50, 100);
        load.during.start += ms(200 * caller);
        load
    });
    let report = run_beside_quiet_holders(10, loads.collect(), Vec::new());
    assert!(!report.failures.is_empty(), "the load was within the capacity");
}
