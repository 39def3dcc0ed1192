//! Leaders that their followers must not replace although replies are late, and one that they must. Node 1 leads.

use std::process::Stdio;
use std::thread::sleep;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use ticketing_testkit::process::Process;
use ticketing_testkit::relay::Link;

use crate::cluster::{Cluster, IDS, current, wait_until};
use crate::jobs::Holder;

/// The followers compare their links over 10 s, so this gives them two whole windows.
const OBSERVED: Duration = Duration::from_secs(22);
const WARNING: &str = "slow leader: node ";

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn start_with_leader_1(mut cluster: Cluster) -> Cluster {
    cluster.start_all(&current());
    transfer(&cluster, 1);
    cluster
}

fn transfer(cluster: &Cluster, to: usize) {
    if cluster.leader() != to {
        let transfer = cluster.admin(to, &format!("cluster transfer {to} --yes"));
        assert!(transfer.status.success(), "{transfer:?}");
    }
    assert_eq!(cluster.leader(), to);
}

/// Changes the links between node 1 and `followers`, in both directions.
fn impair(cluster: &Cluster, followers: &[usize], change: impl Fn(&mut Link)) {
    cluster.relay(1).link().spared = IDS.into_iter().filter(|id| !followers.contains(id)).collect();
    change(&mut cluster.relay(1).link());
    for &id in followers {
        cluster.relay(id).link().spared = vec![2, 3];
        change(&mut cluster.relay(id).link());
    }
}

/// Repeats `step` while the followers observe the leader. Checks that a hold survives, and that no follower campaigns
/// against a slow leader.
fn assert_no_suspect(cluster: &mut Cluster, mut step: impl FnMut(&mut Cluster)) {
    let holder = Holder::start(cluster, "--lease 10 held");
    let start = Instant::now();
    while start.elapsed() < OBSERVED {
        step(cluster);
    }
    holder.finish();
    for id in IDS {
        assert!(!cluster.log(id).contains(WARNING), "node {id} suspected the leader");
    }
}

/// Like [`assert_no_suspect`], and checks that there is no election for any other reason.
fn assert_stays(cluster: &mut Cluster, step: impl FnMut(&mut Cluster)) {
    let leader = cluster.leader();
    let term = |cluster: &Cluster| cluster.status(leader)["node"]["term"].as_u64().unwrap();
    let before = term(cluster);
    assert_no_suspect(cluster, step);
    assert_eq!(term(cluster), before);
}

fn idle(_: &mut Cluster) {
    sleep(ms(100));
}

#[test]
#[ignore = "real-time faults: .ci/full faults"]
fn a_leader_on_a_lossy_link_is_replaced_with_a_warning() {
    let cluster = start_with_leader_1(Cluster::new(""));
    let holder = Holder::start(&cluster, "--lease 10 held");
    impair(&cluster, &[2, 3], |link| link.loss = 0.25);
    cluster.leader_among(&[2, 3]);
    let logs = cluster.log(2) + &cluster.log(3);
    let warning = logs.lines().find(|line| line.contains(WARNING)).expect("a warning");
    for part in ["WARN slow leader: node 1 answered ", "of the last 20 probes late", "the CPU of node 1"] {
        assert!(warning.contains(part), "{warning}");
    }
    holder.finish();
}

#[test]
#[ignore = "real-time faults: .ci/full faults"]
fn a_leader_stays_when_all_links_stall_together() {
    let mut cluster = start_with_leader_1(Cluster::new(""));
    assert_stays(&mut cluster, |cluster| {
        for (blocked, lasts) in [(IDS.to_vec(), ms(600)), (Vec::new(), ms(1100))] {
            for id in IDS {
                cluster.relay(id).link().blocked.clone_from(&blocked);
            }
            sleep(lasts);
        }
    });
}

/// A follower's election timer may expire at these rates.
#[test]
#[ignore = "real-time faults: .ci/full faults"]
fn no_leader_is_suspected_when_all_links_lose_packets() {
    let mut cluster = start_with_leader_1(Cluster::new(""));
    for loss in [0.03, 0.2] {
        for id in IDS {
            cluster.relay(id).link().loss = loss;
        }
        assert_no_suspect(&mut cluster, idle);
    }
}

#[test]
#[ignore = "real-time faults: .ci/full faults"]
fn a_leader_that_becomes_distant_is_replaced_at_most_once() {
    let cluster = start_with_leader_1(Cluster::new(""));
    let holder = Holder::start(&cluster, "--lease 10 held");
    let term = || cluster.status(2)["node"]["term"].as_u64().unwrap();
    let before = term();
    impair(&cluster, &[2, 3], |link| link.round_trip = ms(250));
    sleep(2 * OBSERVED);
    holder.finish();
    assert!(term() <= before + 1, "the term rose from {before} to {}", term());
}

#[test]
#[ignore = "real-time faults: .ci/full faults"]
fn a_leader_that_has_always_been_distant_stays() {
    let cluster = Cluster::new("");
    impair(&cluster, &[2, 3], |link| link.round_trip = ms(250));
    assert_stays(&mut start_with_leader_1(cluster), idle);
}

#[test]
#[ignore = "real-time faults: .ci/full faults"]
fn a_leader_stays_when_only_its_link_to_one_follower_is_bad() {
    let mut cluster = start_with_leader_1(Cluster::new(""));
    impair(&cluster, &[2], |link| link.loss = 0.4);
    assert_stays(&mut cluster, idle);
}

/// The signals do what a CPU quota of 20 % does to a busy process, without the need for a cgroup.
#[test]
#[ignore = "real-time faults: .ci/full faults"]
fn an_overloaded_leader_on_a_cpu_quota_stays() {
    let mut cluster = start_with_leader_1(Cluster::new(""));
    let mut bench = cluster.client("bench --quiet --duration 600");
    bench.stdout(Stdio::null());
    let mut load = Process::start(bench);
    assert_stays(&mut cluster, |cluster| {
        cluster.process(1).signal(Signal::SIGSTOP);
        sleep(ms(80));
        cluster.process(1).resume();
        sleep(ms(20));
    });
    assert!(load.0.try_wait().unwrap().is_none(), "the load ended early");
}

#[test]
#[ignore = "real-time faults: .ci/full faults"]
fn a_leader_that_has_just_restarted_stays() {
    let mut cluster = start_with_leader_1(Cluster::new(""));
    cluster.stop(2, Signal::SIGTERM);
    // Node 3 gets no reply from node 2 in several rounds.
    sleep(ms(4000));
    cluster.start(2, &current());
    wait_until("node 2 is ready", || cluster.status(2)["node"]["is_ready"] == true);
    transfer(&cluster, 2);
    assert_stays(&mut cluster, idle);
}
