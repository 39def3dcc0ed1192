//! A three-node cluster survives the loss of any one node (`CL-1`, `CL-11`).

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{Ipv4Addr, TcpStream};
use std::process::{Command, Output, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;
use std::time::Instant;

use nix::sys::signal::Signal;
use ticketing_testkit::cluster;

use crate::input::assert_exit;
use crate::support::{
    Evidence, Running, Server, TEST_TIMEOUT, eventually, program, reset_signals, stderr, stdout, ticketing,
};

/// A cluster of up to five nodes, which the test runs as [`Server`]s.
pub(crate) struct Cluster {
    /// Indexed by id minus 1.
    pub(crate) nodes: Vec<Option<Server>>,
    pub(crate) evidence: Evidence,
    base: cluster::Cluster,
}

impl Cluster {
    /// Starts nodes 1, 2 and 3.
    pub(crate) fn start() -> Self {
        let mut cluster = Self::empty(3);
        // Start the nodes concurrently, because they bootstrap together.
        let starting =
            cluster::IDS.map(|id| cluster.command(id)).map(|it| thread::spawn(|| Server::spawn(it)));
        cluster.nodes = starting.map(|node| Some(node.join().expect("a node"))).into();
        cluster
    }

    /// Writes the files of a cluster with `count` nodes, without starting any.
    pub(crate) fn empty(count: usize) -> Self {
        static HOSTS: AtomicU32 = AtomicU32::new(0);
        reset_signals();
        // Each node has its own address, because `cluster init` gives all nodes the same peer port.
        let [.., high, low] = std::process::id().to_be_bytes();
        let second = || u8::try_from(10 + HOSTS.fetch_add(1, Ordering::Relaxed) % 240).expect("below 250");
        let hosts = [(); 5].map(|()| Ipv4Addr::new(127, second(), high, low.max(1)));
        let evidence = Evidence::new();
        let base = cluster::Cluster::on(&hosts, program(), Arc::clone(&evidence.0));
        let cluster = Self { nodes: Vec::new(), evidence, base };
        cluster.list(count);
        cluster
    }

    /// Writes a cluster file that lists the first `count` nodes.
    pub(crate) fn list(&self, count: usize) {
        // A long election timeout prevents spurious elections on a busy machine.
        self.base.configure(count, "election-timeout = 20");
    }

    /// Gives an admin token to the nodes that start from now on, and to [`ask`](Self::ask).
    pub(crate) fn require_admin_token(&mut self) {
        self.base.require_admin_token();
    }

    /// Returns a node's peer address.
    pub(crate) fn peer(&self, id: usize) -> String {
        self.base.node(id).peer.address().to_string()
    }

    /// Returns a node's client address.
    pub(crate) fn address(&self, id: usize) -> String {
        self.base.node(id).client.address().to_string()
    }

    /// Returns a node's admin address.
    pub(crate) fn endpoint(&self, id: usize) -> String {
        self.base.node(id).admin.address().to_string()
    }

    /// Returns the client addresses of all current and future nodes.
    pub(crate) fn addresses(&self) -> Vec<String> {
        self.base.addresses()
    }

    pub(crate) fn node(&self, id: usize) -> Server {
        Server::spawn(self.command(id))
    }

    /// Returns the command that starts a node with the admin API enabled, and discards its log.
    pub(crate) fn command(&self, id: usize) -> Command {
        let mut command = self.base.serve(id, program());
        command.stdin(Stdio::null()).stderr(Stdio::null());
        command
    }

    /// Runs a client subcommand with the addresses of all nodes.
    pub(crate) fn ask(&self, subcommand: &str, arguments: &[&str]) -> Output {
        self.base.client(subcommand).args(arguments).output().expect("it starts")
    }

    /// Acquires `key`, leaves it held, and returns its token.
    pub(crate) fn acquire(&self, key: &str) -> u64 {
        self.base.acquire(key, 250)
    }

    /// Waits for a leader and returns its index.
    pub(crate) fn leader(&self) -> usize {
        let running: Vec<_> = (1..=self.nodes.len()).filter(|id| self.nodes[id - 1].is_some()).collect();
        self.base.leader_among(&running) - 1
    }
}

/// The exposure checks also cover addresses that come from the cluster file (`AU-9`, `CL-17`).
#[test]
fn an_exposed_node_without_authentication_is_rejected() {
    let cluster = Cluster::empty(1);
    let file =
        "cluster = \"tests\"\nsecret-file = \"peers.secret\"\n[[node]]\nid = 1\npeer = \"127.0.0.1:1\"\n";
    cluster.evidence.write("cluster.toml", format!("{file}client = \"192.0.2.1:5225\"\n"));
    let check = |options: &[&str]| {
        let mut command = cluster.command(1);
        let output = command.arg("--check-config").args(options).stderr(Stdio::piped()).output();
        let output = output.expect("it starts");
        (output.status.code(), stderr(&output))
    };
    let (code, text) = check(&[]);
    assert_eq!(code, Some(64), "{text}");
    assert!(text.contains("192.0.2.1:5225 is not loopback and no secret is set"), "{text}");
    let (code, text) = check(&["--allow-no-secret"]);
    assert_eq!(code, Some(0), "{text}");
    assert!(text.contains("peers.secret is accessible to other users"), "{text}");
    let (code, text) = check(&["--allow-no-secret", "--listen-peers", "0.0.0.0:5301"]);
    assert_eq!(code, Some(64), "{text}");
    assert!(
        text.contains("--listen-peers 0.0.0.0:5301: without [tls], peer traffic is unencrypted"),
        "{text}"
    );
}

/// An orchestrator knows a node by its address, while the id changes when the disk is replaced.
#[test]
fn a_node_is_named_by_its_id_or_by_its_address() {
    let cluster = Cluster::empty(2);
    let [file, state] = ["cluster.toml", "state"].map(|name| cluster.evidence.text(name));
    let check = |node: &str| {
        let arguments = ["--cluster", &file, "--state-dir", &state, "--check-config", "--node", node];
        let output = ticketing("serve").args(arguments).output().expect("it starts");
        (output.status.code(), stderr(&output))
    };
    for known in ["2", &cluster.peer(2)] {
        let (code, text) = check(known);
        assert_eq!(code, Some(0), "{known}: {text}");
    }
    for unknown in ["3", &cluster.address(2)] {
        let (code, text) = check(unknown);
        assert!(code == Some(64) && text.contains(&format!("--node {unknown:?}")), "{unknown}: {text}");
    }
}

#[test]
fn a_cluster_survives_a_leader_shutdown_and_the_node_rejoins() {
    fail_over(Signal::SIGTERM);
}

#[test]
#[ignore = "slow: may wait for a 20 s election timeout"]
fn a_cluster_survives_a_killed_leader() {
    fail_over(Signal::SIGKILL);
}

fn fail_over(signal: Signal) {
    let mut cluster = Cluster::start();
    let last = cluster.acquire("held");
    let leader = cluster.leader();
    let mut node = cluster.nodes[leader].take().expect("it runs");
    node.signal(signal);
    node.child.wait().expect("it ends");
    let next = cluster.acquire(signal.as_str());
    assert!(next > last, "{next} after {last}, and {signal}");
    let refused = cluster.ask("run", &["-n", "held", "true"]);
    assert_eq!(refused.status.code(), Some(75), "held through {signal}: {}", stderr(&refused));
    cluster.nodes[leader] = Some(cluster.node(leader + 1));
    cluster.wait_until_healthy(leader + 1);
}

/// `CL-13`
#[test]
fn a_follower_is_ready_and_forwards_or_redirects_clients() {
    let cluster = Cluster::start();
    cluster.acquire("held");
    let leader = cluster.leader() + 1;
    let ask = |id: usize, subcommand: &str, arguments: &[&str]| {
        let endpoint = cluster.endpoint(id);
        ticketing(subcommand).args(arguments).args(["--admin", &endpoint]).output().expect("it starts")
    };
    assert!(stdout(&ask(leader, "locks", &["list"])).contains("held"));
    let follower = leader % 3 + 1;
    eventually("the follower knows the leader", || {
        let status = ask(follower, "status", &[]);
        status.status.success() && stdout(&status).contains("another node is the leader")
    });
    let through_follower = |subcommand: &str, arguments: &[&str]| {
        ticketing(subcommand)
            .args(["-s", &cluster.address(follower)])
            .args(arguments)
            .output()
            .expect("it starts")
    };
    for forwarded in
        [through_follower("acquire", &["-w", "20", "k"]), through_follower("ping", &["--forward"])]
    {
        assert!(forwarded.status.success(), "{forwarded:?}");
    }
    assert_eq!(through_follower("ping", &[]).status.code(), Some(75));
    let redirected = through_follower("run", &["--base-protocol", "-w", "3", "other", "--", "true"]);
    assert_eq!(redirected.status.code(), Some(69), "{redirected:?}");
    let remedy = format!("leader {}; add that address to --server", cluster.address(leader));
    assert!(stderr(&redirected).contains(&remedy), "{redirected:?}");
    assert!(stdout(&ask(follower, "status", &[])).contains("\nfeature level "));
}

/// `SH-10`. The connection waits in the backlog, so the server accepts it as soon as it runs.
#[test]
fn a_starting_node_offers_sharing_to_its_first_connection() {
    let cluster = Cluster::empty(3);
    for _ in 0..5 {
        let mut command = cluster.command(1);
        command.stdout(Stdio::null());
        let (node, start) = (Running::spawn(command), Instant::now());
        let stream = loop {
            match TcpStream::connect(cluster.address(1)) {
                Ok(stream) => break stream,
                Err(error) => assert!(start.elapsed() < TEST_TIMEOUT, "{error}"),
            }
            thread::yield_now();
        };
        stream.set_read_timeout(Some(TEST_TIMEOUT)).expect("TCP");
        let mut challenge = String::new();
        BufReader::new(stream).read_line(&mut challenge).expect("a challenge");
        assert!(challenge.contains(" Tkt-Ext_DV"), "{challenge}");
        drop(node);
        std::fs::remove_dir_all(cluster.evidence.path("1")).expect("the state directory");
    }
}

#[test]
fn a_follower_shows_and_breaks_the_locks_of_the_leader() {
    let mut cluster = Cluster::start();
    let token = cluster.acquire("held").to_string();
    let follower = (cluster.leader() + 1) % 3;
    let endpoint = cluster.endpoint(follower + 1);
    let ask = |line: &str| {
        let (subcommand, rest) = line.split_once(' ').unwrap_or((line, ""));
        let mut command = ticketing(subcommand);
        command.args(rest.split_whitespace()).args(["--admin", &endpoint]).output().expect("it starts")
    };
    eventually("the leader's figures", || stdout(&ask("status")).contains("\nlocks        1 of "));
    for line in ["locks list", "locks list --order age", "locks show held"] {
        assert!(stdout(&ask(line)).contains(&token), "{line}: {:?}", ask(line));
    }
    assert_exit(&ask("locks show free"), 75, "free is not held");
    assert_exit(&ask("locks break held --yes --token 1"), 75, "no longer holds the lock");
    assert_exit(&ask("locks break held --yes"), 0, "");
    assert!(stdout(&ask("locks recent")).contains(&token));
    // The status omits the figures of a leader that takes 2 s to report them.
    eventually("the leader's totals", || stdout(&ask("status")).contains(" 0 expired, 1 broken (leader)\n"));
    let mut events = BufReader::new(TcpStream::connect(&endpoint).expect("connected"));
    events.get_mut().write_all(b"GET /api/events HTTP/1.0\r\nHost: localhost\r\n\r\n").expect("sent");
    let mut events = events
        .lines()
        .map_while(Result::ok)
        .take(60)
        .filter_map(|line| serde_json::from_str::<serde_json::Value>(line.strip_prefix("data: ")?).ok());
    assert!(events.any(|event| event["leader_recent"]["broken"] == 1), "the web UI has the leader's history");
    assert_exit(&cluster.ask("acquire", &["-n", "held"]), 0, "");

    for (at, node) in cluster.nodes.iter_mut().enumerate() {
        node.take_if(|_| at != follower);
    }
    assert_exit(&ask("locks list"), 69, "lock state is unavailable on this node");
    assert!(stdout(&ask("status")).contains("\nlocks        unknown without the leader\n"));
}

/// A standalone server would grant locks that the cluster's clients hold.
#[test]
fn a_standalone_server_rejects_a_node_state_directory() {
    let cluster = Cluster::start();
    let directory = cluster.evidence.text("1");
    let alone = ticketing("serve").args(["--listen", "127.0.0.1:0", "--state-dir", &directory]).output();
    let alone = alone.expect("it starts");
    assert_eq!(alone.status.code(), Some(64));
    assert!(stderr(&alone).contains("belongs to a cluster node"), "{}", stderr(&alone));
}
