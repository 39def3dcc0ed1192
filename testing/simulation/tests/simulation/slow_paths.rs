//! Disks and links that become slower under a load that they can carry. Node 1 is the first leader.

use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};
use std::time::Duration;

use ticketing_simulation::job::Job;
use ticketing_simulation::load::{Kind, Load};
use ticketing_simulation::plan::{Fault, Plan};
use ticketing_simulation::world::{Report, run};

use crate::{job, ms, number};

/// When the path changes.
const CHANGE: Duration = ms(4000);
/// When a steady load runs.
const LOADED: Range<Duration> = ms(3000)..ms(13_000);
const FOREVER: Duration = ms(60_000);
const ROUTES: [Kind; 4] = [
    Kind::ExtendedAcquires { through: None },
    Kind::ExtendedAcquires { through: Some(3) },
    Kind::HttpAcquires { node: 1 },
    Kind::HttpAcquires { node: 3 },
];

fn try_locks(kind: Kind, rate: u32, during: Range<Duration>) -> Load {
    Load { kind, rate, during, key_len: 16, wait: Duration::ZERO, awaits_first_reply: false }
}

fn slow_disks(at: Duration, sync_time: &RangeInclusive<Duration>, lasts: Duration) -> Vec<(Duration, Fault)> {
    (1..=3).map(|node| (at, Fault::SlowDisk { node, sync_time: sync_time.clone(), lasts })).collect()
}

fn plan(loads: Vec<Load>, faults: Vec<(Duration, Fault)>, ends: Duration) -> Plan {
    Plan {
        seed: number("SIM_SEED").unwrap_or(0),
        clients: 0,
        loads,
        faults,
        snapshot_after: usize::MAX,
        ..Plan::quiet(ends)
    }
}

/// Runs a plan, and checks that no acquire of its loads fails and that no hold is lost.
fn run_without_failures(plan: &Plan) -> Report {
    let report = run(plan, false);
    println!("{:?}: {:?}, {:?}", plan.loads[0], report.failures, report.confirmed);
    assert_eq!(report.violation, None);
    assert_eq!(report.tally.leaderships, 1);
    assert_eq!(report.failures, BTreeMap::new());
    report
}

/// Checks a load on each route. A batch may be answered before its commit, so this counts the committed grants.
fn assert_granted(rate: u32, wait: Duration, faults: &[(Duration, Fault)]) {
    for kind in ROUTES {
        // As in the overload benchmark, TCP loads come from many clients. One client has at most 1,024 acquires in
        // flight, and a forwarded connection carries 16 KiB in each round trip.
        let callers = if matches!(kind, Kind::ExtendedAcquires { .. }) { 20 } else { 1 };
        let load = Load { wait, awaits_first_reply: true, ..try_locks(kind, rate / callers, LOADED) };
        let loads = vec![load; callers as usize];
        let report = run_without_failures(&plan(loads, faults.to_vec(), LOADED.end + ms(3000)));
        let offered = u64::from(rate) * (LOADED.end - LOADED.start).as_secs();
        assert!(report.tally.grants >= offered * 95 / 100, "{} of {offered}", report.tally.grants);
    }
}

#[test]
fn holds_are_kept_when_fsync_slows_to_600_ms() {
    let routes = [
        Kind::HttpHolds { node: 3 },
        Kind::HttpHolds { node: 1 },
        Kind::Holds { through: None },
        Kind::Holds { through: Some(3) },
    ];
    for kind in routes {
        let load = try_locks(kind, 1000, ms(2000)..ms(4500));
        let faults = slow_disks(ms(6000), &(ms(600)..=ms(600)), FOREVER);
        let report = run_without_failures(&plan(vec![load], faults, ms(22_000)));
        assert_eq!(report.confirmed.iter().sum::<u32>(), 2500);
    }
}

#[test]
fn holds_are_kept_through_a_failover_at_300_ms_per_fsync() {
    for kind in [Kind::HttpHolds { node: 3 }, Kind::Holds { through: None }] {
        let load = try_locks(kind, 1000, ms(2000)..ms(4500));
        let mut faults = slow_disks(ms(5000), &(ms(300)..=ms(300)), FOREVER);
        faults.push((ms(8000), Fault::Crash { node: 1, has_power: true, lasts: FOREVER }));
        let report = run(&plan(vec![load], faults, ms(20_000)), false);
        assert_eq!(report.violation, None);
        assert_eq!(report.tally.grants, 2500);
        assert_eq!(report.failures, BTreeMap::new(), "{kind:?}");
    }
}

#[test]
fn try_locks_recover_within_5_s_of_a_stall_of_a_slow_disk() {
    const RATE: u32 = 200;
    let load = try_locks(Kind::HttpAcquires { node: 1 }, RATE, ms(3000)..ms(18_000));
    let changes = [(4000, 250), (7000, 1500), (7700, 250)];
    let faults = changes.map(|(at, sync_time)| slow_disks(ms(at), &(ms(sync_time)..=ms(sync_time)), FOREVER));
    let report = run(&plan(vec![load], faults.concat(), ms(18_000)), false);
    assert_eq!(report.violation, None);
    let confirmed: u32 = report.confirmed[13..18].iter().sum();
    assert!(confirmed >= 5 * RATE * 9 / 10, "{:?}", report.confirmed);
}

