//! Large imports, and checkpoints in the directory of a node that joins a cluster (`CP-4`, `CP-6`).

use std::fs;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use serde_json::{Value, json};
use ticketing_testkit::process::Process;
use ticketing_tokio::{ClientBuilder, LockOptions};
use tokio::runtime::Runtime;

use crate::checkpoints::{failed, listed, succeeded};
use crate::cluster::{Cluster, IDS, current, last_release, others, wait_until};
use crate::jobs::Holder;

fn longest_key(job: usize) -> String {
    format!("{job:0128}")
}

/// Writes an export with the longest keys and labels, and returns the arguments that import it.
pub(crate) fn write_export(cluster: &Cluster, count: usize, has_failures: bool) -> String {
    let text = "x".repeat(128);
    let entries = (0..count).map(|job| {
        let mut entry = json!({ "key": longest_key(job), "number": 7, "time": 1_796_066_487, "label": text });
        if has_failures {
            entry["due"] = json!(1_796_066_487);
            entry["failure"] = json!({ "count": 2, "time": 1_796_066_487, "label": text, "reason": text });
        }
        entry.to_string()
    });
    let path = cluster.path("export");
    fs::write(&path, format!("{{\"checkpoints\":[{}]}}", entries.collect::<Vec<_>>().join(","))).unwrap();
    format!("checkpoints import {}", path.display())
}

fn through(cluster: &Cluster, id: usize, arguments: &str) -> Command {
    cluster.client(&format!("{arguments} --admin {}", cluster.node(id).admin.address()))
}

fn slow_cluster() -> Cluster {
    let cluster = Cluster::running("election-timeout = 3");
    cluster.set_round_trip(20);
    for id in IDS {
        cluster.relay(id).link().bytes_per_second = Some(250_000);
    }
    cluster
}

fn wait_for_first_page(cluster: &Cluster) {
    let first = format!("checkpoints list --json --prefix {}", longest_key(0));
    wait_until("the import has started", || !cluster.admin(cluster.leader(), &first).stdout.is_empty());
}

#[test]
#[ignore = "imports 100,000 checkpoints: .ci/full faults"]
fn the_largest_export_is_imported_through_a_follower() {
    let cluster = Cluster::running("election-timeout = 20");
    let [follower, other] = others(cluster.leader());
    let import = write_export(&cluster, 100_000, true);
    let imported = succeeded(cluster.admin(follower, &import));
    assert_eq!(imported, "created or raised 100000 of 100000 checkpoints\n");
    let last = listed(&cluster, other, &longest_key(99_999));
    assert_eq!(last["failure"]["reason"], "x".repeat(128));
}

/// The import needs about three times the lease to cross a link, and longer than an admin request's timeout.
#[test]
#[ignore = "real-time faults: .ci/full faults"]
fn renewals_continue_during_an_import_on_a_slow_link() {
    let cluster = slow_cluster();
    let import = write_export(&cluster, 25_000, false);
    let mut import = through(&cluster, cluster.leader(), &import);
    let runtime = Runtime::new().unwrap();
    let ticket = runtime.block_on(async {
        let client = ClientBuilder::new().addresses(cluster.addresses()).build().unwrap();
        let options = LockOptions::new(Duration::ZERO).wait(Duration::from_secs(60));
        client.acquire_with(&["held"], &options.lease(Duration::from_secs(10))).await.unwrap()
    });
    let start = Instant::now();
    let import = thread::spawn(move || import.output().unwrap());
    let mut longest = Duration::ZERO;
    while !import.is_finished() {
        let sent = Instant::now();
        let renewed = runtime.block_on(ticket.renew());
        assert!(renewed.is_ok(), "{renewed:?} after {:?}", sent.elapsed());
        longest = longest.max(sent.elapsed());
        thread::sleep(Duration::from_millis(100));
    }
    println!("the import took {:?}, and the longest renewal {longest:?}", start.elapsed());
    assert_eq!(succeeded(import.join().unwrap()), "created or raised 25000 of 25000 checkpoints\n");
}

#[test]
#[ignore = "real-time faults: .ci/full faults"]
fn an_interrupted_import_says_that_it_is_partial_and_can_be_repeated() {
    const COUNT: usize = 4000;
    let mut cluster = slow_cluster();
    let arguments = write_export(&cluster, COUNT, false);
    let start = |cluster: &Cluster, id| {
        let mut import = through(cluster, id, &arguments);
        thread::spawn(move || import.output().unwrap())
    };
    let [follower, other] = others(cluster.leader());
    let import = start(&cluster, follower);
    wait_for_first_page(&cluster);
    let holder = Holder::start(&cluster, &longest_key(COUNT - 1));
    let error = failed(import.join().unwrap(), 76);
    assert!(error.contains("partial, and is safe to repeat") && error.contains("is held"), "{error}");
    holder.finish();

    succeeded(cluster.admin(other, &format!("checkpoints forget --yes {}", longest_key(0))));
    let import = start(&cluster, follower);
    wait_for_first_page(&cluster);
    cluster.stop(follower, Signal::SIGKILL);
    let error = failed(import.join().unwrap(), 76);
    assert!(error.contains("safe to repeat"), "{error}");
    succeeded(cluster.admin(other, &arguments));
    assert_eq!(listed(&cluster, other, &longest_key(COUNT - 1))["number"], 7);
}

