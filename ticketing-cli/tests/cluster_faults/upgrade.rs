//! Node-by-node upgrade from released binaries, and rollback.

use std::path::Path;
use std::process::Stdio;
use std::thread::sleep;
use std::time::Duration;

use nix::sys::signal::Signal;
use serde_json::Value;
use ticketing_testkit::peer::Received;
use ticketing_testkit::process::Process;
use ticketing_tokio::{AcquireError, CallError, ClientBuilder, LockOptions, Ticket};
use tokio::runtime::Runtime;

use crate::cluster::{Cluster, IDS, current, others, released, wait_until};
use crate::gateways::{Gateways, credentials};
use crate::jobs::{Holder, run_jobs};

pub(crate) const HIGHEST_LEVEL: u64 = 7;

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

pub(crate) fn level_rises(cluster: &Cluster) -> usize {
    IDS.map(|id| cluster.log(id)).concat().matches("raised the cluster's feature level").count()
}

fn level_has_risen(cluster: &Cluster) -> bool {
    level_rises(cluster) > 0
}

#[test]
#[ignore = "needs the released binary: .ci/full faults"]
fn a_0_1_1_cluster_is_upgraded_and_rolled_back_under_load() {
    let released = released("0.1.1");
    let mut cluster = Cluster::new("election-timeout = 3");
    cluster.start_all(&released);
    let token = cluster.acquire("held", 250);
    let mut bench = cluster.client("bench --quiet --json --across-restarts holds --duration 240 --rate 200");
    bench.stdout(Stdio::piped());
    let mut load = Process::start(bench);
    let jobs = ["alone", "shared", "shared"].map(|key| run_jobs(&cluster, "--wait 10", key));

    for program in [&current(), &released, &current()] {
        switch(&mut cluster, 1, program);
        switch(&mut cluster, 2, program);
    }
    assert!(!level_has_risen(&cluster));
    let refused = cluster.client("run --renew --wait 10 renewed -- true").output().unwrap();
    assert_eq!(refused.status.code(), Some(78), "{refused:?}");
    switch(&mut cluster, 3, &current());
    wait_until("the feature level rises", || level_has_risen(&cluster));
    assert_eq!(cluster.connect(3).release(token, "held"), Received::released(token, "held"));
    let renewed = Holder::start(&cluster, "renewed");

    for finish in jobs {
        finish();
    }
    load.signal(Signal::SIGINT);
    let report: Value = serde_json::from_reader(load.0.stdout.take().unwrap()).unwrap();
    // bench does not retry, so it counts each acquire in flight at a redirect as `disconnected`.
    println!("{} operations, errors: {}", report["operations"], report["errors"]);
    assert!(report["operations"].as_u64() > Some(0) && report["violation"].is_null(), "{report}");
    assert_eq!(report["errors"]["lost"].as_u64().unwrap_or(0), 0);

    // The old binary now refuses the state directory and leaves it intact.
    cluster.wait_until_healthy();
    cluster.stop(1, Signal::SIGTERM);
    cluster.start(1, &released);
    assert_ne!(cluster.exit_code(1), Some(0));
    cluster.start(1, &current());
    cluster.wait_until_healthy();
    assert!(cluster.acquire("held", 60) > token);
    assert_eq!(cluster.lock("renewed")["token"], renewed.token);
    renewed.finish();
}

#[test]
#[ignore = "needs the released binary: .ci/full faults"]
fn renewed_jobs_survive_an_upgrade_from_0_1_2_and_a_rollback() {
    renewed_jobs_survive_an_upgrade_and_a_rollback("0.1.2");
}

#[test]
#[ignore = "needs the released binary: .ci/full faults"]
fn renewed_jobs_survive_an_upgrade_from_0_1_3_and_a_rollback() {
    renewed_jobs_survive_an_upgrade_and_a_rollback("0.1.3");
}

#[test]
#[ignore = "needs the released binary: .ci/full faults"]
fn renewed_jobs_survive_an_upgrade_from_0_1_4_and_a_rollback() {
    renewed_jobs_survive_an_upgrade_and_a_rollback("0.1.4");
}

#[test]
#[ignore = "needs the released binary: .ci/full faults"]
fn renewed_jobs_survive_an_upgrade_from_0_1_5_and_a_rollback() {
    renewed_jobs_survive_an_upgrade_and_a_rollback("0.1.5");
}

#[test]
#[ignore = "needs the released binary: .ci/full faults"]
fn renewed_jobs_survive_an_upgrade_from_0_1_6_and_a_rollback() {
    renewed_jobs_survive_an_upgrade_and_a_rollback("0.1.6");
}

