//! Which leaders their followers replace for late replies, and which stay. Node 1 is the first leader.

use std::ops::Range;
use std::time::Duration;

use ticketing_simulation::job::Job;
use ticketing_simulation::load::{Kind, Load};
use ticketing_simulation::plan::{Fault, Plan};
use ticketing_simulation::world::{Report, run};

use crate::{job, ms, number, run_traced};

/// When a link becomes bad. The followers have observed the first leader for long enough by then.
pub(crate) const BAD: Duration = ms(12_000);
const END: Duration = ms(60_000);
const LINKS: [(u64, u64); 6] = [(1, 2), (2, 1), (1, 3), (3, 1), (2, 3), (3, 2)];

pub(crate) type Faults = Vec<(Duration, Fault)>;

/// Returns a plan in which one client renews a 10 s lease throughout, and another takes five locks per second.
pub(crate) fn plan(mut faults: Faults) -> Plan {
    faults.sort_by_key(|&(at, _)| at);
    Plan {
        seed: number("SIM_SEED").unwrap_or(0),
        jobs: vec![Job { key: "held", ..job(3000, 10, 55_000) }],
        loads: vec![acquires(5, ms(3000)..END)],
        faults,
        snapshot_after: usize::MAX,
        ..Plan::quiet(END)
    }
}

pub(crate) fn acquires(rate: u32, during: Range<Duration>) -> Load {
    let kind = Kind::ExtendedAcquires { through: None };
    Load { kind, rate, during, key_len: 16, wait: ms(5000), awaits_first_reply: false }
}

fn lossy_node(at: Duration, node: u64, percent: u64, lasts: Duration) -> Faults {
    Fault::lossy_node(node, 3, percent, lasts).map(|fault| (at, fault)).collect()
}

fn lossy_links(at: Duration, links: &[(u64, u64)], percent: u64) -> Faults {
    links.iter().map(|&(from, to)| (at, Fault::Loss { from, to, percent, lasts: END })).collect()
}

/// Returns faults that make the round trips of node 1 about 250 ms long.
fn distant_leader(at: Duration) -> Faults {
    LINKS[..4].iter().map(|&(from, to)| (at, Fault::SlowLink { from, to, by: ms(113), lasts: END })).collect()
}

/// Runs a plan, and checks that its job keeps the lock.
pub(crate) fn play(plan: &Plan) -> Report {
    let report = if number("SIM_LOG").is_some() { run_traced(plan) } else { run(plan, false) };
    println!("seed {}: leaders {:?}, {} suspects", plan.seed, report.leaders, report.tally.suspects);
    assert_eq!(report.violation, None);
    let holder = &report.timelines[&0];
    assert!(holder.granted.is_some() && holder.lost.is_none(), "{holder:?}");
    report
}

fn leaders(report: &Report) -> Vec<u64> {
    report.leaders.iter().map(|&(_, id)| id).collect()
}

#[track_caller]
fn assert_stays(faults: Faults) {
    let report = play(&plan(faults));
    assert_eq!(leaders(&report), [1]);
    assert_eq!(report.tally.suspects, 0);
}

/// Checks that the followers replace node 1 for good, at most `within` this time after its link has become bad.
#[track_caller]
fn assert_replaced(plan: &Plan, within: Duration) -> Report {
    let report = play(plan);
    let &(elected, last) = report.leaders.last().unwrap();
    assert!(last != 1 && (BAD..BAD + within).contains(&elected), "{:?}", report.leaders);
    report
}

#[test]
fn a_leader_stays_when_all_links_stall_together() {
    for lasts in [ms(300), ms(700)] {
        let stall = |at| LINKS.map(|(from, to)| (ms(at), Fault::Cut { from, to, lasts }));
        assert_stays((4000..60_000).step_by(1700).flat_map(stall).collect());
    }
}

#[test]
fn a_leader_stays_when_all_links_lose_packets() {
    assert_stays(lossy_links(BAD, &LINKS, 3));
    for percent in [7, 12, 20] {
        // At these rates, a follower's election timer expires now and then.
        let report = play(&plan(lossy_links(BAD, &LINKS, percent)));
        assert_eq!(report.tally.suspects, 0, "at {percent} %");
    }
}

#[test]
fn a_leader_that_has_always_been_distant_stays() {
    assert_stays(distant_leader(ms(0)));
}

#[test]
fn a_leader_that_becomes_distant_is_replaced_at_most_once() {
    let report = play(&plan(distant_leader(BAD)));
    assert!(report.leaders.len() <= 2, "{:?}", report.leaders);
}

