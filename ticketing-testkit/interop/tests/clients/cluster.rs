//! The published clients find the leader of a three-node cluster and keep their locks across failovers.

use std::fs;
use std::net::Ipv4Addr;
use std::thread;
use std::time::{Duration, Instant};

use sha2::{Digest as _, Sha256};
use tempfile::TempDir;
use ticketing_interop::{SECRET, TEST_TIMEOUT, spawn};
use ticketing_testkit::process::Process;
use ticketing_testkit::programs::Program;

/// Longer than the whole test.
const LEASE: Duration = Duration::from_secs(250);
/// The lease of short-lived locks. If a killed node's grant is never delivered, the key is free again after
/// this time.
const SHORT: Duration = Duration::from_secs(20);
const BUDGET: Duration = Duration::from_secs(1);
/// The wait of each attempt. Attempts fail while there is no leader.
const WAIT: Duration = Duration::from_secs(5);

struct Cluster {
    files: TempDir,
    /// Each node has its own loopback address, so its fixed ports do not collide with other tests on
    /// 127.0.0.1.
    hosts: [Ipv4Addr; 3],
    fingerprint: [u8; 32],
    nodes: Vec<Option<Process>>,
}

impl Cluster {
    fn start() -> Self {
        let files = tempfile::tempdir().unwrap();
        let [.., high, low] = std::process::id().to_be_bytes();
        let hosts = [41, 42, 43].map(|second| Ipv4Addr::new(127, second, high, low.max(1)));
        // The long election timeout prevents spurious elections on a busy machine, which could make a release
        // indeterminate.
        let mut file =
            "cluster = \"tests\"\nsecret-file = \"peers.secret\"\nelection-timeout = 20\n".to_owned();
        let mut named = "ticketing cluster tests\n".to_owned();
        for (id, host) in (1..).zip(hosts) {
            file += &format!("[[node]]\nid = {id}\npeer = \"{host}:5301\"\nclient = \"{host}:5225\"\n");
            file += &format!("client-t2 = \"{host}:5227\"\n");
            named += &format!("{host}:5225\n");
        }
        for (name, text) in
            [("cluster.toml", &*file), ("peers.secret", "the peer secret of these tests"), ("secret", SECRET)]
        {
            fs::write(files.path().join(name), text).unwrap();
        }
        let mut cluster = Self { files, hosts, fingerprint: Sha256::digest(named).into(), nodes: Vec::new() };
        // Start the nodes concurrently, because they bootstrap together.
        cluster.nodes = thread::scope(|scope| {
            let starting = [0, 1, 2].map(|at| {
                scope.spawn({
                    let cluster = &cluster;
                    move || cluster.node(at)
                })
            });
            starting.into_iter().map(|node| Some(node.join().unwrap())).collect()
        });
        cluster
    }

    fn node(&self, at: usize) -> Process {
        let (path, host) = (|name: &str| self.files.path().join(name), self.hosts[at]);
        let mut command = Program::Ticketing.command();
        command.arg("--cluster").arg(path("cluster.toml")).args(["--node", &(at + 1).to_string()]);
        command.arg("--state-dir").arg(path(&at.to_string())).arg("--secret-file").arg(path("secret"));
        command.args([format!("--listen-v3={host}:5226"), format!("--listen-t2={host}:5227")]);
        spawn(command).0
    }

    fn addresses(&self, port: u16) -> [String; 3] {
        self.hosts.map(|host| format!("{host}:{port}"))
    }
}

/// Retries `ask` until it succeeds.
async fn persist<T, E: std::fmt::Debug>(mut ask: impl AsyncFnMut() -> Result<T, E>) -> T {
    let start = Instant::now();
    loop {
        match ask().await {
            Ok(answer) => return answer,
            Err(error) => assert!(start.elapsed() < 2 * TEST_TIMEOUT, "{error:?}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_survive_the_loss_of_each_node() {
    let mut cluster = tokio::task::spawn_blocking(Cluster::start).await.unwrap();
    let identity_fingerprint = cluster.fingerprint;
    let v3 = published_0_4::TicketBroker::builder().addrs(cluster.addresses(5226)).token(SECRET);
    let v3 = v3.mode(published_0_4::BrokerMode::Cluster { identity_fingerprint }).connect().unwrap();
    let t2 = published_0_3::TicketBroker::builder()
        .addrs(cluster.addresses(5227))
        .token(SECRET)
        .connect()
        .unwrap();

    let held = persist(async || v3.acquire("held", WAIT, LEASE, BUDGET).await).await;
    let held_over_t2 = persist(async || t2.acquire("held-over-t2", WAIT, LEASE).await).await;
    let mut last = held.token().max(held_over_t2.token());
    for at in 0..3 {
        cluster.nodes[at] = None;
        let ticket = persist(async || v3.acquire("k", WAIT, SHORT, BUDGET).await).await;
        assert!(ticket.token() > last, "{} after {last}", ticket.token());
        persist(async || v3.acquire_set(&["a", "b"], WAIT, SHORT, BUDGET).await)
            .await
            .release()
            .await
            .unwrap();
        last = ticket.token();
        ticket.release().await.unwrap();
        let ticket = persist(async || t2.acquire("k", WAIT, SHORT).await).await;
        assert!(ticket.token() > last, "{} after {last}", ticket.token());
        last = ticket.token();
        assert!(ticket.release().await.unwrap());
        // The earlier holds still exclude clients of both protocols.
        let refused = v3.acquire("held-over-t2", Duration::from_secs(1), LEASE, BUDGET).await;
        assert!(refused.is_err());
        let refused = t2.acquire("held", Duration::from_secs(1), LEASE).await;
        assert!(refused.is_err());
        cluster.nodes[at] = Some(cluster.node(at));
    }
    // The client retries after 2 s, by which time its first attempt may have released the lock.
    let begun = Instant::now();
    let is_released = held.release().await.unwrap() == published_0_4::ReleaseOutcome::Released;
    assert!(is_released || begun.elapsed() >= Duration::from_secs(2));
    assert!(held_over_t2.release().await.unwrap());
}