#[test]
#[ignore = "needs the released binary: .ci/full faults"]
fn renewed_jobs_survive_an_upgrade_from_0_1_7_and_a_rollback() {
    renewed_jobs_survive_an_upgrade_and_a_rollback("0.1.7");
}

#[test]
#[ignore = "needs the released binary: .ci/full faults"]
fn renewed_jobs_survive_an_upgrade_from_0_1_8_and_a_rollback() {
    renewed_jobs_survive_an_upgrade_and_a_rollback("0.1.8");
}

#[test]
#[ignore = "needs the released binary: .ci/full faults"]
fn renewed_jobs_survive_an_upgrade_from_0_1_9_and_a_rollback() {
    renewed_jobs_survive_an_upgrade_and_a_rollback("0.1.9");
}

#[test]
#[ignore = "needs the released binary: .ci/full faults"]
fn renewed_jobs_survive_an_upgrade_from_0_1_10_and_a_rollback() {
    renewed_jobs_survive_an_upgrade_and_a_rollback("0.1.10");
}

#[test]
#[ignore = "needs the released binary: .ci/full faults"]
fn renewed_jobs_survive_an_upgrade_from_0_1_11_and_a_rollback() {
    renewed_jobs_survive_an_upgrade_and_a_rollback("0.1.11");
}

#[test]
#[ignore = "needs the released binary: .ci/full faults"]
fn renewed_jobs_survive_an_upgrade_from_0_1_12_and_a_rollback() {
    renewed_jobs_survive_an_upgrade_and_a_rollback("0.1.12");
}

