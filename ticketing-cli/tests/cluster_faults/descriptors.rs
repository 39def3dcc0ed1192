//! Clients cannot take the file descriptors that elections and snapshots need (`AD-2`).

use std::collections::VecDeque;
use std::fs;
use std::net::TcpStream;
use std::process::Command;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use nix::sys::signal::Signal;
use ticketing_testkit::cluster::isolated_command;
use ticketing_testkit::peer::Received;

use crate::checkpoints::succeeded;
use crate::cluster::{Cluster, IDS, current, others, wait_until};
use crate::gateways::Gateways;
use crate::imports::write_export;

const LIMIT: usize = 600;
/// The descriptors for unauthenticated peer connections, which this test leaves unused.
const HANDSHAKES: usize = 32;
/// Enough to make the leader purge its log, which keeps 5000 entries and takes a snapshot after 16 MiB.
const ENTRIES: u64 = 5200;
const CHECKPOINTS: usize = 40_000;
const FIRST_SEGMENT: &str = "r-00_000_000_000_000_000_000.wal";

/// Returns the size of a file, or 0 if it does not exist.
fn size(cluster: &Cluster, file: &str) -> u64 {
    fs::metadata(cluster.path(file)).map_or(0, |metadata| metadata.len())
}

fn limited(inner: &Command) -> Command {
    let mut command = isolated_command("sh".as_ref());
    command.args(["-c", &format!("ulimit -n {LIMIT}; exec \"$0\" \"$@\"")]);
    command.arg(inner.get_program()).args(inner.get_args());
    command
}

/// Starts node `id`, and returns a function that stops the clients that fill it. That function returns the most
/// descriptors that the node had open.
fn start_full(cluster: &mut Cluster, gateways: &Gateways, id: usize) -> impl FnOnce() -> usize + use<> {
    let command = limited(cluster.serve(id, &current()).arg(gateways.option(id)));
    cluster.spawn(id, command);
    let descriptors = format!("/proc/{}/fd", cluster.process(id).0.id());
    let addresses = [cluster.node(id).client.address(), gateways.address(id)];
    let (running, stopped) = mpsc::channel::<()>();
    let clients = thread::spawn(move || {
        let mut most = 0;
        let mut connections = VecDeque::new();
        // The node closes silent connections, so they are replaced continually.
        while stopped.recv_timeout(Duration::from_millis(50)) == Err(RecvTimeoutError::Timeout) {
            for address in addresses.iter().cycle().take(20) {
                connections.extend(TcpStream::connect_timeout(address, Duration::from_millis(10)));
            }
            connections.drain(..connections.len().saturating_sub(2 * LIMIT));
            most = most.max(fs::read_dir(&descriptors).map_or(0, Iterator::count));
        }
        most
    });
    move || {
        drop(running);
        clients.join().unwrap()
    }
}

#[test]
#[ignore = "writes 20 MB of log: .ci/full faults"]
fn full_nodes_elect_a_leader_and_transfer_a_snapshot() {
    let mut cluster = Cluster::running("election-timeout = 10");
    let gateways = Gateways::reserve();
    let leader = cluster.leader();
    let [lagging, follower] = others(leader);
    cluster.stop(lagging, Signal::SIGTERM);
    let mut client = cluster.connect(leader);
    for owner in 1..=ENTRIES / 2 {
        let token = client.acquire(10, 60, owner, "k");
        assert_eq!(client.release(token, "k"), Received::released(token, "k"));
    }

    let mut fills = Vec::new();
    for id in [follower, leader] {
        cluster.stop(id, Signal::SIGKILL);
        fills.push(start_full(&mut cluster, &gateways, id));
    }
    let is_ready = |cluster: &Cluster, id| cluster.admin(id, "status").status.success();
    wait_until("the nodes have elected a leader", || {
        is_ready(&cluster, leader) && is_ready(&cluster, follower)
    });
    let import = write_export(&cluster, CHECKPOINTS, true);
    succeeded(cluster.admin(leader, &import));
    wait_until("both nodes have taken a snapshot", || {
        [leader, follower].iter().all(|id| size(&cluster, &format!("{id}/snapshot")) > 1 << 20)
    });
    fills.push(start_full(&mut cluster, &gateways, lagging));
    cluster.wait_until_healthy();
    wait_until("the lagging node has a snapshot", || {
        size(&cluster, &format!("{lagging}/snapshot")) > 1 << 20
    });
    let replayed = size(&cluster, &format!("{lagging}/log/{FIRST_SEGMENT}"));
    assert!(replayed < 15 << 20, "the node caught up from {replayed} bytes of log");
    let leader = cluster.leader();
    cluster.stop(leader, Signal::SIGKILL);
    wait_until("the nodes have elected another leader", || {
        IDS.iter().filter(|&&id| is_ready(&cluster, id)).count() == 2
    });

    for most in fills.into_iter().map(|finish| finish()) {
        println!("at most {most} of {LIMIT} descriptors were open");
        assert!((LIMIT / 3..=LIMIT - HANDSHAKES).contains(&most), "{most}");
    }
    for log in IDS.map(|id| cluster.log(id)) {
        assert!(log.contains("max-connections is reached") && !log.contains("Too many open files"), "{log}");
    }
}
