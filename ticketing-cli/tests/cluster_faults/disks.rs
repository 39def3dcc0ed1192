//! Slow, stalled and damaged disks (`CL-14`).

use std::fs;

use nix::sys::signal::Signal;
use ticketing_testkit::peer::{Received, Reply};

use crate::cluster::{Cluster, IDS, current, others, wait_until};

#[test]
#[ignore = "real-time faults: .ci/full faults"]
fn a_restarted_follower_does_not_acknowledge_unsynced_entries() {
    let mut cluster = Cluster::running("election-timeout = 5");
    let leader = cluster.leader();
    let [follower, stopped] = others(leader);
    cluster.stop(stopped, Signal::SIGKILL);
    let mut client = cluster.connect(leader);
    client.acquire(0, 60, 1, "synced");

    cluster.delay_fsync(follower, u32::MAX, ".wal");
    let last_entry = || cluster.status(follower)["node"]["last_entry"].as_u64();
    let before = last_entry();
    client.send_acquire(0, 60, 2, "unsynced");
    wait_until("the follower has received the entry", || last_entry() > before);
    cluster.stop(follower, Signal::SIGKILL);
    cluster.start(follower, &current());
    let reply = client.receive();
    assert!(!matches!(reply, Received::Reply(Reply::Acquired { .. })), "granted with one durable copy");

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

#[test]
#[ignore = "real-time faults: .ci/full faults"]
fn a_follower_whose_synced_tail_was_zeroed_does_not_help_to_grant_a_lock_twice() {
    let mut cluster = Cluster::running("election-timeout = 2");
    let leader = cluster.leader();
    let [damaged, outdated] = others(leader);
    cluster.stop(outdated, Signal::SIGKILL);
    let mut client = cluster.connect(leader);
    for owner in 1..=200 {
        client.acquire(0, 250, owner, &format!("{owner:0120}"));
    }
    let token = cluster.acquire("k", 250);
    for id in [leader, damaged] {
        cluster.stop(id, Signal::SIGKILL);
    }
    let segment = cluster.path(&format!("{damaged}/log/r-00_000_000_000_000_000_000.wal"));
    let mut bytes = fs::read(&segment).unwrap();
    let intact = (bytes.len() - 30_000).next_multiple_of(512);
    bytes[intact..].fill(0);
    fs::write(&segment, &bytes).unwrap();

    for id in [damaged, outdated] {
        cluster.start(id, &current());
    }
    assert_eq!(cluster.exit_code(damaged), Some(71));
    assert!(cluster.log(damaged).contains("the Raft log has lost entries or a vote"));
    assert!(fs::read(&segment).unwrap() == bytes, "the log was changed");
    cluster.start(leader, &current());
    assert!(cluster.acquire("next", 60) > token);
    assert_eq!(cluster.client("acquire --no-wait k").status().unwrap().code(), Some(75));
}

#[test]
#[ignore = "real-time faults: .ci/full faults"]
fn a_storage_error_stops_the_node_and_names_the_path() {
    let mut cluster = Cluster::running("election-timeout = 5");
    for (id, (file, path)) in
        others(cluster.leader()).into_iter().zip([(".wal", "log"), ("synced", "synced")])
    {
        cluster.fail_fsync(id, file);
        assert_eq!(cluster.exit_code(id), Some(71));
        let log = cluster.log(id);
        let last = log.lines().next_back().unwrap();
        assert!(last.contains(&format!("{id}/{path}: Input/output error")), "{last}");
        cluster.delay_fsync(id, 0, file);
        cluster.start(id, &current());
        cluster.wait_until_healthy();
    }
}
