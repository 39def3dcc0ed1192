//! Measures commit latency and throughput on three nodes in one process, connected over loopback. It covers
//! logs in memory and on disk, with one and two entries in flight, and also measures the failover time.
//!
//! `cargo bench -p ticketing-cluster` prints medians. Entries are either minimal or as large as a busy
//! server's.

use std::collections::VecDeque;
use std::net::TcpListener;
use std::time::{Duration, Instant};

use ticketing_cluster::{
    ClusterConfig, Leadership, Node, NodeAddresses, NodeConfig, Proposal, Role, Security, Storage,
};
use ticketing_proto::id::Token;
use ticketing_proto::key::KeyRef;
use ticketing_proto::limits::LeaseSecs;
use ticketing_proto::lock::{Command, Keys};
use ticketing_proto::wire::auth::Secret;

const ROUND: Duration = Duration::from_secs(2);
const FAILOVERS: usize = 9;

#[tokio::main]
async fn main() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    for is_durable in [false, true] {
        let storage = |id: u64| {
            let place = directory.path().join(id.to_string());
            if is_durable { Storage::Directory(place) } else { Storage::Memory }
        };
        let (cluster, mut nodes) = start(&storage).await;
        let name = if is_durable { "disk" } else { "memory" };
        for commands in [1, 256] {
            for in_flight in [1, 2] {
                loop {
                    let (leader, leadership) = leader(&nodes).await;
                    if measure(name, &nodes[leader], leadership, commands, in_flight).await {
                        break;
                    }
                    println!("{name}: the leader lost its quorum on a busy machine; retrying");
                    tokio::time::sleep(Duration::from_millis(500)).await;
                }
            }
        }
        if is_durable {
            failovers(&cluster, &mut nodes, &storage).await;
        } else {
            measure_during_snapshot(&nodes).await;
        }
    }
}

async fn start(storage: &impl Fn(u64) -> Storage) -> (ClusterConfig, Vec<Node>) {
    let ports = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0").expect("a port"));
    let addresses = ports.map(|port| port.local_addr().expect("the listener is bound").to_string());
    let nodes = (1..).zip(addresses).map(|(id, peer)| NodeAddresses {
        id,
        peer,
        client: format!("node:{id}"),
        client_t2: None,
    });
    let security = Security::Secret(Secret::new(*b"correct horse battery staple"));
    let cluster = ClusterConfig::new("bench".to_owned(), nodes.collect(), security);
    let mut nodes = Vec::new();
    for id in 1..=3 {
        nodes.push(start_one(&cluster, id, storage(id)).await);
    }
    (cluster, nodes)
}

async fn start_one(cluster: &ClusterConfig, id: u64, storage: Storage) -> Node {
    let first_token = Token::new(1).expect("not 0");
    let mut config = NodeConfig::new(cluster.clone(), id, storage, first_token);
    if config.storage == Storage::Memory {
        // All nodes build their snapshots at the same time, on the same cores.
        config.cluster.election_timeout = Duration::from_secs(5);
    }
    Node::start(config).await.expect("the node starts")
}

async fn leader(nodes: &[Node]) -> (usize, Leadership) {
    loop {
        for (index, node) in nodes.iter().enumerate() {
            if let Role::Leading { leadership } = *node.role().borrow() {
                return (index, leadership);
            }
        }
        tokio::time::sleep(Duration::from_micros(200)).await;
    }
}

/// Returns an entry of grants, each followed by its release, so that the state does not grow.
fn entry(commands: usize, last_given: &mut u64) -> Vec<u8> {
    let mut encoded = Vec::new();
    for name in (0..commands.div_ceil(2)).map(|number| format!("some-key-{number}")) {
        *last_given += 1;
        encoded.extend(grant(&name));
        let keys = Keys::one(KeyRef::new(name.as_bytes()).expect("a key"));
        Command::Release { keys, token: Token::new(*last_given).expect("not 0") }.write(&mut encoded);
    }
    encoded
}

/// Runs one round. Returns `false` if the node lost leadership during it.
async fn measure(name: &str, node: &Node, leadership: Leadership, commands: usize, in_flight: usize) -> bool {
    let mut last_given = node.inspect(|holds, _| holds.last_given());
    let (start, mut times, mut proposals) = (Instant::now(), Vec::new(), VecDeque::new());
    while start.elapsed() < ROUND {
        let proposal = node.propose(leadership, entry(commands, &mut last_given));
        proposals.push_back((Instant::now(), proposal));
        if proposals.len() == in_flight {
            let (since, proposal) = proposals.pop_front().expect("a proposal is in flight");
            if proposal.await != Proposal::Committed {
                return false;
            }
            times.push(since.elapsed());
        }
    }
    let rate = times.len() as f64 / start.elapsed().as_secs_f64();
    times.sort_unstable();
    println!(
        "{name}: {commands} commands, {in_flight} in flight: {rate:.0} entries/s, median {:?}, p99 {:?}",
        times[times.len() / 2],
        times[times.len() * 99 / 100]
    );
    true
}

/// Measures commit latency with a million holds, both normally and while a snapshot is being built.
async fn measure_during_snapshot(nodes: &[Node]) {
    let (leader, leadership) = leader(nodes).await;
    let node = &nodes[leader];
    let propose = async |entry| assert_eq!(node.propose(leadership, entry).await, Proposal::Committed);
    for first in (0..1_000_000).step_by(10_000) {
        propose((first..first + 10_000).flat_map(|number| grant(&format!("held-{number}"))).collect()).await;
    }
    tokio::time::sleep(ROUND).await;
    for is_due in [false, true] {
        let latest = node.status().snapshot;
        if is_due {
            // The key is held, so these grants only fill the log.
            let filling: Vec<u8> = (0..200_000).flat_map(|_| grant("held-0")).collect();
            for _ in 0..25 {
                propose(filling.clone()).await;
            }
        }
        let (start, mut times) = (Instant::now(), Vec::new());
        while if is_due { node.status().snapshot == latest } else { start.elapsed() < ROUND } {
            let since = Instant::now();
            propose(grant("held-0")).await;
            times.push(since.elapsed());
        }
        times.sort_unstable();
        let last = times.len().saturating_sub(1);
        let [median, most, all] =
            [50, 99, 100].map(|part| times.get(last * part / 100).copied().unwrap_or_default());
        let when = if is_due { "during a snapshot" } else { "without a snapshot" };
        println!("with a million holds, {when}: median {median:?}, p99 {most:?}, longest {all:?}");
    }
}

/// Encodes a grant of one key.
fn grant(name: &str) -> Vec<u8> {
    let keys = Keys::one(KeyRef::new(name.as_bytes()).expect("a key"));
    let mut encoded = Vec::new();
    Command::Grant { keys, lease: LeaseSecs::new(30).expect("not 0") }.write(&mut encoded);
    encoded
}

async fn failovers(cluster: &ClusterConfig, nodes: &mut Vec<Node>, storage: &impl Fn(u64) -> Storage) {
    let mut times = Vec::new();
    for _ in 0..FAILOVERS {
        let (old, _) = leader(nodes).await;
        let id = nodes[old].status().id;
        let stopped = nodes.remove(old);
        let start = Instant::now();
        stopped.stop().await;
        leader(nodes).await;
        times.push(start.elapsed());
        nodes.push(start_one(cluster, id, storage(id)).await);
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    times.sort_unstable();
    println!("failover: median {:?}, longest {:?}", times[FAILOVERS / 2], times[FAILOVERS - 1]);
}
