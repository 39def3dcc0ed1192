//! Leases (`CL-7`) and the offer of the extension (`XN-4`) across node restarts, and a node that is started twice.

use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use ticketing_testkit::process::Process;

use crate::cluster::{Cluster, IDS, current, wait_until};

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

#[test]
#[ignore = "three server processes: .ci/full faults"]
fn a_node_restarted_alone_offers_the_extension_unless_disabled() {
    let mut cluster = Cluster::running("");
    IDS.into_iter().for_each(|id| cluster.stop(id, Signal::SIGKILL));
    for (options, expected) in [(&[][..], true), (&["--base-protocol"], false)] {
        cluster.start_with(2, &current(), options);
        wait_until("the node accepts clients", || {
            cluster.offers_extension(2).inspect(|&is_offered| assert_eq!(is_offered, expected)).is_some()
        });
        cluster.stop(2, Signal::SIGKILL);
    }
}

#[test]
#[ignore = "three server processes: .ci/full faults"]
fn a_cloned_node_is_logged_and_shown_while_it_runs() {
    let mut cluster = Cluster::running("election-timeout = 5");
    cluster.stop(3, Signal::SIGTERM);
    assert!(
        Command::new("cp")
            .arg("-a")
            .args(["3", "clone"].map(|name| cluster.path(name)))
            .status()
            .unwrap()
            .success()
    );
    let mut adopt = cluster.client("cluster adopt --yes --state-dir");
    assert!(adopt.arg(cluster.path("clone")).status().unwrap().success());
    cluster.start(3, &current());
    let mut command = cluster.client(
        "serve --cluster cluster.toml --node 3 --state-dir clone --listen 127.0.0.1:0 --listen-peers 127.0.0.1:0",
    );
    command.current_dir(cluster.path(""));
    let clone = Process::start(command);

    let warning = "node 3 is running twice";
    let is_shown = || String::from_utf8_lossy(&cluster.admin(3, "cluster status").stdout).contains(warning);
    wait_until("the status shows the clone", is_shown);
    wait_until("both peers log the clone", || [1, 2].iter().all(|&id| cluster.log(id).contains(warning)));
    drop(clone);
    wait_until("the warning ends", || !is_shown());
}
