//! What operators see and change on a deposed leader (`CP-3`).

use std::thread;

use crate::cluster::{Cluster, others};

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
#[ignore = "real-time faults: .ci/full faults"]
fn a_leader_without_a_quorum_confirms_no_break_and_shows_no_lock() {
    let mut cluster = Cluster::running("election-timeout = 10");
    let leader = cluster.leader();
    let token = cluster.acquire("deploy", 250);
    for id in others(leader) {
        cluster.process(id).stop();
    }
    let expected = [
        (format!("locks break deploy --yes --token {token}"), 76),
        (format!("locks break deploy --yes --token {}", token + 1), 76),
        (format!("locks break free --yes --token {token}"), 76),
        ("locks show deploy".to_owned(), 69),
        ("locks show free".to_owned(), 69),
        ("locks list".to_owned(), 69),
    ];
    // All requests arrive before the node gives up its role.
    thread::scope(|scope| {
        for (command, code) in &expected {
            let cluster = &cluster;
            scope.spawn(move || {
                let output = cluster.admin(leader, command);
                assert!(
                    output.status.code() == Some(*code) && output.stdout.is_empty(),
                    "{command}: {output:?}"
                );
            });
        }
    });
    assert_eq!(cluster.status(leader)["totals"]["broken"], 0);
    let log = cluster.log(leader);
    assert!(log.contains("lock possibly broken by an operator") && !log.contains("lock broken"), "{log}");
}
