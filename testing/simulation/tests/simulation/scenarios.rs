//! Fixed scenarios on slow networks and disks. Node 1 bootstraps the cluster and is its first leader.

use ticketing_simulation::plan::{Fault, Plan};

use crate::{job, ms, run_traced};

/// The oracle checks that every applied entry is durable on a quorum.
#[test]
fn a_restarted_follower_acknowledges_only_synced_entries() {
    let faults = vec![
        (ms(4000), Fault::Crash { node: 3, has_power: true, lasts: ms(5000) }),
        (ms(5000), Fault::SlowDisk { node: 2, sync_time: ms(2000)..=ms(8000), lasts: ms(3000) }),
        (ms(5700), Fault::Crash { node: 2, has_power: true, lasts: ms(50) }),
    ];
    // The second grant is the only entry in flight at the crash. A later entry would force a sync.
    let jobs = vec![job(4500, 30, 0), job(5200, 30, 0)];
    let report = run_traced(&Plan { jobs, faults, election_timeout: ms(3000), ..Plan::quiet(ms(9000)) });
    assert!(report.tally.unsynced_restarts > 0, "node 2 had nothing in its page cache");
}

/// The followers receive the grants, but the leader no longer hears from them, so its successor commits those.
#[test]
fn an_acquire_that_outlasts_its_leader_is_indeterminate() {
    let cut = |from| (ms(4000), Fault::Cut { from, to: 1, lasts: ms(10_000) });
    let report = run_traced(&Plan { clients: 6, faults: vec![cut(2), cut(3)], ..Plan::quiet(ms(20_000)) });
    assert!(report.tally.unknown > 0, "{:?}", report.tally);
}

fn assert_serves(plan: &Plan) {
    let tally = run_traced(plan).tally;
    assert!(tally.tickets >= 8 && tally.unknown == 0 && tally.leaderships == 1, "{tally:?}");
}

#[test]
fn serves_at_a_200_ms_round_trip() {
    assert_serves(&Plan { latency: ms(100), ..Plan::quiet(ms(12_000)) });
}

#[test]
fn serves_at_450_ms_per_fsync() {
    assert_serves(&Plan { sync_time: ms(450)..=ms(450), ..Plan::quiet(ms(25_000)) });
}

/// The only client cycles through leases of 2 to 7 s, and a commit takes at least 2.5 s.
#[test]
fn a_base_grant_that_expires_before_its_commit_is_busy() {
    let slow = |node| (ms(6000), Fault::SlowDisk { node, sync_time: ms(2500)..=ms(2500), lasts: ms(60_000) });
    let faults = vec![slow(2), slow(3)];
    let report =
        run_traced(&Plan { clients: 1, faults, election_timeout: ms(4000), ..Plan::quiet(ms(50_000)) });
    assert!(report.tally.expired_grants > 0, "{:?}", report.tally);
}

#[test]
fn a_follower_catches_up_on_3_mb_at_4_mbit_per_second() {
    let faults = vec![
        (ms(3000), Fault::Crash { node: 3, has_power: true, lasts: ms(7000) }),
        (ms(3100), Fault::Burst { bytes: 3_000_000 }),
        (ms(9000), Fault::Throttle { bytes_per_second: 500_000, lasts: ms(20_000) }),
    ];
    let report = run_traced(&Plan { faults, snapshot_after: usize::MAX, ..Plan::quiet(ms(20_000)) });
    assert!(report.lag_when_calm <= 5, "a follower is {} entries behind", report.lag_when_calm);
    let sent = report.bytes_sent_to[&3];
    assert!((3_000_000..3_500_000).contains(&sent), "node 3 was sent {sent} bytes");
}

#[test]
fn leases_expire_on_time_while_a_node_restarts_every_2_s() {
    let restart =
        |n: u64| (ms(4000 + 2000 * n), Fault::Crash { node: n % 3 + 1, has_power: true, lasts: ms(200) });
    let faults = (0..28).map(restart).collect();
    // One contended key: a hold without waiters is removed only by the next request or sweep.
    let report = run_traced(&Plan { faults, keys: 1, abandon_percent: 100, ..Plan::quiet(ms(60_000)) });
    assert!(report.tally.expiries >= 5, "{:?}", report.tally);
    assert!(report.longest_overrun < ms(1500), "a lease expired {:?} late", report.longest_overrun);
}
