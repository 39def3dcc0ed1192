//! Slow and stalled disks (`CL-14`).

use nix::sys::signal::Signal;
use ticketing_testkit::peer::{Reply, Said};

use crate::cluster::{Cluster, IDS, current, others, wait_until};

#[test]
#[ignore = "real-time faults: .ci/full faults"]
fn a_restarted_follower_does_not_acknowledge_unsynced_entries() {
    let mut cluster = Cluster::running("election-timeout = 5");
    let leader = cluster.leader();
    let [follower, stopped] = others(leader);
    cluster.stop(stopped, Signal::SIGKILL);
    let mut client = cluster.connect(leader);
    client.take(0, 60, 1, "synced");

    cluster.delay_fsync(follower, u32::MAX, ".wal");
    let last_entry = || cluster.status(follower)["node"]["last_entry"].as_u64();
    let before = last_entry();
    client.ask(0, 60, 2, "unsynced");
    wait_until("the follower has received the entry", || last_entry() > before);
    cluster.stop(follower, Signal::SIGKILL);
    cluster.start(follower, &current());
    let reply = client.hear();
    assert!(!matches!(reply, Said::Reply(Reply::Acquired { .. })), "granted with one durable copy");

    cluster.delay_fsync(follower, 0, ".wal");
    wait_until("the follower is ready", || cluster.admin(follower, "status").status.success());
    cluster.acquire("recovered", 60);
}

#[test]
#[ignore = "real-time faults: .ci/full faults"]
fn acquires_succeed_with_a_warning_when_every_fsync_takes_450_ms() {
    let mut cluster = Cluster::running("");
    for id in IDS {
        cluster.delay_fsync(id, 450, "/");
    }
    for number in 0..8 {
        cluster.acquire(&format!("key-{number}"), 60);
    }
    let leader = cluster.leader();
    assert!(cluster.log(leader).lines().any(|line| line.contains("WARN") && line.contains("fsync")));
    let status = cluster.admin(leader, "status");
    assert!(String::from_utf8_lossy(&status.stdout).contains("slow disk"), "{status:?}");

    cluster.stop(leader, Signal::SIGKILL);
    cluster.acquire("after-failover", 60);
}

#[test]
#[ignore = "real-time faults: .ci/full faults"]
fn cluster_status_fails_while_the_disk_of_a_follower_is_stalled() {
    let cluster = Cluster::running("election-timeout = 20");
    let leader = cluster.leader();
    cluster.delay_fsync(others(leader)[0], u32::MAX, "/");
    cluster.acquire("two-copies", 60);
    for id in [leader].into_iter().chain(others(leader)) {
        let status = cluster.admin(id, "cluster status");
        assert_eq!(status.status.code(), Some(75), "{status:?}");
    }
}
