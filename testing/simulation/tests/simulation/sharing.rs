//! Mixed limits and watchers, under random faults and across failovers. Node 1 is the first leader.
//!
//! The oracle checks limits, slots and the replies to queries in every run.

use ticketing_simulation::job::Job;
use ticketing_simulation::plan::{Fault, Plan};
use ticketing_simulation::tally::Tally;

use crate::{job, ms, number, run_seeds, run_traced};

const SEEDS: u64 = 30;

fn reader(starts: u64, lease: u64, lasts: u64) -> Job {
    Job { limit: u16::MAX, ..job(starts, lease, lasts) }
}

/// The ways in which node 1 can fail.
fn failures(millis: u64) -> [Fault; 3] {
    let lasts = ms(millis);
    [
        Fault::Crash { node: 1, has_power: true, lasts },
        Fault::Freeze { node: 1, lasts },
        Fault::Partition { side: vec![1], lasts },
    ]
}

/// Every third seed has only failovers, so that the oracle can also check that no writer is overtaken.
fn plan(seed: u64) -> Plan {
    if seed % 3 == 2 { Plan::with_failovers(seed) } else { Plan::with_sharing(seed) }
}

#[test]
#[ignore = "runs 30 seeds"]
fn many_seeds() {
    let (first, count) = (number("SIM_SEED").unwrap_or(0), number("SIM_SEEDS").unwrap_or(SEEDS));
    let total = run_seeds(plan, first, count);
    println!("{count} seeds from {first}: {total:#?}");
    let Tally { concurrent_tickets, queries, restored_slots, leaderships, grants, shared_grants, .. } = total;
    let least =
        [concurrent_tickets / 5, queries / 50, restored_slots, leaderships / 3, grants - shared_grants];
    assert!(
        count < SEEDS || least.into_iter().min() >= Some(count),
        "the runs exercised too little: {total:#?}"
    );
}

#[test]
fn chosen_seed() {
    let tally = run_traced(&plan(number("SIM_SEED").unwrap_or(0))).tally;
    assert!(tally.shared_grants > 0 && tally.queries > 0, "{tally:?}");
}

/// `SH-4`: the gap at slot 1 exists only in the snapshots from which all nodes restart.
#[test]
fn slots_survive_a_restart_from_snapshots() {
    let holder = |starts, lasts| Job { limit: 3, ..job(starts, 15, lasts) };
    let mut jobs = vec![holder(2000, 12_000), holder(2200, 600), holder(2400, 12_000), holder(11_000, 0)];
    jobs.extend((0..4).map(|n| Job { key: "filler", ..job(3200 + 300 * n, 5, 0) }));
    let faults =
        (1..=3).map(|node| (ms(6000), Fault::Crash { node, has_power: false, lasts: ms(300) })).collect();
    let report =
        run_traced(&Plan { jobs, faults, watchers: 1, snapshot_after: 100, ..Plan::quiet(ms(9000)) });
    assert_eq!([0, 1, 2, 3].map(|job| report.timelines[&job].slot), [0, 1, 2, 1]);
    assert!(report.tally.restored_slots > 0 && report.timelines.values().all(|job| job.lost.is_none()));
}

/// `SH-2`, `XA-7`: readers arrive throughout the failover, and each would fit beside the first.
#[test]
#[ignore = "several simulated runs: .ci/full simulation"]
fn readers_do_not_overtake_a_writer_in_a_failover() {
    for failure in failures(4000) {
        let readers = (0..12).map(|n| reader(4010 + 250 * n, 5, 0));
        let jobs = [reader(2000, 20, 7000), job(2500, 5, 0)].into_iter().chain(readers).collect();
        let faults = vec![(ms(4000), failure)];
        let report = run_traced(&Plan { jobs, faults, jitter: ms(20), ..Plan::quiet(ms(9000)) });
        let writer = report.timelines[&1].granted;
        assert!((2..14).all(|reader| report.timelines[&reader].granted > writer), "{:?}", report.timelines);
    }
}

/// <https://github.com/etcd-io/etcd/issues/18163>: the key changes hands while its first leader is away.
#[test]
fn a_deposed_leader_shows_no_outdated_holder() {
    for failure in failures(2800) {
        let jobs = vec![job(2000, 10, 2100), job(2500, 10, 4000)];
        let faults = vec![(ms(4000), failure)];
        let report =
            run_traced(&Plan { jobs, faults, watchers: 2, has_pollers: true, ..Plan::quiet(ms(9000)) });
        assert!(report.tally.leaderships > 1 && report.tally.queries > 10, "{:?}", report.tally);
    }
}

/// <https://github.com/google/trillian/issues/1387>
#[test]
fn a_watcher_learns_of_an_expiry_without_a_successor() {
    let jobs = vec![Job { releases: false, ..job(2000, 5, 0) }];
    let faults = vec![(ms(3000), Fault::Transfer { to: 2 })];
    let report = run_traced(&Plan { jobs, faults, watchers: 1, ..Plan::quiet(ms(4000)) });
    assert_eq!(report.tally.queries, 3, "free, held and free");
    assert!(report.longest_overrun < ms(1000), "the lease expired {:?} late", report.longest_overrun);
}

/// `WA-3`
#[test]
fn peer_traffic_does_not_grow_with_the_number_of_watchers() {
    let [few, many] = [2, 100].map(|watchers| {
        let jobs = (0..8).map(|n| reader(2500 + 600 * n, 5, 300)).collect();
        let report = run_traced(&Plan { jobs, watchers, ..Plan::quiet(ms(8000)) });
        assert!(report.tally.queries >= 17 * watchers, "a watcher skipped a change: {:?}", report.tally);
        report.bytes_sent_to.values().sum::<u64>()
    });
    assert!(many < few + few / 10, "the nodes sent {few} bytes with 2 watchers, and {many} with 100");
}