#[test]
fn a_leader_stays_when_only_its_link_to_one_follower_is_bad() {
    for follower in [2, 3] {
        assert_stays(lossy_links(BAD, &[(1, follower), (follower, 1)], 40));
    }
}

/// A CPU quota stops a busy process for the rest of each period of 100 ms.
#[test]
fn a_leader_on_a_cpu_quota_stays() {
    for lasts in [ms(70), ms(90)] {
        let periods = (4000..60_000).step_by(100);
        assert_stays(periods.map(|at| (ms(at), Fault::Freeze { node: 1, lasts })).collect());
    }
}

#[test]
fn a_leader_that_has_just_restarted_stays() {
    let restart = (BAD, Fault::Shutdown { node: 2, lasts: ms(4000) });
    let report = play(&plan(vec![restart, (BAD + ms(5500), Fault::Transfer { to: 2 })]));
    assert_eq!(leaders(&report), [1, 2]);
    assert_eq!(report.tally.suspects, 0);
}

/// Every successor would need the same link for its quorum.
#[test]
fn a_leader_on_a_lossy_link_stays_while_a_follower_is_down() {
    let mut faults = lossy_node(BAD, 1, 25, END);
    faults.push((BAD, Fault::Crash { node: 3, has_power: true, lasts: END }));
    assert_stays(faults);
}

#[test]
fn a_leader_on_a_lossy_link_is_replaced_and_no_hold_is_lost() {
    // At 30 %, a follower has fewer than four late replies in about one window of nine.
    for (percent, within) in [(30, ms(30_000)), (40, ms(15_000)), (50, ms(15_000))] {
        let report = assert_replaced(&plan(lossy_node(BAD, 1, percent, END)), within);
        assert!(report.tally.suspects > 0, "at {percent} %");
    }
}

#[test]
fn a_leader_of_five_nodes_is_replaced_although_a_follower_is_down() {
    let mut faults: Faults = Fault::lossy_node(1, 5, 40, END).map(|fault| (BAD, fault)).collect();
    faults.push((ms(4000), Fault::Crash { node: 2, has_power: true, lasts: END }));
    assert_replaced(&Plan { nodes: 5, ..plan(faults) }, ms(15_000));
}

#[test]
fn a_leader_is_replaced_although_a_follower_loses_a_few_packets() {
    let faults = [lossy_node(ms(2000), 3, 2, END), lossy_node(BAD, 1, 40, END)];
    assert_replaced(&plan(faults.concat()), ms(30_000));
}

/// The successor is observed for 20 s, because its predecessor was a suspect.
#[test]
fn a_successor_that_gets_the_bad_link_is_replaced_too() {
    let first = lossy_node(BAD, 1, 40, END);
    let (elected, successor) = play(&plan(first)).leaders[1];
    let faults = [lossy_node(BAD, 1, 40, elected - BAD), lossy_node(elected, successor, 40, END)];
    let report = play(&plan(faults.concat()));
    let &(replaced, last) = report.leaders.last().unwrap();
    assert_eq!(report.leaders[1], (elected, successor));
    assert!(last != successor && replaced < elected + ms(25_000), "{:?}", report.leaders);
}

#[test]
fn a_bad_node_that_gets_the_role_back_is_replaced_again() {
    // A transfer often fails on a lossy link, so the loss pauses for it.
    let mut faults = lossy_node(BAD, 1, 40, ms(12_000));
    faults.push((ms(30_000), Fault::Transfer { to: 1 }));
    faults.extend(lossy_node(ms(31_000), 1, 40, END));
    let report = assert_replaced(&plan(faults), ms(45_000));
    let is_back = |&(at, id): &(Duration, u64)| at > ms(30_000) && id == 1;
    assert!(report.leaders.iter().any(is_back), "{:?}", report.leaders);
}

/// Every reply of the leader is late, but its entries arrive without a pause. A candidate's log is therefore outdated by
/// the time that its question or its request for a vote reaches the other follower.
#[test]
fn a_leader_that_keeps_appending_is_replaced_by_the_first_campaign() {
    const END: Duration = ms(17_000);
    let late_replies = [2, 3].map(|from| (BAD, Fault::SlowLink { from, to: 1, by: ms(320), lasts: END }));
    for seed in 0..4 {
        let plan = Plan {
            seed,
            jobs: vec![Job { key: "held", ..job(3000, 10, 14_000) }],
            loads: vec![acquires(150, BAD..END)],
            sync_time: ms(5)..=ms(20),
            calm_from: END,
            ..plan(late_replies.to_vec())
        };
        assert_eq!(assert_replaced(&plan, ms(3000)).tally.suspects, 1);
    }
}
