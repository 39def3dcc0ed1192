//! A leader on a bad link while a follower has another fault, or all disks are slow. An election must not make that
//! worse. Node 1 is the first leader.

use std::time::Duration;

use ticketing_simulation::job::Job;
use ticketing_simulation::plan::{Fault, Plan};
use ticketing_simulation::world::Report;

use crate::bad_links::{BAD, Faults, acquires, plan, play};
use crate::{job, ms};

/// Leaves time for two suspects in a row: one after up to 10 s, and the next after another 20 s.
const END: Duration = ms(45_000);
/// The first term, and two for each suspect, because a candidate's vote may be split or lost.
const MAX_TERM: u64 = 5;
/// The delay of every reply to a distant leader. An acquire needs one such reply.
const DELAY: Duration = ms(320);
/// The longest fsync when all disks are slow.
const SLOW_SYNC: Duration = ms(300);

#[derive(Clone, Copy, Debug)]
enum Link {
    /// The leader loses 15 % of its packets in each direction.
    Lossy,
    Distant,
}

impl Link {
    fn faults(self, nodes: u64) -> Faults {
        let loss = |from, to| (BAD, Fault::Loss { from, to, percent: 15, lasts: END });
        match self {
            Self::Lossy => (2..=nodes).flat_map(|other| [loss(1, other), loss(other, 1)]).collect(),
            Self::Distant => (2..=nodes).map(|from| (BAD, late_replies(from))).collect(),
        }
    }

    /// The time within which nine of ten acquires end, which this link alone comes close to.
    fn usual_latency(self) -> Duration {
        match self {
            Self::Lossy => ms(1500),
            Self::Distant => DELAY + ms(150),
        }
    }
}

fn late_replies(from: u64) -> Fault {
    Fault::SlowLink { from, to: 1, by: DELAY, lasts: END }
}

/// Returns the faults of a follower, each with whether that follower can still help node 2 to replace the leader.
fn follower_faults(node: u64) -> [(Fault, bool); 9] {
    let disk = |time| Fault::SlowDisk { node, sync_time: ms(time)..=ms(time), lasts: END };
    let cut = |from, to| Fault::Cut { from, to, lasts: END };
    [
        (disk(500), true),
        (disk(2000), false),
        (disk(60_000), false),
        (Fault::Freeze { node, lasts: END }, false),
        (Fault::Shutdown { node, lasts: END }, false),
        (cut(2, node), false),
        (cut(node, 2), false),
        (cut(1, node), true),
        (cut(node, 1), true),
    ]
}

/// Returns a plan with this many acquires per second from the start of the bad link until `end`.
fn loaded(nodes: u64, faults: Faults, rate: u32, end: Duration) -> Plan {
    let jobs = vec![Job { key: "held", lasts: end.saturating_sub(ms(5000)), ..job(3000, 10, 0) }];
    Plan { nodes, jobs, loads: vec![acquires(rate, BAD..end)], calm_from: end, ..plan(faults) }
}

fn latency(report: &Report, percentile: usize) -> Duration {
    let mut latencies = report.latencies.clone();
    latencies.sort();
    latencies[(latencies.len() - 1) * percentile / 100]
}

fn check_each_follower_fault(nodes: u64, link: Link) {
    for (fault, can_help) in follower_faults(nodes) {
        println!("{nodes} nodes, {link:?}, {fault:?}");
        let mut faults = link.faults(nodes);
        faults.push((ms(8000), fault));
        let report = play(&loaded(nodes, faults, 5, END));
        let needs_the_leader = nodes == 3 && !can_help;
        assert!(report.term <= if needs_the_leader { 1 } else { MAX_TERM }, "term {}", report.term);
        assert!(report.failures.is_empty(), "{:?}", report.failures);
        assert!(latency(&report, 90) < link.usual_latency(), "{:?}", latency(&report, 90));
    }
}

#[test]
fn three_nodes_with_a_lossy_leader() {
    check_each_follower_fault(3, Link::Lossy);
}

#[test]
fn three_nodes_with_a_distant_leader() {
    check_each_follower_fault(3, Link::Distant);
}

#[test]
#[ignore = "runs nine faults on five nodes"]
fn five_nodes_with_a_lossy_leader() {
    check_each_follower_fault(5, Link::Lossy);
}

#[test]
#[ignore = "runs nine faults on five nodes"]
fn five_nodes_with_a_distant_leader() {
    check_each_follower_fault(5, Link::Distant);
}

/// Nodes 2 and 3 are no quorum of five, and every commit needs one of them.
fn minority_of_suspicious_followers() -> Faults {
    let mut faults = vec![(ms(4000), Fault::Crash { node: 5, has_power: true, lasts: END })];
    faults.extend([2, 3].map(|from| (BAD, late_replies(from))));
    faults
}

#[test]
fn followers_that_cannot_win_delay_no_commit() {
    let report = play(&loaded(5, minority_of_suspicious_followers(), 20, ms(25_000)));
    assert_eq!(report.term, 1);
    assert!(latency(&report, 100) < Link::Distant.usual_latency(), "{:?}", latency(&report, 100));
}