#[test]
fn try_locks_succeed_when_fsync_slows_to_250_ms() {
    assert_granted(1000, Duration::ZERO, &slow_disks(CHANGE, &(ms(250)..=ms(250)), FOREVER));
}

#[test]
fn try_locks_succeed_when_only_a_distant_follower_remains() {
    let by = ms(140);
    let faults = [
        (ms(2000), Fault::SlowLink { from: 1, to: 3, by, lasts: FOREVER }),
        (ms(2000), Fault::SlowLink { from: 3, to: 1, by, lasts: FOREVER }),
        (CHANGE, Fault::Freeze { node: 2, lasts: FOREVER }),
    ];
    assert_granted(2000, Duration::ZERO, &faults);
}

#[test]
fn try_locks_succeed_when_fsync_varies_up_to_600_ms() {
    assert_granted(1000, Duration::ZERO, &slow_disks(CHANGE, &(ms(0)..=ms(600)), FOREVER));
}

#[test]
fn short_waits_succeed_when_fsync_slows_to_600_ms() {
    assert_granted(1000, ms(1000), &slow_disks(CHANGE, &(ms(600)..=ms(600)), FOREVER));
}

#[test]
fn waiters_that_arrive_during_a_slow_fsync_keep_their_order() {
    // The larger burst exceeds the leader's window.
    for callers in [1, 5] {
        let burst = try_locks(ROUTES[0], 6000, CHANGE..CHANGE + ms(100));
        let faults = slow_disks(CHANGE, &(ms(700)..=ms(700)), ms(100));
        // The last job arrives first.
        let jobs: Vec<Job> = (0..6).map(|index| job(4400 - 50 * index, 10, 100)).collect();
        let report = run_without_failures(&Plan { jobs, ..plan(vec![burst; callers], faults, ms(8000)) });
        let mut served: Vec<u64> = (0..6).collect();
        served.sort_by_key(|index| report.timelines[index].granted.expect("every job gets the lock"));
        assert_eq!(served, [5, 4, 3, 2, 1, 0]);
    }
}

/// Each stall ends the leader's epoch, but it serves its clients in between. An election would outlast their leases.
#[test]
fn short_leases_are_kept_when_all_links_stall_together() {
    let faults = stalls_of_all_links(2500, 60_000);
    let acquires = Load { wait: ms(5000), ..try_locks(ROUTES[0], 20, ms(3000)..ms(58_000)) };
    for loads in [vec![acquires], Vec::new()] {
        let holders = [("a", 2000), ("b", 2500), ("c", 3000)];
        let jobs = holders.map(|(key, starts)| Job { key, ..job(starts, 5, 55_000) }).into();
        let report = run(&Plan { jobs, ..plan(loads, faults.clone(), ms(60_000)) }, false);
        assert_eq!(report.violation, None);
        assert!(report.tally.leaderships > 15, "the epochs were not short: {:?}", report.tally);
        for number in 0..3 {
            let holder = &report.timelines[&number];
            assert!(holder.granted.is_some() && holder.lost.is_none(), "holder {number}: {holder:?}");
        }
    }
}

/// Neither the quiet start nor the expiry of an abandoned hold is a reason for an election.
#[test]
fn short_leases_are_kept_after_a_quiet_start_when_all_links_stall_every_few_seconds() {
    for period in [4500, 5000, 5500, 6000] {
        for abandoned_at in [50_000, 51_500, 53_000] {
            let holder = job(40_000, 5, 30_000);
            let abandoned = Job { key: "abandoned", releases: false, ..job(abandoned_at, 5, 100) };
            let faults = stalls_of_all_links(period, 72_000);
            let report =
                run(&Plan { jobs: vec![holder, abandoned], ..plan(Vec::new(), faults, ms(72_000)) }, false);
            assert_eq!(report.violation, None);
            assert!(report.tally.leaderships > 10 && report.tally.expiries > 0, "{:?}", report.tally);
            let holder = &report.timelines[&0];
            assert!(
                holder.granted.is_some() && holder.lost.is_none(),
                "every {period} ms, {abandoned_at}: {holder:?}"
            );
        }
    }
}

/// Returns faults that delay every link by 80 ms, and stall all of them for 1.2 s in each `period` until `end`.
fn stalls_of_all_links(period: usize, end: u64) -> Vec<(Duration, Fault)> {
    let links = [(1, 2), (2, 1), (1, 3), (3, 1), (2, 3), (3, 2)];
    let stall = |at| links.map(|(from, to)| (ms(at), Fault::Cut { from, to, lasts: ms(1200) }));
    let delays = links.map(|(from, to)| (CHANGE, Fault::SlowLink { from, to, by: ms(80), lasts: ms(end) }));
    let stalls = (4000..end).step_by(period).flat_map(stall);
    delays.into_iter().chain(stalls).collect()
}
