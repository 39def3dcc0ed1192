//! A cluster that serves at feature level 1, because a member failed during the bootstrap.

use std::assert_matches;
use std::process::Stdio;
use std::time::Duration;

use nix::sys::signal::Signal;
use ticketing_testkit::peer::Received;
use ticketing_testkit::process::Process;
use ticketing_tokio::{AcquireError, CallError, ClientBuilder, LockOptions, Ticket};
use tokio::runtime::Runtime;

use crate::checkpoints::{failed, listed, succeeded};
use crate::cluster::{Cluster, IDS, current, wait_until};
use crate::jobs::run_jobs;

pub(crate) const HIGHEST_LEVEL: u64 = 7;

pub(crate) fn level_rises(cluster: &Cluster) -> usize {
    IDS.map(|id| cluster.log(id)).concat().matches("raised the cluster's feature level").count()
}

/// Returns a cluster whose node 3 was killed between the bootstrap and the first election.
fn cluster_at_level_1() -> Cluster {
    let mut cluster = Cluster::new("election-timeout = 3");
    for id in [2, 3] {
        cluster.start(id, &current());
        wait_until("the node has started", || cluster.log(id).contains("has not joined a cluster yet"));
        // The node cannot vote until it can sync.
        cluster.delay_fsync(id, 600_000, "wal");
    }
    cluster.start(1, &current());
    wait_until("the cluster is bootstrapped", || cluster.log(1).contains("bootstrapped the cluster"));
    cluster.stop(3, Signal::SIGKILL);
    for id in [2, 3] {
        cluster.delay_fsync(id, 0, "wal");
    }
    wait_until("the cluster serves", || {
        [1, 2].iter().all(|&id| cluster.admin(id, "status").status.success())
    });
    assert_eq!(cluster.status(1)["diagnostics"][0]["feature_level"], 1);
    cluster
}

fn raise_level(cluster: &mut Cluster) {
    assert_eq!(level_rises(cluster), 0);
    cluster.start(3, &current());
    cluster.wait_until_healthy();
    wait_until("every node is at the highest feature level", || {
        IDS.iter().all(|&id| cluster.status(id)["diagnostics"][0]["feature_level"] == HIGHEST_LEVEL)
    });
}

/// `XN-4`, `CP-7`, `JB-11`, `JB-13`
#[test]
#[ignore = "needs a C compiler: .ci/full faults"]
fn a_cluster_gains_renewals_and_checkpoints_without_downtime() {
    let mut cluster = cluster_at_level_1();
    let token = cluster.acquire("held", 250);
    let jobs = ["jobs", "jobs"].map(|key| run_jobs(&cluster, "--wait 30", key));
    let run = |cluster: &Cluster, arguments: &str| {
        cluster.client(&format!("run --wait 60 {arguments} -- echo ran")).output().unwrap()
    };
    let needs_features = ["--renew renewed", "--once 1 report", "--once 1 --expect-next 1h expected"];
    let needs_checkpoints = ["checkpoints list", "checkpoints list --check", "checkpoints clear report"];
    for arguments in needs_features {
        failed(run(&cluster, arguments), 78);
    }
    for command in needs_checkpoints {
        for id in [1, 2] {
            failed(cluster.admin(id, command), 78);
        }
    }

    raise_level(&mut cluster);
    for arguments in needs_features {
        assert_eq!(succeeded(run(&cluster, arguments)), "ran\n");
    }
    assert_eq!(succeeded(run(&cluster, "--once 1 report")), "");
    assert!(listed(&cluster, 2, "expected")["due"].as_u64() > Some(0));
    for command in needs_checkpoints {
        for id in IDS {
            succeeded(cluster.admin(id, command));
        }
    }
    assert_eq!(cluster.connect(cluster.leader()).release(token, "held"), Received::released(token, "held"));
    for finish in jobs {
        finish();
    }
}

/// `SH-6`, `SH-10`
#[test]
#[ignore = "needs a C compiler: .ci/full faults"]
fn a_cluster_gains_sharing_without_downtime() {
    let mut cluster = cluster_at_level_1();
    let token = cluster.acquire("held", 250);
    // One client lives through the change, so some of its connections predate the new level.
    let runtime = Runtime::new().unwrap();
    let client =
        runtime.block_on(async { ClientBuilder::new().addresses(cluster.addresses()).build().unwrap() });
    let shared = LockOptions::new(Duration::ZERO)
        .wait(Duration::from_secs(30))
        .lease(Duration::from_secs(250))
        .shared();
    let share = || runtime.block_on(client.acquire_with(&["pool"], &shared));
    let holders = |key| runtime.block_on(client.holders(key));
    let refused = share();
    assert_matches!(refused, Err(AcquireError::Unsupported));
    assert_eq!(holders("pool"), Err(CallError::Unsupported));
    for arguments in ["acquire --wait 30 --limit 2 pool", "who pool", "who --watch pool"] {
        failed(cluster.client(arguments).output().unwrap(), 78);
    }

    raise_level(&mut cluster);
    assert!(cluster.lock("pool").is_null());
    wait_until("the client finds the feature", || holders("held").is_ok());
    assert_eq!(holders("held").unwrap().holders[0].token.value(), token);

    // A client of the base protocol waits for both readers, and a later reader waits for it.
    let readers = [share().unwrap(), share().unwrap()];
    assert_eq!(readers.each_ref().map(Ticket::slot), [0, 1]);
    let mut command = cluster.client("run --base-protocol --wait 60 pool -- printenv TICKETING_FENCE");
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
}
