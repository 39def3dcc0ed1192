//! The feature level of a cluster whose member fails during the bootstrap.

use std::path::Path;

use nix::sys::signal::Signal;

use crate::checkpoints::succeeded;
use crate::cluster::{Cluster, IDS, current, wait_until};

pub(crate) const HIGHEST_LEVEL: u64 = 7;

pub(crate) fn level_rises(cluster: &Cluster) -> usize {
    IDS.map(|id| cluster.log(id)).concat().matches("raised the cluster's feature level").count()
}

/// Returns a cluster of `program` whose node 3 was killed between the bootstrap and the first election.
fn cluster_without_node_3(program: &Path) -> Cluster {
    let mut cluster = Cluster::new("election-timeout = 3");
    for id in [2, 3] {
        cluster.start(id, program);
        wait_until("the node has started", || cluster.log(id).contains("has not joined a cluster yet"));
        // The node cannot vote until it can sync.
        cluster.delay_fsync(id, 600_000, "wal");
    }
    cluster.start(1, program);
    wait_until("the cluster is bootstrapped", || cluster.log(1).contains("bootstrapped the cluster"));
    cluster.stop(3, Signal::SIGKILL);
    for id in [2, 3] {
        cluster.delay_fsync(id, 0, "wal");
    }
    wait_until_serving(&cluster);
    cluster
}

fn wait_until_serving(cluster: &Cluster) {
    wait_until("the cluster serves", || {
        [1, 2].iter().all(|&id| cluster.admin(id, "status").status.success())
    });
}

fn assert_has_every_feature(cluster: &Cluster) {
    for arguments in ["--renew renewed", "--limit 2 pool", "--once 1 --expect-next 1h report"] {
        let output = cluster.client(&format!("run --wait 60 {arguments} -- echo ran")).output().unwrap();
        assert_eq!(succeeded(output), "ran\n");
    }
    succeeded(cluster.admin(2, "checkpoints list --check"));
}

/// `XN-4`, `SH-10`, `CP-7`, `JB-13`
#[test]
#[ignore = "needs a C compiler: .ci/full faults"]
fn a_new_cluster_has_every_feature_with_only_a_quorum() {
    assert_has_every_feature(&cluster_without_node_3(&current()));
}
