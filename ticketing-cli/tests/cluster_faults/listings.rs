//! What operators see of jobs on a deposed leader (`CP-3`).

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
