//! Leases across node restarts (`CL-7`).

use std::thread::sleep;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;

use crate::cluster::{Cluster, IDS, current};

#[test]
#[ignore = "real-time faults: .ci/full faults"]
fn a_lease_expires_while_nodes_restart_in_turn() {
    let mut cluster = Cluster::running("");
    let requested = Instant::now();
    cluster.acquire("abandoned", 10);
    for id in IDS.into_iter().cycle().take(15) {
        cluster.stop(id, Signal::SIGKILL);
        cluster.start(id, &current());
        sleep(Duration::from_secs(2));
        if cluster.client("acquire --wait 0 --lease 3 abandoned").status().unwrap().success() {
            println!("granted again after {:?}", requested.elapsed());
            assert!(requested.elapsed() >= Duration::from_secs(10), "the lease expired early");
            return;
        }
    }
    panic!("a 10 s lease is still held after {:?}", requested.elapsed());
}