/// A proxy may give up on the request.
#[test]
#[ignore = "real-time faults: .ci/full faults"]
fn an_import_outlives_its_connection() {
    let cluster = slow_cluster();
    let mut import = through(&cluster, cluster.leader(), &write_export(&cluster, 4000, false));
    import.stdout(Stdio::null());
    let import = Process::start(import);
    wait_for_first_page(&cluster);
    drop(import);
    wait_until("the import is complete", || !listed(&cluster, 1, &longest_key(3999)).is_null());
}

#[test]
#[ignore = "real-time faults: .ci/full faults"]
fn an_import_stops_waiting_for_a_frozen_node() {
    let mut cluster = slow_cluster();
    let [follower, _] = others(cluster.leader());
    let mut import = through(&cluster, follower, &write_export(&cluster, 4000, false));
    let import = thread::spawn(move || import.output().unwrap());
    wait_for_first_page(&cluster);
    cluster.process(follower).stop();
    assert!(failed(import.join().unwrap(), 76).contains("safe to repeat"));
}

#[test]
#[ignore = "needs the last release: .ci/full faults"]
fn imports_work_between_the_last_release_and_this_one() {
    let released = last_release();
    let mut cluster = Cluster::new("election-timeout = 5");
    cluster.start(1, &released);
    cluster.start(2, &current());
    cluster.start(3, &current());
    cluster.wait_until_healthy();
    let import = write_export(&cluster, 500, true);
    let last = longest_key(499);
    for leader in [1, 2] {
        succeeded(cluster.admin(leader, &format!("cluster transfer {leader} --yes")));
        cluster.wait_until_healthy();
        for id in IDS {
            for program in [&current(), &released] {
                let arguments = format!("{import} --admin {}", cluster.node(id).admin.address());
                let output = cluster.client_of(program, &arguments).output().unwrap();
                assert!(!String::from_utf8_lossy(&output.stderr).contains("left out"), "{output:?}");
                succeeded(output);
                let entry = listed(&cluster, id, &last);
                assert!(entry["number"] == 7 && entry["failure"]["count"] == 2, "{entry}");
                succeeded(cluster.admin(id, &format!("checkpoints forget --yes {last}")));
            }
        }
    }
}

fn warnings(cluster: &Cluster, id: usize) -> String {
    let status: Value = cluster.status(id);
    assert_eq!(status["node"]["is_ready"], true);
    status["diagnostics"][0]["warnings"].to_string()
}

/// A node that joined under 0.1.4 can have such a directory.
#[test]
#[ignore = "three server processes: .ci/full faults"]
fn a_member_warns_until_the_checkpoints_in_its_directory_are_imported() {
    let mut cluster = Cluster::running("election-timeout = 3");
    cluster.acquire("served", 60);
    let import = write_export(&cluster, 3, false);
    let offline = format!("{import} --state-dir {}", cluster.path("offline").display());
    succeeded(cluster.client(&offline).output().unwrap());
    fs::copy(cluster.path("offline/checkpoints"), cluster.path("3/checkpoints")).unwrap();
    let restart = |cluster: &mut Cluster| {
        cluster.stop(3, Signal::SIGTERM);
        cluster.start(3, &current());
        cluster.wait_until_healthy();
    };
    for _ in 0..2 {
        restart(&mut cluster);
        wait_until("the cluster's status has the warning", || {
            String::from_utf8_lossy(&cluster.admin(1, "cluster status").stdout).contains("lacks checkpoints")
        });
    }

    // These are the steps in the warning.
    fs::create_dir(cluster.path("copy")).unwrap();
    fs::copy(cluster.path("3/checkpoints"), cluster.path("copy/checkpoints")).unwrap();
    let export = cluster.client("checkpoints export --state-dir").arg(cluster.path("copy")).output().unwrap();
    fs::write(cluster.path("export"), succeeded(export)).unwrap();
    assert_eq!(succeeded(cluster.admin(1, &import)), "created or raised 3 of 3 checkpoints\n");
    wait_until("the file is renamed", || cluster.path("3/checkpoints.committed").exists());
    assert!(!warnings(&cluster, 3).contains("checkpoints"));
    assert!(!cluster.path("3/checkpoints").exists());
}
