//! A leader that has reached `--max-connections`.

use std::io::{BufRead as _, BufReader};
use std::process::{Output, Stdio};
use std::thread::sleep;
use std::time::Duration;

use ticketing_testkit::peer::Peer;
use ticketing_testkit::process::Process;

use crate::cluster::{Cluster, current, others};
use crate::gateways::Gateways;
use crate::jobs::Holder;

const LIMIT: usize = 20;
const LEASE: u64 = 10;

fn start() -> (Cluster, Gateways) {
    let mut cluster = Cluster::new("election-timeout = 3");
    let gateways = Gateways::start_in(&mut cluster, &current(), &[&format!("--max-connections={LIMIT}")]);
    (cluster, gateways)
}

/// Fills the limit of node `id` with idle clients, and half of its reserve.
fn fill(cluster: &Cluster, id: usize) -> Vec<Peer> {
    (0..LIMIT + 8).map(|_| cluster.connect(id)).collect()
}

fn server(cluster: &Cluster, id: usize) -> String {
    format!("--server {}", cluster.node(id).client.address())
}

#[test]
#[ignore = "outlasts a lease: .ci/full faults"]
fn holders_reconnect_to_a_new_leader_that_is_full() {
    let (cluster, gateways) = start();
    let leader = cluster.leader();
    let [follower, successor] = others(leader);
    let _idle = fill(&cluster, successor);
    let http_holders = gateways.hold(&[follower], 1, LEASE);
    let mut holders = Vec::new();
    for (route, servers) in [("direct", String::new()), ("forwarded", server(&cluster, follower) + " ")] {
        holders.push(Holder::start(&cluster, &format!("{servers}--lease {LEASE} {route}")));
    }
    let transfer = cluster.admin(leader, &format!("cluster transfer --yes {successor}"));
    assert!(transfer.status.success(), "{transfer:?}");
    // Each new client evicts an older one from the reserve.
    let mut newcomers = Vec::new();
    for _ in 0..4 * (LEASE + 2) {
        newcomers.push(cluster.connect(successor));
        sleep(Duration::from_millis(250));
    }
    assert_eq!(cluster.leader(), successor);
    http_holders.finish();
    holders.into_iter().for_each(Holder::finish);
}

#[test]
#[ignore = "waits for several timeouts: .ci/full faults"]
fn a_full_leader_is_named_as_the_cause() {
    let (cluster, gateways) = start();
    let leader = cluster.leader();
    let (idle, forwarded) = (fill(&cluster, leader), server(&cluster, others(leader)[0]));
    let text = |output: &Output| {
        String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
    };
    for arguments in [
        "run --wait 2 k -- true".to_owned(),
        format!("run {forwarded} --wait 2 k -- true"),
        format!("acquire {forwarded} --wait 0 k"),
        "who k".to_owned(),
        format!("ping --forward {forwarded}"),
    ] {
        let output = cluster.client(&arguments).output().unwrap();
        assert!(text(&output).contains("has reached --max-connections"), "{arguments}: {output:?}");
        let codes: &[i32] = match arguments.split(' ').next() {
            Some("ping") => &[75],
            Some("who") => &[69],
            // The outcome is unknown if a retry is in flight when the wait ends.
            _ => &[69, 76],
        };
        assert!(codes.contains(&output.status.code().unwrap()), "{arguments}: {output:?}");
    }
    let status = cluster.admin(leader, "status");
    assert!(
        status.status.success() && text(&status).contains("ready: max-connections is reached"),
        "{status:?}"
    );
    assert!(cluster.log(leader).contains("max-connections is reached"));
    gateways.take(others(leader)[0], "http", 1);

    // A client keeps trying until the leader has capacity.
    let mut command = cluster.client(&format!("run {forwarded} --wait 60 k -- true"));
    command.stderr(Stdio::piped());
    let mut patient = Process::start(command);
    let mut messages = BufReader::new(patient.0.stderr.take().unwrap()).lines();
    assert!(messages.any(|line| line.unwrap().contains("retrying")));
    drop(idle);
    assert!(patient.0.wait().unwrap().success());
}
