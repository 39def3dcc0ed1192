//! Checkpoints across an upgrade, a rollback, a lost quorum and a stalled disk (`CP-3`, `CP-4`, `CP-7`, `JB-13`).

use std::fs;
use std::path::Path;
use std::process::{Output, Stdio};

use nix::sys::signal::Signal;
use serde_json::{Value, json};
use ticketing_testkit::cluster::isolated_command;
use ticketing_testkit::process::Process;

use crate::cluster::{Cluster, IDS, current, others, released, wait_until};
use crate::jobs::{Holder, run_jobs};
use crate::upgrade::{HIGHEST_LEVEL, level_rises, switch};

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
    lines.lines().next().map(|line| serde_json::from_str(line).unwrap()).unwrap_or_default()
}

#[test]
#[ignore = "needs the released binary: .ci/full faults"]
fn a_0_1_3_cluster_gains_checkpoints_without_downtime() {
    let mut cluster = Cluster::new("election-timeout = 3");
    cluster.start_all(&released("0.1.3"));
    let rises_before = level_rises(&cluster);
    let holder = Holder::start_with(&cluster, &released("0.1.3"), "--lease 15 old");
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
fn a_0_1_4_cluster_keeps_its_checkpoints_and_gains_results_without_downtime() {
    let released = released("0.1.4");
    let mut cluster = Cluster::new("election-timeout = 3");
    cluster.start_all(&released);
    let run = |cluster: &Cluster, arguments: &str| {
        cluster.client(&format!("run --wait 60 {arguments}")).output().unwrap()
    };
    assert_eq!(succeeded(once(&cluster, 1)), "ran\n");
    // These jobs read their checkpoints before the level rises, and record them afterwards.
    let holders = [(&released, "old"), (&current(), "new")]
        .map(|(program, key)| Holder::start_with(&cluster, program, &format!("--once 5 --lease 15 {key}")));
    let jobs = ["jobs", "jobs"].map(|key| run_jobs(&cluster, "--wait 30", key));
    // The leader is the release at first, and then an upgraded node that has an older peer.
    for (id, recorded) in IDS.into_iter().zip(1..) {
        failed(run(&cluster, "--once 1 --expect-next 1h expected -- echo ran"), 78);
        failed(run(&cluster, "--once 1 failing -- false"), 1);
        assert!(listed(&cluster, id, "failing")["failure"].is_null());
        let scheduled = format!("--schedule @yearly --zone UTC scheduled-{id} -- echo ran");
        assert_eq!(succeeded(run(&cluster, &scheduled)), "ran\n");
        switch(&mut cluster, id, &current());
        assert_eq!(succeeded(once(&cluster, recorded)), "");
        assert_eq!(succeeded(once(&cluster, recorded + 1)), "ran\n");
    }
    wait_until("every node is at the highest feature level", || {
        IDS.iter().all(|&id| cluster.status(id)["diagnostics"][0]["feature_level"] == HIGHEST_LEVEL)
    });
    assert_eq!(succeeded(run(&cluster, "--once 1 --expect-next 1h expected -- echo ran")), "ran\n");
    failed(run(&cluster, "--once 1 failing -- false"), 1);
    holders.into_iter().for_each(Holder::finish);

    switch(&mut cluster, 1, &current());
    assert_eq!(listed(&cluster, 2, "failing")["failure"]["count"], 1);
    assert!(listed(&cluster, 2, "expected")["due"].as_u64() > Some(0));
    for (key, number) in [("report", 4), ("old", 5), ("new", 5)] {
        assert_eq!(listed(&cluster, 2, key)["number"], number, "{key}");
    }
    // The released client still reads, records and lists checkpoints that have job fields.
    for (number, printed) in [(1, ""), (2, "ran\n")] {
        let job = format!("run --wait 60 --once {number} expected -- echo ran");
        assert_eq!(succeeded(cluster.client_of(&released, &job).output().unwrap()), printed);
    }
    let list = format!("checkpoints list --admin {}", cluster.node(2).admin.address());
    assert!(succeeded(cluster.client_of(&released, &list).output().unwrap()).contains("failing"));
    jobs.into_iter().for_each(|finish| finish());

    // The release now refuses the state directory, and leaves it intact.
    cluster.stop(2, Signal::SIGTERM);
    cluster.start(2, &released);
    assert_ne!(cluster.exit_code(2), Some(0));
    cluster.start(2, &current());
    cluster.wait_until_healthy();
}

#[test]
#[ignore = "needs the released binary: .ci/full faults"]
fn a_0_1_5_cluster_keeps_its_results_through_an_upgrade_and_a_rollback() {
    upgrade_and_roll_back_a_cluster("0.1.5");
}

#[test]
#[ignore = "needs the released binary: .ci/full faults"]
fn a_0_1_6_cluster_keeps_its_results_through_an_upgrade_and_a_rollback() {
    upgrade_and_roll_back_a_cluster("0.1.6");
}

#[test]
#[ignore = "needs the released binary: .ci/full faults"]
fn a_0_1_7_cluster_keeps_its_results_through_an_upgrade_and_a_rollback() {
    upgrade_and_roll_back_a_cluster("0.1.7");
}

#[test]
#[ignore = "needs the released binary: .ci/full faults"]
fn a_0_1_8_cluster_keeps_its_results_through_an_upgrade_and_a_rollback() {
    upgrade_and_roll_back_a_cluster("0.1.8");
}

#[test]
#[ignore = "needs the released binary: .ci/full faults"]
fn a_0_1_9_cluster_keeps_its_results_through_an_upgrade_and_a_rollback() {
    upgrade_and_roll_back_a_cluster("0.1.9");
}

#[test]
#[ignore = "needs the released binary: .ci/full faults"]
fn a_0_1_10_cluster_keeps_its_results_through_an_upgrade_and_a_rollback() {
    upgrade_and_roll_back_a_cluster("0.1.10");
}

#[test]
#[ignore = "needs the released binary: .ci/full faults"]
fn a_0_1_11_cluster_keeps_its_results_through_an_upgrade_and_a_rollback() {
    upgrade_and_roll_back_a_cluster("0.1.11");
}

#[test]
#[ignore = "needs the released binary: .ci/full faults"]
fn a_0_1_12_cluster_keeps_its_results_through_an_upgrade_and_a_rollback() {
    upgrade_and_roll_back_a_cluster("0.1.12");
}

/// The feature level stays the same, so the rollback is possible after every node has been upgraded.
fn upgrade_and_roll_back_a_cluster(release: &str) {
    let released = released(release);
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
#[ignore = "needs the released binary: .ci/full faults"]
fn a_standalone_server_keeps_its_results_and_holds_through_an_upgrade_from_0_1_5_and_a_rollback() {
    upgrade_and_roll_back_a_standalone_server("0.1.5");
}

#[test]
#[ignore = "needs the released binary: .ci/full faults"]
fn a_standalone_server_keeps_its_results_and_holds_through_an_upgrade_from_0_1_6_and_a_rollback() {
    upgrade_and_roll_back_a_standalone_server("0.1.6");
}

#[test]
#[ignore = "needs the released binary: .ci/full faults"]
fn a_standalone_server_keeps_its_results_and_holds_through_an_upgrade_from_0_1_7_and_a_rollback() {
    upgrade_and_roll_back_a_standalone_server("0.1.7");
}

#[test]
#[ignore = "needs the released binary: .ci/full faults"]
fn a_standalone_server_keeps_its_results_and_holds_through_an_upgrade_from_0_1_8_and_a_rollback() {
    upgrade_and_roll_back_a_standalone_server("0.1.8");
}

#[test]
#[ignore = "needs the released binary: .ci/full faults"]
fn a_standalone_server_keeps_its_results_and_holds_through_an_upgrade_from_0_1_9_and_a_rollback() {
    upgrade_and_roll_back_a_standalone_server("0.1.9");
}

#[test]
#[ignore = "needs the released binary: .ci/full faults"]
fn a_standalone_server_keeps_its_results_and_holds_through_an_upgrade_from_0_1_10_and_a_rollback() {
    upgrade_and_roll_back_a_standalone_server("0.1.10");
}

#[test]
#[ignore = "needs the released binary: .ci/full faults"]
fn a_standalone_server_keeps_its_results_and_holds_through_an_upgrade_from_0_1_11_and_a_rollback() {
    upgrade_and_roll_back_a_standalone_server("0.1.11");
}

#[test]
#[ignore = "needs the released binary: .ci/full faults"]
fn a_standalone_server_keeps_its_results_and_holds_through_an_upgrade_from_0_1_12_and_a_rollback() {
    upgrade_and_roll_back_a_standalone_server("0.1.12");
}

fn upgrade_and_roll_back_a_standalone_server(release: &str) {
    let released = released(release);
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

/// Follows "Rollback" in `docs/upgrading.md`.
#[test]
#[ignore = "needs the released binary: .ci/full faults"]
fn a_standalone_server_keeps_its_numbers_and_holds_through_an_upgrade_from_0_1_4_and_a_rollback() {
    let released = released("0.1.4");
    let mut fixture = Cluster::new("");
    let server = format!("--server {}", fixture.node(1).client.address());
    let run = |fixture: &Cluster, arguments: &str| {
        fixture.client(&format!("run {server} --wait 10 {arguments}")).output().unwrap()
    };
    start_standalone(&mut fixture, &released);
    assert_eq!(succeeded(run(&fixture, "--once 1 report -- echo ran")), "ran\n");
    let holder = Holder::start(&fixture, &format!("{server} --lease 120 held"));

    // Without job fields, the rollback needs no step.
    for (program, number) in [(&current(), 1), (&released, 2), (&current(), 3)] {
        restart_standalone(&mut fixture, program);
        assert_eq!(succeeded(run(&fixture, &format!("--once {number} report -- echo ran"))), "");
        assert_eq!(succeeded(run(&fixture, &format!("--once {} report -- echo ran", number + 1))), "ran\n");
    }
    succeeded(run(&fixture, "--once 5 --expect-next 1h report -- true"));
    failed(run(&fixture, "--once 9 --at-most-once mailing -- false"), 1);
    assert_eq!(listed(&fixture, 1, "mailing")["failure"]["count"], 1);
    fixture.stop(1, Signal::SIGTERM);
    start_standalone(&mut fixture, &released);
    assert_eq!(fixture.exit_code(1), Some(71));
    assert!(fixture.log(1).contains("requires a newer binary"));

    let offline = |program: &Path, arguments: &str| {
        let mut command = fixture.client_of(program, &format!("checkpoints {arguments} --state-dir state"));
        succeeded(command.current_dir(fixture.path("")).output().unwrap())
    };
    fs::write(fixture.path("checkpoints.json"), offline(&current(), "export")).unwrap();
    fs::rename(fixture.path("state/checkpoints"), fixture.path("checkpoints-0.1.5")).unwrap();
    offline(&released, "import checkpoints.json");
    start_standalone(&mut fixture, &released);
    wait_until("the server is ready", || fixture.admin(1, "status").status.success());
    for job in ["--once 5 report", "--once 9 mailing"] {
        assert_eq!(succeeded(run(&fixture, &format!("{job} -- echo ran"))), "");
    }
    let held: Value = serde_json::from_str(&succeeded(fixture.admin(1, "locks list --json"))).unwrap();
    assert_eq!(held["token"], holder.token);
    let fence = succeeded(run(&fixture, "--once 6 report -- printenv TICKETING_FENCE"));
    assert!(fence.trim().parse::<u64>().unwrap() > holder.token);
    let log = fixture.log(1);
    assert!(!log.contains("is a copy") && log.matches("new state directory").count() <= 1, "{log}");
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
