//! Slow links and frozen nodes.

use nix::sys::signal::Signal;
use ticketing_testkit::process::Process;

use crate::cluster::{Cluster, IDS, current, others, wait_until};

#[test]
#[ignore = "real-time faults: .ci/full faults"]
fn defaults_bootstrap_serve_and_fail_over_at_a_200_ms_round_trip() {
    let mut cluster = Cluster::new("");
    cluster.set_round_trip(200);
    cluster.start_all(&current());
    let mut tokens: Vec<u64> = (0..10).map(|number| cluster.acquire(&format!("key-{number}"), 60)).collect();
    let leader = cluster.leader();
    cluster.stop(leader, Signal::SIGKILL);
    tokens.push(cluster.acquire("after-failover", 60));
    assert!(tokens.is_sorted_by(|a, b| a < b), "{tokens:?}");
}

#[test]
#[ignore = "real-time faults: .ci/full faults"]
fn log_and_status_name_the_setting_when_the_round_trip_is_too_long() {
    let cluster = Cluster::running("");
    cluster.set_round_trip(1200);
    let explains = |text: &str| text.contains("slow peer link") && text.contains("election-timeout");
    for id in IDS {
        wait_until("the log names the cause", || explains(&cluster.log(id)));
        wait_until("the status names the cause", || {
            explains(&String::from_utf8_lossy(&cluster.admin(id, "status").stdout))
        });
    }
}

#[test]
#[ignore = "real-time faults: .ci/full faults"]
fn a_follower_catches_up_at_4_mbit_without_retransmissions() {
    const MISSING: usize = 3_000_000;
    const KEY_LEN: usize = 120;
    const BATCH: usize = 250;
    let mut cluster = Cluster::running("election-timeout = 2");
    let leader = cluster.leader();
    let [follower, _] = others(leader);
    cluster.stop(follower, Signal::SIGKILL);
    let mut client = cluster.connect(leader);
    let owners: Vec<u64> = (1..).take(MISSING / KEY_LEN).collect();
    let mut token = 0;
    for batch in owners.chunks(BATCH) {
        for &owner in batch {
            client.send_acquire(0, 250, owner, &format!("{owner:0KEY_LEN$}"));
        }
        for &owner in batch {
            token = client.granted(owner, &format!("{owner:0KEY_LEN$}"));
        }
    }

    cluster.relay(follower).link().bytes_per_second = Some(500_000);
    cluster.start(follower, &current());
    wait_until("the follower has caught up", || cluster.status(follower)["node"]["last_token"] == token);
    let carried = cluster.relay(follower).link().carried;
    println!("{carried} bytes carried for {MISSING} bytes of keys");
    assert!((MISSING..MISSING * 3 / 2).contains(&carried));
}

#[test]
#[ignore = "real-time faults: .ci/full faults"]
fn a_base_waiter_does_not_stay_on_a_frozen_leader() {
    let mut cluster = Cluster::running("election-timeout = 2");
    cluster.acquire("held", 250);
    let leader = cluster.leader();
    let mut waiter = Process::start(cluster.client("acquire --base-protocol --wait 200 held"));
    wait_until("the waiter is queued", || cluster.status(leader)["waiters"]["used"] == 1);
    cluster.process(leader).stop();
    wait_until("the waiter has a result", || waiter.0.try_wait().unwrap().is_some());
    assert_eq!(waiter.0.wait().unwrap().code(), Some(76));
    cluster.acquire("free", 60);
}

#[test]
#[ignore = "real-time faults: .ci/full faults"]
fn a_leader_that_cannot_open_connections_is_replaced() {
    let cluster = Cluster::running("");
    let leader = cluster.leader();
    let [broken, _] = others(leader);
    for id in IDS {
        cluster.relay(id).link().refused = Some(broken);
    }
    let transfer = cluster.admin(leader, &format!("cluster transfer {broken} --yes"));
    assert_eq!(transfer.status.code(), Some(75), "{transfer:?}");
    cluster.acquire("served", 60);
    assert_ne!(cluster.leader(), broken);
    for cause in ["failed to open a replication connection", "resigning as the leader"] {
        assert!(cluster.log(broken).contains(cause), "{cause}");
    }

    // As a follower, the node replicates but cannot forward clients.
    wait_until("the status names the cause", || {
        let status = cluster.admin(leader, "cluster status");
        status.status.code() == Some(75)
            && String::from_utf8_lossy(&status.stdout).contains("cannot connect to the leader")
    });
    assert_eq!(cluster.status(broken)["node"]["is_ready"], false);
    for id in IDS {
        cluster.relay(id).link().refused = None;
    }
    cluster.wait_until_healthy();
}
