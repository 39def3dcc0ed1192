//! A leader on a bad link while a follower has another fault. An election must not make that worse. Node 1 is the first
//! leader.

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

/// Nodes 2 and 3 are no quorum, and every commit needs one of them.
#[test]
fn followers_that_cannot_win_delay_no_commit() {
    let mut faults = vec![(ms(4000), Fault::Crash { node: 5, has_power: true, lasts: END })];
    faults.extend([2, 3].map(|from| (BAD, late_replies(from))));
    let report = play(&loaded(5, faults, 20, ms(25_000)));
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
