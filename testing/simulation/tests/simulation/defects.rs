//! Fixed scenarios with damaged disks, bad clocks and half-broken networks. Node 1 is the first leader.

use std::time::Duration;

use ticketing_simulation::job::Job;
use ticketing_simulation::plan::{Defect, Fault, Plan};

use crate::{job, ms, run_traced};

/// Runs a plan and returns when its last job was granted the lock.
fn last_grant(plan: &Plan) -> Duration {
    let timelines = run_traced(plan).timelines;
    timelines[&(plan.jobs.len() as u64 - 1)].granted.expect("the job was not granted")
}

#[test]
fn a_node_that_lost_synced_entries_forms_no_quorum_with_an_outdated_one() {
    let faults = vec![
        (ms(3000), Fault::Crash { node: 3, has_power: true, lasts: ms(3000) }),
        (ms(5900), Fault::Crash { node: 1, has_power: true, lasts: ms(8000) }),
        (ms(5900), Fault::DamageLog { node: 2, changes: 5, lasts: ms(8000) }),
    ];
    let jobs = vec![job(5000, 60, 15_000), job(7000, 60, 0)];
    assert!(last_grant(&Plan { jobs, faults, ..Plan::quiet(ms(15_000)) }) > ms(20_000));
}

/// The first job takes a 30 s lease at 5 s, and the second waits for it. Leadership moves to node 2 at 12 s.
fn assert_lease_is_exact(fault: Fault) {
    assert_lease_is_exact_after(vec![(ms(6000), fault)]);
}

fn assert_lease_is_exact_after(mut faults: Vec<(Duration, Fault)>) {
    faults.push((ms(12_000), Fault::Transfer { to: 2 }));
    let jobs = vec![Job { releases: false, ..job(5000, 30, 9000) }, job(7000, 30, 0)];
    let granted = last_grant(&Plan { jobs, faults, ..Plan::quiet(ms(20_000)) });
    assert!((ms(35_000)..ms(36_000)).contains(&granted), "granted at {granted:?}");
}

#[test]
fn a_bad_clock_on_another_member_does_not_shorten_a_lease() {
    assert_lease_is_exact(Fault::ClockJump { node: 3, by: ms(100_000) });
    assert_lease_is_exact(Fault::FastClock { node: 3, lasts: ms(10_000) });
}

#[test]
fn a_clock_jump_before_a_node_becomes_the_leader_does_not_shorten_a_lease() {
    assert_lease_is_exact(Fault::ClockJump { node: 2, by: ms(100_000) });
}

/// Each step is too small to be taken for a jump.
#[test]
fn a_fast_clock_before_a_node_becomes_the_leader_does_not_shorten_a_lease() {
    let step = |n: u64| (ms(6000 + 100 * n), Fault::ClockJump { node: 2, by: ms(200) });
    assert_lease_is_exact_after((0..30).map(step).collect());
}

/// Nodes 3 and 4 cannot compare their clocks with a leader's, so each overstates the hold's age by 5 s. Node 2 gets the
/// report of node 3 after its own clock has jumped. It gets that of node 4 after node 3 has exited, when the leader
/// changes.
#[test]
fn successive_fast_clocks_do_not_confirm_each_other() {
    let cut = |at, (from, to)| (ms(at), Fault::Cut { from, to, lasts: ms(6000) });
    let mut faults = Vec::from([(1, 3), (3, 1)].map(|link| cut(6000, link)));
    faults.push((ms(6000), Fault::FastClock { node: 3, lasts: ms(4000) }));
    faults.push((ms(8500), Fault::ClockJump { node: 2, by: ms(1000) }));
    faults.push((ms(9900), Fault::Crash { node: 3, has_power: true, lasts: ms(60_000) }));
    faults.extend([(1, 4), (4, 1), (5, 4), (4, 5)].map(|link| cut(10_500, link)));
    faults.push((ms(10_500), Fault::FastClock { node: 4, lasts: ms(5000) }));
    faults.push((ms(13_000), Fault::Transfer { to: 5 }));
    faults.push((ms(18_000), Fault::Transfer { to: 2 }));
    let jobs = vec![Job { releases: false, ..job(5000, 30, 9000) }, job(7000, 30, 0)];
    let report = run_traced(&Plan { nodes: 5, jobs, faults, ..Plan::quiet(ms(22_000)) });
    assert_eq!([report.tally.crashes, report.tally.transfers], [2, 2]);
    let granted = report.timelines[&1].granted.expect("the job was not granted");
    assert!((ms(35_000)..ms(36_000)).contains(&granted), "granted at {granted:?}");
}

