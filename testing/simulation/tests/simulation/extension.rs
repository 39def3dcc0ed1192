//! Renewal and resumable acquires across failovers. Node 1 is the first leader.
//!
//! The oracle checks mutual exclusion in every run. Links name the same failure in other lock services.

use std::time::Duration;

use ticketing_simulation::job::Job;
use ticketing_simulation::plan::{Fault, Plan};
use ticketing_simulation::world::Report;

use crate::{job, ms, run_traced};

fn kill(at: u64, node: u64) -> (Duration, Fault) {
    (ms(at), Fault::Crash { node, has_power: true, lasts: ms(700) })
}

fn plan(jobs: Vec<Job>, faults: Vec<(Duration, Fault)>) -> Plan {
    let calm_from = faults.last().map_or(ms(0), |(at, _)| *at + ms(10_000));
    Plan { jobs, faults, keeps_order: true, ..Plan::quiet(calm_from) }
}

/// Runs a plan in which every job must get its lock once and keep it.
fn run_without_loss(plan: &Plan) -> Report {
    let report = run_traced(plan);
    assert!(report.timelines.values().all(|job| job.granted.is_some() && job.lost.is_none()));
    assert_eq!((report.tally.grants, report.tally.unknown), (plan.jobs.len() as u64, 0));
    report
}

/// <https://github.com/etcd-io/etcd/issues/15247>
#[test]
fn a_leader_with_a_stalled_disk_confirms_no_renewal() {
    // Two followers could commit without the leader's disk, so one is cut off from the leader.
    let faults = vec![
        (ms(3500), Fault::SlowDisk { node: 1, sync_time: ms(10_000)..=ms(40_000), lasts: ms(9000) }),
        (ms(3500), Fault::Cut { from: 1, to: 3, lasts: ms(9000) }),
        (ms(5000), Fault::Partition { side: vec![1], lasts: ms(7500) }),
        (ms(5000), Fault::BlockClients { node: 2, lasts: ms(5000) }),
        (ms(5000), Fault::BlockClients { node: 3, lasts: ms(5000) }),
    ];
    let report = run_traced(&plan(vec![job(2000, 6, 20_000), job(3000, 6, 0)], faults));
    let holder = &report.timelines[&0];
    assert!(holder.renewed.is_empty() && report.tally.leaderships > 1);
    assert!(holder.lost.unwrap() < report.timelines[&1].granted.unwrap());
}

/// <https://github.com/etcd-io/etcd/issues/12528>
#[test]
fn a_deposed_leader_does_not_expire_a_hold_renewed_elsewhere() {
    let faults = vec![(ms(3500), Fault::Freeze { node: 1, lasts: ms(9000) })];
    run_without_loss(&plan(vec![job(2000, 6, 15_000), job(3000, 6, 0)], faults));
}

/// <https://github.com/etcd-io/etcd/issues/9395>, <https://github.com/etcd-io/etcd/issues/17132>
#[test]
#[ignore = "several simulated runs: .ci/full simulation"]
fn elections_and_restarts_do_not_refill_an_abandoned_lease() {
    for snapshot_after in [100, usize::MAX] {
        let jobs = vec![Job { releases: false, ..job(2000, 24, 9000) }, job(3000, 6, 0)];
        let faults = (0..10).map(|n| kill(12_000 + 2000 * n, n % 3 + 1)).collect();
        let report = run_without_loss(&Plan { snapshot_after, ..plan(jobs, faults) });
        assert!(report.tally.leaderships > 5 && report.tally.renewals > 0 && report.tally.expiries == 1);
        assert!(report.longest_overrun < ms(1000), "the lease expired {:?} late", report.longest_overrun);
    }
}

/// <https://github.com/hashicorp/consul/issues/18271>
#[test]
fn a_cut_off_holder_is_told_before_the_next_grant() {
    let holder = Job { outage: ms(5000)..ms(20_000), ..job(2000, 6, 60_000) };
    let report = run_traced(&plan(vec![holder, job(3000, 6, 0)], Vec::new()));
    assert!(report.timelines[&0].lost.unwrap() < report.timelines[&1].granted.unwrap());
}

/// <https://github.com/hashicorp/consul/issues/912>
#[test]
#[ignore = "several simulated runs: .ci/full simulation"]
fn a_hold_survives_a_leader_kill_as_its_renewal_is_due() {
    let jobs = vec![job(2000, 3, 4000), job(2500, 3, 0)];
    let confirmed = run_without_loss(&plan(jobs.clone(), Vec::new())).timelines[&0].renewed[0];
    for earlier in [20, 40, 60] {
        run_without_loss(&plan(jobs.clone(), vec![kill(confirmed.as_millis() as u64 - earlier, 1)]));
    }
}

/// <https://github.com/kubernetes/kubernetes/issues/98059>
#[test]
fn a_swallowed_renewal_is_retried_in_time() {
    let holder = Job { outage: ms(3000)..ms(4200), ..job(2000, 6, 10_000) };
    let report = run_without_loss(&plan(vec![holder, job(3000, 6, 0)], Vec::new()));
    assert!(report.timelines[&0].renewed[0] > ms(4200));
}

/// `XR-3`: the older token has the more recent lease.
#[test]
fn a_new_leader_times_each_lease_from_its_last_renewal() {
    let abandoned = Job { key: "other", releases: false, ..job(2500, 15, 0) };
    let jobs =
        vec![job(2000, 3, 12_000), abandoned, job(3000, 3, 0), Job { key: "other", ..job(3000, 3, 0) }];
    let report = run_without_loss(&plan(jobs, vec![kill(10_500, 1)]));
    assert!(report.longest_overrun < ms(1000), "a lease expired {:?} late", report.longest_overrun);
}

/// `XR-3`
#[test]
fn an_expiry_has_no_effect_after_a_renewal() {
    let faults = vec![(ms(0), Fault::StaleExpiries { count: 3 })];
    assert!(run_without_loss(&plan(vec![job(2000, 3, 5000)], faults)).tally.renewals > 3);
}

/// `XA-5`
#[test]
fn an_undelivered_grant_is_not_revoked_after_a_resume() {
    let faults = vec![(ms(0), Fault::StallGrant { lasts: ms(8000) })];
    let report = run_without_loss(&plan(vec![job(2000, 30, 8000), job(3000, 3, 0)], faults));
    assert!(report.tally.resumes > 0 && report.timelines[&0].granted < Some(ms(10_000)));
}

/// `XA-7`: the holder releases during the second failover, as a newcomer arrives.
#[test]
#[ignore = "several simulated runs: .ci/full simulation"]
fn twelve_waiters_keep_their_order_through_two_failovers() {
    let lasts = ms(4000);
    let failures = [
        Fault::Crash { node: 2, has_power: true, lasts },
        Fault::Freeze { node: 2, lasts },
        Fault::Partition { side: vec![2], lasts },
    ];
    for failure in failures {
        // Later waiters have lower numbers, so that the order of the clients' tasks does not help.
        let waiters = (0..12).map(|n| job(5000 - 200 * n, 10, 0));
        let jobs = [job(2000, 30, 6000), job(8100, 10, 0)].into_iter().chain(waiters).collect();
        let faults = vec![(ms(6000), Fault::Transfer { to: 2 }), (ms(8000), failure)];
        let report = run_without_loss(&Plan { jitter: ms(20), ..plan(jobs, faults) });
        assert!(report.tally.leaderships >= 3 && report.tally.resumes >= 24, "{:?}", report.tally);
    }
}
