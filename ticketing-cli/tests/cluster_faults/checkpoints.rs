//! Checkpoints across an upgrade, a rollback, a lost quorum and a stalled disk (`CP-3`, `CP-4`, `JB-13`).

use std::fs;
use std::path::Path;
use std::process::{Output, Stdio};

use nix::sys::signal::Signal;
use serde_json::{Value, json};
use ticketing_testkit::cluster::isolated_command;
use ticketing_testkit::process::Process;

use crate::cluster::{Cluster, IDS, current, last_release, others, wait_until};
use crate::jobs::Holder;
use crate::upgrade::switch;

fn once(cluster: &Cluster, number: u64) -> Output {
    cluster.client(&format!("run --once {number} --wait 60 report -- echo ran")).output().unwrap()
}

#[track_caller]
pub(crate) fn succeeded(output: Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Returns the stderr of a command that must have exited with `code`.
#[track_caller]
pub(crate) fn failed(output: Output, code: i32) -> String {
    assert!(output.status.code() == Some(code) && output.stdout.is_empty(), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}

/// Returns the entry that node `id` lists for `key`, or null.
#[track_caller]
pub(crate) fn listed(cluster: &Cluster, id: usize, key: &str) -> Value {
    let lines = succeeded(cluster.admin(id, &format!("checkpoints list --json --prefix {key}")));
    lines.lines().next().map_or_default(|line| serde_json::from_str(line).unwrap())
}

/// The feature level stays the same, so the rollback is possible after every node has been upgraded.
#[test]
#[ignore = "needs the last release: .ci/full faults"]
fn a_cluster_keeps_its_results_through_an_upgrade_and_a_rollback() {
    let released = last_release();
    let mut cluster = Cluster::new("election-timeout = 3");
    cluster.start_all(&released);
    let holder = Holder::start_with(&cluster, &released, "--lease 15 held");
    let mut failures = 0;
    for program in [&current(), &released] {
        for id in IDS {
            failed(cluster.client("run --wait 60 --once 1 failing -- false").output().unwrap(), 1);
            failures += 1;
            switch(&mut cluster, id, program);
            // The followers forward the query to the node that has just been switched.
            for follower in others(id) {
                assert_eq!(listed(&cluster, follower, "failing")["failure"]["count"], failures);
            }
        }
    }
    assert_eq!(cluster.lock("held")["token"], holder.token);
    holder.finish();
}

/// Starts a standalone server in the place of node 1, with the directory `state`.
fn start_standalone(fixture: &mut Cluster, program: &Path) {
    let node = fixture.node(1);
    let mut serve = isolated_command(program);
    serve.args(["serve", "--state-dir", "state"]);
    serve.args([
        "--listen",
        &node.client.address().to_string(),
        "--admin",
        &node.admin.address().to_string(),
    ]);
    fixture.spawn(1, serve);
}

fn restart_standalone(fixture: &mut Cluster, program: &Path) {
    fixture.stop(1, Signal::SIGTERM);
    start_standalone(fixture, program);
    wait_until("the server is ready", || fixture.admin(1, "status").status.success());
}

#[test]
#[ignore = "needs the last release: .ci/full faults"]
fn a_standalone_server_keeps_its_results_and_holds_through_an_upgrade_and_a_rollback() {
    let released = last_release();
    let mut fixture = Cluster::new("");
    let server = format!("--server {}", fixture.node(1).client.address());
    start_standalone(&mut fixture, &released);
    let holder = Holder::start(&fixture, &format!("{server} --lease 120 held"));
    for (program, failures) in [(&current(), 1), (&released, 2)] {
        let job = format!("run {server} --wait 10 --once 1 failing -- false");
        failed(fixture.client(&job).output().unwrap(), 1);
        restart_standalone(&mut fixture, program);
        assert_eq!(listed(&fixture, 1, "failing")["failure"]["count"], failures);
    }
    let held: Value = serde_json::from_str(&succeeded(fixture.admin(1, "locks list --json"))).unwrap();
    assert_eq!(held["token"], holder.token);
    holder.finish();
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
    // The imported file must not bring a forgotten checkpoint back.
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
