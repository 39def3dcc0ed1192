//! Checkpoints across an upgrade, a lost quorum and a stalled disk (`CP-3`, `CP-4`, `CP-7`).

use std::fs;
use std::process::{Output, Stdio};

use nix::sys::signal::Signal;
use serde_json::{Value, json};
use ticketing_testkit::cluster::isolated_command;
use ticketing_testkit::process::Process;

use crate::cluster::{Cluster, IDS, current, others, released, wait_until};
use crate::jobs::{Holder, run_jobs};
use crate::upgrade::{level_rises, switch};

fn once(cluster: &Cluster, number: u64) -> Output {
    cluster.client(&format!("run --once {number} --wait 60 report -- echo ran")).output().unwrap()
}

#[track_caller]
fn succeeded(output: Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
#[ignore = "needs the released binary: .ci/full faults"]
fn a_55d642a7_cluster_gains_checkpoints_without_downtime() {
    let mut cluster = Cluster::new("election-timeout = 3");
    cluster.start_all(&released("55d642a7"));
    let rises_before = level_rises(&cluster);
    let holder = Holder::start_with(&cluster, &released("55d642a7"), "--lease 15 old");
    let jobs = ["jobs", "jobs"].map(|key| run_jobs(&cluster, "--wait 30", key));
    // The leader is the release at first, and then an upgraded node that has an older peer.
    for id in IDS {
        for refused in [once(&cluster, 1), cluster.admin(cluster.leader(), "checkpoints list")] {
            assert!(refused.status.code() == Some(78) && refused.stdout.is_empty(), "{refused:?}");
        }
        if id == 3 {
            // An upgraded follower forwards the request to the release.
            succeeded(cluster.admin(3, "cluster transfer 3 --yes"));
            cluster.wait_until_healthy();
            let refused = cluster.admin(1, "checkpoints list");
            assert_eq!(refused.status.code(), Some(78), "{refused:?}");
        }
        switch(&mut cluster, id, &current());
    }
    wait_until("the feature level rises", || level_rises(&cluster) > rises_before);
    wait_until("every node offers the feature", || {
        IDS.iter().all(|&id| cluster.status(id)["diagnostics"][0]["feature_level"].as_u64() >= Some(6))
    });
    assert_eq!(succeeded(once(&cluster, 1)), "ran\n");
    switch(&mut cluster, 1, &current());
    assert_eq!(succeeded(once(&cluster, 1)), "");
    jobs.into_iter().for_each(|finish| finish());
    holder.finish();
}

#[test]
#[ignore = "needs the released binary: .ci/full faults"]
fn a_685c890e_cluster_keeps_its_checkpoints_through_an_upgrade() {
    let mut cluster = Cluster::new("election-timeout = 3");
    cluster.start_all(&released("685c890e"));
    assert_eq!(succeeded(once(&cluster, 1)), "ran\n");
    for (id, recorded) in IDS.into_iter().zip(1..) {
        switch(&mut cluster, id, &current());
        assert_eq!(succeeded(once(&cluster, recorded)), "");
        assert_eq!(succeeded(once(&cluster, recorded + 1)), "ran\n");
    }
}

#[test]
#[ignore = "starts two clusters: .ci/full faults"]
fn recovery_from_a_lost_quorum_keeps_a_survivors_checkpoints() {
    let mut lost = Cluster::running("election-timeout = 3");
    let [survivor, follower] = others(lost.leader());
    // A follower forwards changes, and a listing of this size has several pages.
    let entries = (0..2500).map(|job| json!({ "key": format!("job/{job:04}"), "number": job }));
    fs::write(lost.path("many"), json!({ "checkpoints": entries.collect::<Vec<_>>() }).to_string()).unwrap();
    succeeded(lost.admin(follower, &format!("checkpoints import {}", lost.path("many").display())));
    succeeded(lost.admin(follower, "checkpoints forget --yes job/0007"));
    // Without the other follower, every commit includes the survivor.
    lost.stop(follower, Signal::SIGKILL);
    assert_eq!(succeeded(once(&lost, 41)), "ran\n");
    let served = succeeded(lost.admin(survivor, "checkpoints export"));
    for id in others(follower) {
        lost.stop(id, Signal::SIGKILL);
    }
    let export = format!("checkpoints export --state-dir {}", lost.path(&survivor.to_string()).display());
    assert_eq!(succeeded(lost.client(&export).output().unwrap()), served);

    let mut new = Cluster::new("election-timeout = 3");
    fs::write(new.path("export"), served).unwrap();
    let (state, file) = (new.path("2"), new.path("export"));
    succeeded(new.client("checkpoints import --state-dir").args([state, file]).output().unwrap());
    new.start_all(&current());
    assert_eq!(succeeded(once(&new, 41)), "");
    assert_eq!(succeeded(once(&new, 42)), "ran\n");
    // The imported file stays in the directory, and must not bring a forgotten checkpoint back.
    succeeded(new.admin(1, "checkpoints forget --yes job/0008"));
    IDS.into_iter().for_each(|id| new.stop(id, Signal::SIGKILL));
    new.start_all(&current());
    let export: Value = serde_json::from_str(&succeeded(new.admin(3, "checkpoints export"))).unwrap();
    assert_eq!(export["checkpoints"].as_array().unwrap().len(), 2499);
    assert_eq!(export["checkpoints"][7]["key"], "job/0009");
}

#[test]
#[ignore = "needs a C compiler: .ci/full faults"]
fn a_stalled_checkpoint_sync_delays_no_other_request_of_a_standalone_server() {
    // The fixture provides the addresses and the controllable fsync.
    let mut fixture = Cluster::new("");
    let (address, admin) = (fixture.node(1).client.address(), fixture.node(1).admin.address());
    let mut serve = isolated_command(&current());
    serve.args(format!("serve --listen {address} --admin {admin} --state-dir state").split(' '));
    serve.env("LD_PRELOAD", fixture.path("slow_fsync.so")).env("SLOW_FSYNC", "1.fsync");
    fixture.spawn(1, serve);
    fixture.delay_fsync(1, 600_000, "checkpoints.new");
    let mut job = fixture.client(&format!("run --server {address} --once 1 --wait 60 report -- echo ran"));
    job.stdout(Stdio::piped());
    let mut job = Process::start(job);
    wait_until("the write has started", || fixture.path("state/checkpoints.new").exists());
    // A longer lease than any before also needs a write.
    succeeded(fixture.client(&format!("run --server {address} --lease 250 other -- true")).output().unwrap());
    assert!(job.0.try_wait().unwrap().is_none() && !fixture.path("state/checkpoints").exists());
    fixture.delay_fsync(1, 0, "checkpoints.new");
    assert_eq!(job.lines().next().unwrap().unwrap(), "ran");
    assert!(job.0.wait().unwrap().success());
}
