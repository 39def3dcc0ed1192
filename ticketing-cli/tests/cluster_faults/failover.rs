//! Jobs that must not notice a failover.

use std::env;
use std::fs::{self, File};
use std::process::Stdio;
use std::thread::sleep;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use ticketing_testkit::process::Process;

use crate::cluster::{Cluster, IDS, current, others, wait_until};
use crate::jobs::{Holder, run_jobs};

fn size(variable: &str, default: u64) -> u64 {
    env::var(variable).map_or(default, |text| text.parse().expect(variable))
}

fn restart(cluster: &mut Cluster, id: usize, how: Signal) {
    cluster.stop(id, how);
    cluster.start(id, &current());
    cluster.wait_until_healthy();
}

fn kill_leader(cluster: &mut Cluster) {
    restart(cluster, cluster.leader(), Signal::SIGKILL);
}

/// Kills, freezes or partitions the leader, depending on the number of the `fault`, and waits for its recovery.
fn disrupt_leader(cluster: &mut Cluster, fault: u64) {
    let leader = cluster.leader();
    // Longer outages also outlast the clients' ping timeout.
    let outage = |cluster: &Cluster| {
        cluster.leader_among(&others(leader));
        sleep(Duration::from_secs(fault % 7));
    };
    match fault % 3 {
        0 => {
            cluster.stop(leader, Signal::SIGKILL);
            cluster.start(leader, &current());
        }
        1 => {
            cluster.process(leader).stop();
            outage(cluster);
            cluster.process(leader).resume();
        }
        _ => {
            cluster.isolate(Some(leader));
            outage(cluster);
            cluster.isolate(None);
        }
    }
    cluster.wait_until_healthy();
}

#[test]
#[ignore = "real-time faults: .ci/full faults"]
fn a_renewed_job_keeps_its_token_label_and_hold_time() {
    let duration = Duration::from_secs(size("TICKETING_JOB_SECONDS", 25));
    let mut cluster = Cluster::new("");
    IDS.into_iter().for_each(|id| cluster.start(id, &current()));
    // The job starts before the bootstrap, and waits for it.
    let requested = Instant::now();
    let job = Holder::start(&cluster, "--lease 10 --label déploiement --key schema job");
    let (granted, mut rounds) = (Instant::now(), 0);
    cluster.wait_until_healthy();
    while granted.elapsed() < duration {
        kill_leader(&mut cluster);
        IDS.into_iter().for_each(|id| restart(&mut cluster, id, Signal::SIGTERM));
        kill_leader(&mut cluster);
        sleep(duration / 30);
        for key in ["job", "schema"] {
            let least = 0.95 * granted.elapsed().as_secs_f64() - 3.0;
            let lock = cluster.lock(key);
            assert!(lock["token"] == job.token && lock["label"] == "déploiement", "{lock}");
            let held = lock["held_seconds"].as_f64().unwrap();
            assert!(
                (least..requested.elapsed().as_secs_f64()).contains(&held),
                "{lock} after {:?}",
                granted.elapsed()
            );
        }
        rounds += 1;
    }
    job.finish();
    println!(
        "held for {:?} through {} leader kills and {rounds} rolling restarts",
        granted.elapsed(),
        2 * rounds
    );
    assert!(cluster.lock("job").is_null());
}

#[test]
#[ignore = "real-time faults: .ci/full faults"]
fn a_failover_orphans_no_grant() {
    let mut cluster = Cluster::running("");
    // An orphaned lock would outlast the wait, and fail the other jobs.
    let jobs = [(); 8].map(|()| run_jobs(&cluster, "--wait 60 --lease 250", "shared"));
    for fault in 0..size("TICKETING_FAULTS", 6) {
        sleep(Duration::from_secs(1));
        disrupt_leader(&mut cluster, fault);
    }
    jobs.into_iter().for_each(|finish| finish());
    assert!(cluster.lock("shared").is_null());
}

#[test]
#[ignore = "real-time faults: .ci/full faults"]
fn waiters_print_nothing_through_failovers() {
    let mut cluster = Cluster::running("");
    let holder = Holder::start(&cluster, "queue");
    let errors = cluster.path("errors");
    let waiters = [(); 8].map(|()| {
        let mut command = cluster.client("run --wait 250 queue -- true");
        command.stderr(File::options().append(true).create(true).open(&errors).unwrap());
        Process::start(command)
    });
    for fault in 0..6 {
        wait_until("the waiters are queued", || cluster.lock("queue")["waiters"] == waiters.len());
        let leader = cluster.leader();
        match fault % 3 {
            0 => restart(&mut cluster, leader, Signal::SIGKILL),
            1 => restart(&mut cluster, leader, Signal::SIGTERM),
            _ => assert!(cluster.admin(leader, "cluster transfer --yes").status.success()),
        }
        // Failovers that follow each other within a second count as one outage.
        sleep(Duration::from_secs(2));
    }
    holder.finish();
    for mut waiter in waiters {
        assert!(waiter.0.wait().unwrap().success());
    }
    assert_eq!(fs::read_to_string(errors).unwrap(), "");
}

#[test]
#[ignore = "real-time faults: .ci/full faults"]
fn twelve_waiters_keep_their_order_through_a_transfer_and_a_kill() {
    let mut cluster = Cluster::running("");
    let holder = Holder::start(&cluster, "queue");
    let queued = |cluster: &Cluster, count: u64| {
        wait_until("the waiters are queued", || cluster.lock("queue")["waiters"] == count);
    };
    let waiters = (1..=12).map(|count| {
        let mut command = cluster.client("run --wait 200 queue -- printenv TICKETING_FENCE");
        command.stdout(Stdio::piped());
        let waiter = Process::start(command);
        queued(&cluster, count);
        waiter
    });
    let waiters: Vec<_> = waiters.collect();
    let transfer = cluster.admin(1, "cluster transfer --yes");
    assert!(transfer.status.success(), "{transfer:?}");
    queued(&cluster, 12);
    let leader = cluster.leader();
    cluster.stop(leader, Signal::SIGKILL);
    // The release races with the resumes.
    holder.finish();
    let tokens = waiters.into_iter().map(|mut waiter| {
        assert!(waiter.0.wait().unwrap().success());
        waiter.lines().next().unwrap().unwrap().parse().unwrap()
    });
    let tokens: Vec<u64> = tokens.collect();
    assert!(tokens.is_sorted(), "{tokens:?}");
}