#[test]
fn a_pause_before_a_node_becomes_the_leader_does_not_extend_a_lease() {
    assert_lease_is_exact(Fault::Freeze { node: 2, lasts: ms(3000) });
}

#[test]
fn a_restarted_node_learns_ages_from_the_leader_alone() {
    let faults = vec![
        (ms(4000), Fault::Crash { node: 3, has_power: true, lasts: ms(60_000) }),
        (ms(15_000), Fault::Crash { node: 2, has_power: true, lasts: ms(200) }),
        (ms(22_000), Fault::Transfer { to: 2 }),
    ];
    let jobs = vec![Job { releases: false, ..job(5000, 30, 0) }, job(7000, 30, 0)];
    let report = run_traced(&Plan { jobs, faults, ..Plan::quiet(ms(40_000)) });
    assert!(report.tally.transfers == 1 && report.longest_overrun < ms(500), "{report:?}");
}

/// Checks that a job that starts at 6.1 s, just after the leader has stalled, is served by 25 s.
fn assert_serves_after_a_stall(nodes: u64, faults: Vec<(Duration, Fault)>) {
    let plan = Plan { nodes, jobs: vec![job(6100, 30, 0)], faults, ..Plan::quiet(ms(30_000)) };
    let granted = last_grant(&plan);
    assert!((ms(10_000)..ms(25_000)).contains(&granted), "granted at {granted:?}");
}

#[test]
fn a_leader_that_cannot_replicate_is_replaced_within_20_s() {
    for defect in Defect::ALL {
        assert_serves_after_a_stall(3, defect.on_leader(2, ms(5000)).into());
    }
}

/// Node 2 commits the small entry that starts its epoch, and then nothing more. It has 6 s from that commit.
#[test]
fn an_earlier_commit_does_not_delay_a_resignation() {
    let faults = Defect::DropsLargePackets.on_leader(2, ms(5000)).into();
    let report = run_traced(&Plan { jobs: vec![job(6100, 30, 0)], faults, ..Plan::quiet(ms(30_000)) });
    assert_eq!([report.tally.transfers, report.tally.leaderships], [1, 3]);
    let granted = report.timelines[&0].granted.expect("the job was not granted");
    assert!((ms(11_000)..ms(17_000)).contains(&granted), "granted at {granted:?}");
}

#[test]
fn a_stalled_leader_that_reaches_only_one_follower_is_replaced() {
    let mut faults = Vec::from(Defect::NoNameResolution.on_leader(2, ms(5000)));
    faults.push((ms(6000), Fault::Crash { node: 3, has_power: true, lasts: ms(200) }));
    assert_serves_after_a_stall(3, faults);
}

#[test]
fn three_of_five_nodes_serve_within_20_s_after_two_stalled_leaders() {
    let mut faults = Vec::from(Defect::NoNameResolution.on_leader(2, ms(5000)));
    faults.push((ms(6000), Fault::Defect { node: 1, defect: Defect::NoNameResolution }));
    assert_serves_after_a_stall(5, faults);
}

/// The only other running voter needs about 30 s to catch up.
#[test]
fn a_slow_transfer_that_the_quorum_needs_completes() {
    let faults = vec![
        (ms(3000), Fault::Crash { node: 3, has_power: true, lasts: ms(5000) }),
        (ms(3100), Fault::Burst { bytes: 600_000 }),
        (ms(7000), Fault::Throttle { bytes_per_second: 20_000, lasts: ms(60_000) }),
        (ms(8500), Fault::Crash { node: 2, has_power: true, lasts: ms(60_000) }),
    ];
    let jobs = vec![job(3200, 30, 0), job(4000, 30, 0), job(9000, 30, 0)];
    let granted = last_grant(&Plan { jobs, faults, snapshot_after: usize::MAX, ..Plan::quiet(ms(60_000)) });
    assert!((ms(30_000)..ms(50_000)).contains(&granted), "granted at {granted:?}");
}
