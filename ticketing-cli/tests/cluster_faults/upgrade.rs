//! Node-by-node upgrade from the released binary, and rollback.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;
use std::{env, thread};

use nix::sys::signal::Signal;
use serde_json::Value;
use ticketing_testkit::peer::Said;
use ticketing_testkit::process::Process;

use crate::cluster::{Cluster, IDS, current, signal, wait_until};

/// Restarts a node with `program`, and checks that it works first as a follower and then as the leader.
fn switch(cluster: &mut Cluster, id: usize, program: &Path) {
    cluster.stop(id, Signal::SIGTERM);
    let job = cluster.client("run --wait 10 job -- true").output().unwrap();
    assert!(job.status.success(), "{job:?}");
    cluster.start(id, program);
    cluster.wait_until_healthy();
    let transfer = cluster.admin(id, &format!("cluster transfer {id} --yes"));
    assert!(transfer.status.success(), "{transfer:?}");
    cluster.wait_until_healthy();
    assert_eq!(cluster.leader(), id);
}

/// Runs jobs on `key` one after another. The returned function stops them and asserts that all succeeded.
fn run_jobs(cluster: &Cluster, key: &str) -> impl FnOnce() + use<> {
    let mut command = cluster.client(&format!("run --wait 10 {key} -- sleep 0.05"));
    let (running, stopped) = mpsc::channel::<()>();
    let jobs = thread::spawn(move || {
        let mut count = 0;
        while stopped.recv_timeout(Duration::from_millis(1)) == Err(RecvTimeoutError::Timeout) {
            let job = command.output().unwrap();
            assert!(job.status.success(), "{job:?}");
            count += 1;
        }
        count
    });
    move || {
        drop(running);
        let count = jobs.join().expect("a job failed");
        println!("{count} jobs succeeded");
        assert!(count > 0);
    }
}

fn level_has_risen(cluster: &Cluster) -> bool {
    IDS.iter().any(|&id| cluster.log(id).contains("raised the cluster's feature level"))
}

#[test]
#[ignore = "needs the released binary: .ci/full faults"]
fn a_cluster_is_upgraded_and_rolled_back_under_load() {
    let released = PathBuf::from(env::var_os("TICKETING_RELEASED").expect("TICKETING_RELEASED is not set"));
    let mut cluster = Cluster::new("election-timeout = 3");
    cluster.start_all(&released);
    let token = cluster.acquire("held", 250);
    let mut bench = cluster.client("bench --quiet --json --across-restarts holds --duration 240 --rate 200");
    bench.stdout(Stdio::piped());
    let mut load = Process::start(bench);
    let jobs = ["alone", "shared", "shared"].map(|key| run_jobs(&cluster, key));

    for program in [&current(), &released, &current()] {
        switch(&mut cluster, 1, program);
        switch(&mut cluster, 2, program);
    }
    assert!(!level_has_risen(&cluster));
    switch(&mut cluster, 3, &current());
    wait_until("the feature level rises", || level_has_risen(&cluster));
    assert_eq!(cluster.connect(3).release(token, "held"), Said::released(token, "held"));

    for finish in jobs {
        finish();
    }
    signal(&load, Signal::SIGINT);
    let report: Value = serde_json::from_reader(load.0.stdout.take().unwrap()).unwrap();
    // bench does not retry, so it counts each acquire in flight at a redirect as `disconnected`.
    println!("{} operations, errors: {}", report["operations"], report["errors"]);
    assert!(report["operations"].as_u64() > Some(0) && report["violation"].is_null(), "{report}");
    assert_eq!(report["errors"]["lost"].as_u64().unwrap_or(0), 0);

    // The old binary now refuses the state directory and leaves it intact.
    cluster.wait_until_healthy();
    cluster.stop(1, Signal::SIGTERM);
    cluster.start(1, &released);
    wait_until("the old binary exits", || cluster.process(1).0.try_wait().unwrap().is_some());
    assert!(!cluster.process(1).0.wait().unwrap().success());
    cluster.start(1, &current());
    cluster.wait_until_healthy();
    assert!(cluster.acquire("held", 60) > token);
}
