//! Node-by-node upgrade from the last release, and rollback.

use std::path::Path;
use std::process::Stdio;
use std::thread::sleep;
use std::time::Duration;

use nix::sys::signal::Signal;
use serde_json::Value;
use ticketing_testkit::peer::Received;
use ticketing_testkit::process::Process;

use crate::cluster::{Cluster, IDS, current, last_release, others, wait_until};
use crate::gateways::{Gateways, credentials};
use crate::jobs::{Holder, run_jobs};
use crate::levels::{HIGHEST_LEVEL, level_rises};

/// Restarts a node with `program`, and checks that it works first as a follower and then as the leader.
pub(crate) fn switch(cluster: &mut Cluster, id: usize, program: &Path) {
    switch_with(cluster, id, program, &[]);
}

fn switch_with(cluster: &mut Cluster, id: usize, program: &Path, options: &[&str]) {
    cluster.stop(id, Signal::SIGTERM);
    let job = cluster.client("run --wait 10 job -- true").output().unwrap();
    assert!(job.status.success(), "{job:?}");
    cluster.start_with(id, program, options);
    cluster.wait_until_healthy();
    let transfer = cluster.admin(id, &format!("cluster transfer {id} --yes"));
    assert!(transfer.status.success(), "{transfer:?}");
    cluster.wait_until_healthy();
    assert_eq!(cluster.leader(), id);
}

#[test]
#[ignore = "needs the last release: .ci/full faults"]
fn renewed_jobs_survive_an_upgrade_and_a_rollback() {
    let released = last_release();
    let mut cluster = Cluster::new("election-timeout = 3");
    cluster.start_all(&released);
    let rises_before = level_rises(&cluster);
    let token = cluster.acquire("held", 250);
    let holders = [(&released, "old-client"), (&current(), "new-client")]
        .map(|(program, key)| (key, Holder::start_with(&cluster, program, &format!("--lease 15 {key}"))));
    let jobs = ["shared", "shared"].map(|key| run_jobs(&cluster, "--wait 30", key));

    for program in [&current(), &released] {
        for &id in &IDS[1..] {
            switch(&mut cluster, id, program);
        }
    }
    assert_eq!(level_rises(&cluster), rises_before);
    for id in IDS {
        switch(&mut cluster, id, &current());
    }
    wait_until("the cluster is at the highest feature level", || {
        cluster.status(1)["diagnostics"][0]["feature_level"] == HIGHEST_LEVEL
    });
    assert_eq!(cluster.connect(3).release(token, "held"), Received::released(token, "held"));
    for finish in jobs {
        finish();
    }
    for (key, holder) in holders {
        wait_until("the job has outlived its first lease", || {
            cluster.lock(key)["held_seconds"].as_f64().expect("the lock was lost") > 15.0
        });
        assert_eq!(cluster.lock(key)["token"], holder.token);
        holder.finish();
    }
}

/// The feature level stays the same, so the rollback is possible after every node has been upgraded.
#[test]
#[ignore = "needs the last release: .ci/full faults"]
fn http_holders_and_forwarded_clients_survive_an_upgrade_and_a_rollback_under_load() {
    const LEASE: u64 = 15;
    let released = last_release();
    let mut cluster = Cluster::new("election-timeout = 3");
    let credentials = credentials(&mut cluster, 6);
    let gateways = Gateways::start_in(&mut cluster, &released, &[credentials]);
    let http_holders = gateways.hold(&IDS, 6, LEASE);
    // A client with one address is forwarded whenever its node follows.
    let mut forwarded = Vec::new();
    for (program, name) in [(&released, "old"), (&current(), "new")] {
        for id in IDS {
            let arguments =
                format!("--server {} --lease {LEASE} {name}-{id}", cluster.node(id).client.address());
            forwarded.push(Holder::start_with(&cluster, program, &arguments));
        }
    }
    let mut bench = cluster.client("bench --quiet --json --across-restarts holds --duration 3600 --rate 200");
    bench.stdout(Stdio::piped());
    let mut load = Process::start(bench);
    let jobs = ["alone", "shared", "shared"].map(|key| run_jobs(&cluster, "--wait 30", key));

    let mut requests = 0;
    let mut serve_through = |nodes: [usize; 2]| {
        for id in nodes {
            requests += 1;
            let hold = gateways.take(id, "probe", requests);
            assert_eq!(gateways.call(id, "release", &hold)["released"], true);
        }
        sleep(Duration::from_secs(LEASE + 1));
    };
    // Each mixed cluster outlasts a lease: first a switched node leads, and then one that has yet to be switched.
    for program in [&current(), &released] {
        let switch = |cluster: &mut Cluster, id| {
            switch_with(cluster, id, program, &[credentials, &gateways.option(id)]);
        };
        switch(&mut cluster, 1);
        serve_through(others(1));
        switch(&mut cluster, 2);
        assert!(cluster.admin(3, "cluster transfer 3 --yes").status.success());
        serve_through(others(3));
        switch(&mut cluster, 3);
        serve_through(others(3));
    }

    http_holders.finish();
    forwarded.into_iter().for_each(Holder::finish);
    for finish in jobs {
        finish();
    }
    assert!(load.0.try_wait().unwrap().is_none(), "the load ended early");
    load.signal(Signal::SIGINT);
    let report: Value = serde_json::from_reader(load.0.stdout.take().unwrap()).unwrap();
    // bench does not retry, so it counts each acquire in flight at a redirect as `disconnected`.
    println!("{} operations, errors: {}", report["operations"], report["errors"]);
    assert!(report["operations"].as_u64() > Some(0) && report["violation"].is_null(), "{report}");
    assert_eq!(report["errors"]["lost"].as_u64().unwrap_or(0), 0);
}