fn renewed_jobs_survive_an_upgrade_and_a_rollback(release: &str) {
    let released = released(release);
    let mut cluster = Cluster::new("election-timeout = 3");
    cluster.start_all(&released);
    let rises_before = level_rises(&cluster);
    let holders = [(&released, "old-client"), (&current(), "new-client")]
        .map(|(program, key)| (key, Holder::start_with(&cluster, program, &format!("--lease 15 {key}"))));
    let jobs = ["shared", "shared"].map(|key| run_jobs(&cluster, "--wait 30", key));

    // A rollback is possible only while one node keeps the feature level from rising.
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

#[test]
#[ignore = "needs the released binary: .ci/full faults"]
fn http_holders_and_forwarded_clients_survive_an_upgrade_from_0_1_3() {
    http_holders_and_forwarded_clients_survive_an_upgrade("0.1.3");
}

#[test]
#[ignore = "needs the released binary: .ci/full faults"]
fn http_holders_and_forwarded_clients_survive_an_upgrade_from_0_1_4() {
    http_holders_and_forwarded_clients_survive_an_upgrade("0.1.4");
}

#[test]
#[ignore = "needs the released binary: .ci/full faults"]
fn http_holders_and_forwarded_clients_survive_an_upgrade_from_0_1_5() {
    http_holders_and_forwarded_clients_survive_an_upgrade("0.1.5");
}

#[test]
#[ignore = "needs the released binary: .ci/full faults"]
fn http_holders_and_forwarded_clients_survive_an_upgrade_from_0_1_6() {
    http_holders_and_forwarded_clients_survive_an_upgrade("0.1.6");
}

#[test]
#[ignore = "needs the released binary: .ci/full faults"]
fn http_holders_and_forwarded_clients_survive_an_upgrade_from_0_1_7() {
    http_holders_and_forwarded_clients_survive_an_upgrade("0.1.7");
}

#[test]
#[ignore = "needs the released binary: .ci/full faults"]
fn http_holders_and_forwarded_clients_survive_an_upgrade_from_0_1_8() {
    http_holders_and_forwarded_clients_survive_an_upgrade("0.1.8");
}

#[test]
#[ignore = "needs the released binary: .ci/full faults"]
fn http_holders_and_forwarded_clients_survive_an_upgrade_from_0_1_9() {
    http_holders_and_forwarded_clients_survive_an_upgrade("0.1.9");
}

#[test]
#[ignore = "needs the released binary: .ci/full faults"]
fn http_holders_and_forwarded_clients_survive_an_upgrade_from_0_1_10() {
    http_holders_and_forwarded_clients_survive_an_upgrade("0.1.10");
}

#[test]
#[ignore = "needs the released binary: .ci/full faults"]
fn http_holders_and_forwarded_clients_survive_an_upgrade_from_0_1_11() {
    http_holders_and_forwarded_clients_survive_an_upgrade("0.1.11");
}

#[test]
#[ignore = "needs the released binary: .ci/full faults"]
fn http_holders_and_forwarded_clients_survive_an_upgrade_from_0_1_12() {
    http_holders_and_forwarded_clients_survive_an_upgrade("0.1.12");
}

fn http_holders_and_forwarded_clients_survive_an_upgrade(release: &str) {
    const LEASE: u64 = 15;
    let released = released(release);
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

    // Each mixed cluster outlasts a lease: with old followers of a new leader, and then the reverse.
    let upgrade = |cluster: &mut Cluster, id| {
        switch_with(cluster, id, &current(), &[credentials, &gateways.option(id)]);
    };
    let serve_through = |nodes: [usize; 2], number| {
        for id in nodes {
            let hold = gateways.take(id, "probe", number + id);
            assert_eq!(gateways.call(id, "release", &hold)["released"], true);
        }
        sleep(Duration::from_secs(LEASE + 1));
    };
    upgrade(&mut cluster, 1);
    serve_through(others(1), 0);
    upgrade(&mut cluster, 2);
    assert!(cluster.admin(3, "cluster transfer 3 --yes").status.success());
    serve_through(others(3), 10);
    upgrade(&mut cluster, 3);
    serve_through(others(3), 20);
    http_holders.finish();
    forwarded.into_iter().for_each(Holder::finish);
}

/// `SH-6`, `SH-10`
#[test]
#[ignore = "needs the released binary: .ci/full faults"]
fn a_0_1_2_cluster_gains_sharing_without_downtime() {
    let released = released("0.1.2");
    let mut cluster = Cluster::new("election-timeout = 3");
    cluster.start_all(&released);
    let old_holder = Holder::start_with(&cluster, &released, "--lease 15 old");
    let jobs = ["jobs", "jobs"].map(|key| run_jobs(&cluster, "--wait 30", key));
    // One client lives through the upgrade, so some of its connections predate the new level.
    let runtime = Runtime::new().unwrap();
    let addresses = IDS.map(|id| cluster.node(id).client.address().to_string());
    let client = runtime.block_on(async { ClientBuilder::new().addresses(addresses).build().unwrap() });
    let shared = LockOptions::new(Duration::ZERO)
        .wait(Duration::from_secs(30))
        .lease(Duration::from_secs(250))
        .shared();
    let share = || runtime.block_on(client.acquire_with(&["pool"], &shared));

    // The leader is the release at first, and then an upgraded node that has an older peer.
    for id in IDS {
        let refused = share();
        assert!(matches!(refused, Err(AcquireError::Unsupported)), "{refused:?}");
        assert_eq!(runtime.block_on(client.holders("pool")), Err(CallError::Unsupported));
        for arguments in ["acquire --wait 30 --limit 2 pool", "who pool", "who --watch pool"] {
            let refused = cluster.client(arguments).output().unwrap();
            assert_eq!(refused.status.code(), Some(78), "{refused:?}");
        }
        assert!(cluster.lock("pool").is_null() && !level_has_risen(&cluster));
        switch(&mut cluster, id, &current());
    }
    wait_until("the feature level rises", || level_has_risen(&cluster));
    let holders = |key| runtime.block_on(client.holders(key));
    wait_until("the client finds the feature", || holders("old").is_ok());
    assert_eq!(holders("old").unwrap().holders[0].token.value(), old_holder.token);

    // The released client waits for both readers, and a later reader waits for it.
    let readers = [share().unwrap(), share().unwrap()];
    assert_eq!(readers.each_ref().map(Ticket::slot), [0, 1]);
    let mut command = cluster.client_of(&released, "run --wait 60 pool -- printenv TICKETING_FENCE");
    command.stdout(Stdio::piped());
    let mut writer = Process::start(command);
    let await_waiters =
        |count| wait_until("the waiters are queued", || holders("pool").unwrap().waiting == count);
    await_waiters(1);
    let late_reader = runtime.spawn(client.acquire_with(&["pool"], &shared));
    for reader in readers {
        await_waiters(2);
        runtime.block_on(reader.release()).unwrap();
    }
    assert!(writer.0.wait().unwrap().success());
    let token: u64 = writer.lines().next().unwrap().unwrap().parse().unwrap();
    assert!(runtime.block_on(late_reader).unwrap().unwrap().token().value() > token);

    jobs.into_iter().for_each(|finish| finish());
    old_holder.finish();
}