/// A follower that held back entries for the first candidate could not do so again when a quorum suspects the leader,
/// and the leader would win with its longer log.
#[test]
fn followers_that_suspect_a_busy_leader_one_after_another_replace_it_in_one_term() {
    let starts = (0..).map(|turn| BAD + turn * ms(1300));
    let faults: Faults = starts.zip((2..=5).map(late_replies)).collect();
    for seed in 0..4 {
        let report =
            play(&Plan { seed, sync_time: ms(5)..=ms(20), ..loaded(5, faults.clone(), 100, ms(20_000)) });
        assert_eq!(report.term, 2);
        assert_ne!(report.leaders[1].1, 1);
        assert!(latency(&report, 100) < ms(1000), "{:?}", latency(&report, 100));
    }
}

/// Returns `plan` with fsyncs of up to `SLOW_SYNC` on every node, from well before the bad link.
fn on_slow_disks(mut plan: Plan) -> Plan {
    let slow = |node| Fault::SlowDisk { node, sync_time: SLOW_SYNC * 9 / 10..=SLOW_SYNC, lasts: END };
    plan.faults.extend((1..=plan.nodes).map(|node| (ms(6000), slow(node))));
    plan.faults.sort_by_key(|&(at, _)| at);
    plan
}

/// A hold that ended before the candidate had synced its vote would let the leader win with its longer log.
#[test]
fn slow_disks_do_not_keep_a_busy_leader_on_a_bad_link() {
    for nodes in [3, 5] {
        for link in [Link::Lossy, Link::Distant] {
            let report = play(&on_slow_disks(loaded(nodes, link.faults(nodes), 50, END)));
            assert_eq!(report.term, 2, "{nodes} nodes, {link:?}");
            assert_ne!(report.leaders[1].1, 1, "{nodes} nodes, {link:?}");
        }
    }
}

/// Checks that a distant leader stays, and that no acquire waits for more than its own fsync and an earlier one.
#[track_caller]
fn assert_undelayed_on_slow_disks(nodes: u64, faults: Faults) {
    // The followers may win once the faults have ended.
    let calm_from = ms(28_000);
    let report = play(&on_slow_disks(Plan { calm_from, ..loaded(nodes, faults, 20, ms(25_000)) }));
    assert!(report.leaders[1..].iter().all(|&(at, _)| at > calm_from), "{:?}", report.leaders);
    let longest = latency(&report, 100);
    assert!(longest < Link::Distant.usual_latency() + 2 * SLOW_SYNC, "{longest:?}");
}

#[test]
fn followers_that_cannot_win_delay_no_commit_on_slow_disks() {
    assert_undelayed_on_slow_disks(5, minority_of_suspicious_followers());
    for (fault, _) in follower_faults(3).into_iter().filter(|&(_, can_help)| !can_help) {
        println!("{fault:?}");
        assert_undelayed_on_slow_disks(3, [Link::Distant.faults(3), vec![(ms(8000), fault)]].concat());
    }
}

/// Node 4 supports nodes 2 and 3 and holds back entries for them, but neither gets the support of the other.
fn candidates_that_cannot_reach_each_other() -> Faults {
    let mut faults = Vec::from([2, 3, 4].map(|from| (BAD, late_replies(from))));
    faults.extend([(2, 3), (3, 2)].map(|(from, to)| (ms(8000), Fault::Cut { from, to, lasts: END })));
    faults
}

#[test]
fn candidates_that_cannot_reach_each_other_delay_no_commit_on_slow_disks() {
    assert_undelayed_on_slow_disks(5, candidates_that_cannot_reach_each_other());
}

/// Node 3 loses the leader too, and keeps asking with an outdated log. Every commit then needs node 4.
#[test]
fn a_voter_that_every_commit_needs_delays_it_briefly_for_candidates_that_cannot_win() {
    const HOLD: Duration = ms(500);
    let mut faults = candidates_that_cannot_reach_each_other();
    faults.push((ms(8000), Fault::SlowDisk { node: 5, sync_time: ms(60_000)..=ms(60_000), lasts: END }));
    faults.push((ms(20_000), Fault::Cut { from: 1, to: 3, lasts: END }));
    let report = play(&on_slow_disks(Plan { calm_from: END + ms(3000), ..loaded(5, faults, 5, END) }));
    assert!(report.failures.is_empty(), "{:?}", report.failures);
    // Like an fsync, a hold can delay both an acquire's own entry and an earlier one.
    let longest = latency(&report, 100);
    assert!(longest < Link::Distant.usual_latency() + 2 * (SLOW_SYNC + HOLD), "{longest:?}");
}

/// The voter's own fsyncs say nothing about how long the candidate needs.
#[test]
fn a_candidate_on_the_only_slow_disk_does_not_lose_to_a_busy_leader() {
    for seed in 0..4 {
        let mut faults = Link::Lossy.faults(3);
        faults.push((ms(6000), Fault::SlowDisk { node: 2, sync_time: SLOW_SYNC..=SLOW_SYNC, lasts: END }));
        let report = play(&Plan { seed, ..loaded(3, faults, 50, END) });
        assert_ne!(report.leaders[1].1, 1, "seed {seed}");
    }
}

#[test]
#[ignore = "runs nine faults on three and five nodes"]
fn a_third_fault_beside_slow_disks_loses_no_hold_and_causes_few_elections() {
    for nodes in [3, 5] {
        for link in [Link::Lossy, Link::Distant] {
            for (fault, _) in follower_faults(nodes) {
                println!("{nodes} nodes, {link:?}, {fault:?}");
                let faults = [link.faults(nodes), vec![(ms(8000), fault)]].concat();
                let report = play(&on_slow_disks(loaded(nodes, faults, 5, END)));
                assert!(report.term <= MAX_TERM, "term {}", report.term);
            }
        }
    }
}
