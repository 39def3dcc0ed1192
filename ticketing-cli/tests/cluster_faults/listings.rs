//! What operators see of jobs on a deposed leader and during an upgrade (`CP-3`, `JB-11`, `JB-13`).

use std::fs;

use crate::cluster::{Cluster, IDS, current, others, released, wait_until};
use crate::upgrade::switch;

const FAILED_JOB: &str = r#"{"checkpoints":[{"key":"report","number":7,"due":9,"failure":{"count":2}}]}"#;

#[test]
#[ignore = "real-time faults: .ci/full faults"]
fn a_leader_without_a_quorum_lists_nothing() {
    let mut cluster = Cluster::running("election-timeout = 10");
    let leader = cluster.leader();
    assert!(cluster.client("run --once 1 --wait 60 report -- true").status().unwrap().success());
    for id in others(leader) {
        cluster.process(id).stop();
    }
    for command in ["checkpoints list", "checkpoints export"] {
        let output = cluster.admin(leader, command);
        assert!(output.status.code() == Some(69) && output.stdout.is_empty(), "{output:?}");
    }
}

#[test]
#[ignore = "needs the released binary: .ci/full faults"]
fn check_and_clear_fail_until_every_node_stores_results() {
    let mut cluster = Cluster::new("election-timeout = 3");
    let release = released("0.1.4");
    cluster.start_all(&release);
    // The release imports the numbers of a newer export.
    fs::write(cluster.path("export"), FAILED_JOB).unwrap();
    let mut import = cluster.client_of(&release, "checkpoints import --admin");
    import.arg(cluster.node(1).admin.address().to_string()).arg(cluster.path("export"));
    assert!(import.status().unwrap().success());
    for upgraded in IDS {
        for id in IDS {
            for command in ["checkpoints list --check", "checkpoints clear report"] {
                let output = cluster.admin(id, command);
                assert_eq!(output.status.code(), Some(78), "{output:?}");
            }
            let listed = cluster.admin(id, "checkpoints list --json");
            assert!(listed.stdout.starts_with(br#"{"key":"report","number":7,"#), "{listed:?}");
        }
        switch(&mut cluster, upgraded, &current());
    }
    for id in IDS {
        wait_until("the check passes", || cluster.admin(id, "checkpoints list --check").status.success());
        assert!(cluster.admin(id, "checkpoints clear report").status.success());
    }
}
