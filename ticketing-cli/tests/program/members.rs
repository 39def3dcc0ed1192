//! Rolling restarts, membership changes, and migration from a standalone server (`CL-16`, `CL-18`).

use std::fs::File;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::process::{Output, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use serde_json::Value;
use ticketing_testkit::port::Port;
use ticketing_tokio::{AcquireOptions, ClientBuilder};

use crate::cluster::Cluster;
use crate::input::assert_exit;
use crate::serve::single_node;
use crate::support::{Running, Server, Wire, eventually, stderr, stdout, ticketing};

/// Far longer than an election, even on a busy machine.
const WAIT: Duration = Duration::from_secs(60);

/// Returns whether `cluster status` succeeded. Otherwise prints its findings, which explain a timeout.
pub(crate) fn is_healthy(status: &Output) -> bool {
    if !status.status.success() {
        eprintln!("{}{}", stdout(status), stderr(status));
    }
    status.status.success()
}

impl Cluster {
    /// Runs `ticketing cluster` against node `by`.
    fn operate(&self, by: usize, arguments: &[&str]) -> Output {
        let endpoint = self.endpoint(by);
        ticketing("cluster").args(arguments).args(["--admin", &endpoint]).output().expect("it starts")
    }

    fn change(&self, by: usize, arguments: &[&str]) {
        eventually("the change", || {
            let output = self.operate(by, &[arguments, &["--yes"]].concat());
            // On a busy machine, a node may miss the 1 s status timeout, and the leader then rejects the
            // change.
            let is_late = output.status.code() == Some(75) && stderr(&output).contains("no answer from");
            assert!(output.status.success() || is_late, "{arguments:?}: {}", stderr(&output));
            if is_late {
                eprintln!("{arguments:?}: {}", stderr(&output));
            }
            output.status.success()
        });
    }

    /// Waits until the cluster is healthy, and returns the Raft term.
    pub(crate) fn wait_until_healthy(&self, by: usize) -> u64 {
        eventually("the cluster is healthy", || is_healthy(&self.operate(by, &["status"])));
        let status = self.operate(by, &["status", "--json"]);
        let status: Value = serde_json::from_str(&stdout(&status)).expect("JSON");
        status["term"].as_u64().expect("a number")
    }

    fn end(&mut self, id: usize, signal: Signal) {
        let mut node = self.nodes[id - 1].take().expect("it runs");
        node.signal(signal);
        node.child.wait().expect("it ends");
    }

    /// Starts a new node that has not joined yet.
    fn start_new_node(&mut self, id: usize) {
        self.list(id);
        let node = self.node(id);
        self.nodes.push(Some(node));
    }

    /// Performs a rolling restart and every kind of membership change. Returns the expected number of leader
    /// changes.
    fn perform_maintenance(&mut self) -> u64 {
        let mut changes = 0;
        for id in 1..=3 {
            changes += u64::from(self.leader() + 1 == id);
            self.end(id, Signal::SIGTERM);
            self.nodes[id - 1] = Some(self.node(id));
            self.wait_until_healthy(id);
        }
        self.start_new_node(4);
        eventually("the new node reports that it is not a member", || {
            let asked = self.operate(4, &["status"]);
            asked.status.code() == Some(75)
                && stdout(&asked).contains("Node 4, the queried node, is not a member")
        });
        self.change(1, &["add", "4", &self.peer(4)]);
        self.change(2, &["promote", "4"]);
        self.change(3, &["transfer", "4"]);
        assert_eq!(self.leader(), 3, "node 4 leads");
        self.start_new_node(5);
        // Node 4 is the leader, so it transfers leadership first.
        self.change(1, &["replace", "4", "5", &self.peer(5)]);
        self.end(4, Signal::SIGTERM);
        let leader = self.leader() + 1;
        self.change(5, &["remove", &leader.to_string()]);
        self.end(leader, Signal::SIGTERM);
        changes + 3
    }
}

/// Acquires and releases a lock until `is_over` is set. Returns the acquire errors.
fn acquire_in_a_loop(addresses: &[String], is_over: &AtomicBool) -> Vec<String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let client =
            addresses.iter().fold(ClientBuilder::new(), |client, address| client.address(address.as_str()));
        let client = client.build().expect("addresses");
        let options = AcquireOptions::new(Duration::from_secs(1)).wait(WAIT);
        let (mut faults, mut last) = (Vec::new(), 0);
        while !is_over.load(Ordering::Relaxed) {
            match client.acquire("wanted", options).await {
                Ok(ticket) => {
                    let token = ticket.token().value();
                    assert!(token > last, "{token} after {last}");
                    last = token;
                    // This test does not require releases to be confirmed.
                    let _ = ticket.release().await;
                }
                Err(error) => faults.push(error.to_string()),
            }
        }
        faults
    })
}

#[test]
fn members_can_be_added_promoted_replaced_and_removed() {
    let mut cluster = Cluster::start();
    cluster.acquire("held");
    cluster.start_new_node(4);
    cluster.change(1, &["add", "4", &cluster.peer(4)]);
    cluster.change(1, &["promote", "4"]);
    cluster.change(1, &["transfer", "4"]);
    cluster.start_new_node(5);
    let swapped = cluster.operate(4, &["replace", "5", "2", "--yes"]);
    assert_exit(&swapped, 75, "node 2 is a voter, and node 5 is not a member");
    assert_exit(&swapped, 75, "the order is OLD NEW");
    cluster.change(4, &["add", "5", &cluster.peer(5)]);
    assert_exit(&cluster.operate(4, &["replace", "5", "2"]), 75, "node 5 is not a voter");
    cluster.change(4, &["replace", "2", "5", &cluster.peer(5)]);
    let repeated = cluster.operate(4, &["replace", "2", "5", "--yes"]);
    assert_exit(&repeated, 75, "if you are repeating the replacement of node 2 by node 5, it has finished");
    for mistake in [&["remove", "2", "--yes"][..], &["replace", "2", "9", "--yes"]] {
        assert_exit(&cluster.operate(4, mistake), 75, "node 2 is not a member");
    }
    cluster.change(4, &["remove", "3"]);
    cluster.wait_until_healthy(4);
    let status: Value =
        serde_json::from_slice(&cluster.operate(4, &["status", "--json"]).stdout).expect("JSON");
    let ids: Vec<_> =
        status["members"].as_array().expect("a list").iter().map(|member| &member["id"]).collect();
    assert_eq!(ids, [1, 4, 5]);
    assert_eq!(status["leader"], 4);
}

/// An overloaded machine can cause an unplanned election, which may make acquires indeterminate. The test
/// then starts over.
#[test]
#[ignore = "slow: restarts and replaces nodes under load"]
fn restarts_and_membership_changes_fail_no_waiting_acquire() {
    for _ in 0..4 {
        let mut cluster = Cluster::start();
        cluster.acquire("held");
        let before = cluster.wait_until_healthy(1);
        let (addresses, is_over) = (cluster.addresses(), AtomicBool::new(false));
        let (faults, changes) = thread::scope(|scope| {
            let clients: Vec<_> =
                (0..2).map(|_| scope.spawn(|| acquire_in_a_loop(&addresses, &is_over))).collect();
            // The scope waits for the clients, so they must also stop after a failure.
            let changes = catch_unwind(AssertUnwindSafe(|| cluster.perform_maintenance()));
            is_over.store(true, Ordering::Relaxed);
            let changes = changes.unwrap_or_else(|panic| resume_unwind(panic));
            let faults = clients.into_iter().flat_map(|client| client.join().expect("no panic"));
            (faults.collect::<Vec<_>>(), changes)
        });
        let refused = cluster.ask("run", &["-w", "5", "held", "true"]);
        assert_eq!(refused.status.code(), Some(75), "held through all: {}", stderr(&refused));
        if faults.is_empty() {
            return;
        }
        let elections = cluster.wait_until_healthy(5) - before;
        assert!(elections > changes, "{elections} leaders, as planned, and {faults:?}");
        eprintln!("{elections} leaders in place of {changes}: {faults:?}; again");
    }
    panic!("this machine is too busy");
}

#[test]
#[ignore = "slow: waits 10 s for an election that cannot succeed"]
fn failures_are_diagnosed_and_changes_that_lose_quorum_are_rejected() {
    let mut cluster = Cluster::start();
    cluster.wait_until_healthy(1);
    let leader = cluster.leader() + 1;
    let [lost, other] = [leader % 3 + 1, (leader + 1) % 3 + 1];
    cluster.end(lost, Signal::SIGKILL);
    let replace = format!("ticketing cluster replace {lost} NEW-ID");
    eventually("the status names the fault and the remedy", || {
        let status = cluster.operate(other, &["status"]);
        let text = stdout(&status);
        status.status.code() == Some(75) && text.contains("tolerates no failures") && text.contains(&replace)
    });

    let refused = cluster.operate(other, &["remove", &other.to_string(), "--yes"]);
    let why = format!("without a responsive, up-to-date quorum: node {lost} ");
    assert_eq!(refused.status.code(), Some(75), "{}", stderr(&refused));
    assert!(stderr(&refused).contains(&why), "{}", stderr(&refused));
    let unasked = cluster.operate(other, &["remove", &lost.to_string()]);
    assert!(unasked.status.code() == Some(64) && stderr(&unasked).contains("--yes"), "{}", stderr(&unasked));

    std::fs::remove_dir_all(cluster.evidence.path(&lost.to_string())).expect("a directory");
    let mut command = cluster.command(lost);
    command.stdout(Stdio::null());
    let mut wiped = Running::spawn_piped(&mut command);
    assert_eq!(wiped.code(), Some(64), "a restart would not help");
    let text = wiped.stderr();
    assert!(text.contains(&replace), "{text}");

    cluster.end(leader, Signal::SIGKILL);
    eventually("a change without a leader fails with a reason", || {
        let alone = cluster.operate(other, &["promote", &other.to_string(), "--yes"]);
        alone.status.code() == Some(75) && stderr(&alone).contains("has no leader")
    });
}

/// `CL-18`
#[test]
#[ignore = "restarts several nodes: .ci/full slow-tests"]
fn a_new_cluster_continues_standalone_tokens_after_the_leases_expire() {
    let cluster = Cluster::empty(2);
    let state = cluster.evidence.text("2");
    let check = || {
        let output = cluster.command(2).arg("--check-config").stderr(Stdio::piped()).output();
        output.expect("it starts")
    };
    let server = Server::with(&["--state-dir", &state, "--first-token", "9000000000000000"]);
    let mut wire = Wire::connect(&server.address(), b"");
    let before = Instant::now();
    wire.acquire(0, 4, 1, "k");
    let token = wire.acquired("k").1.expect("granted");
    drop(server);

    assert!(check().status.success(), "{}", stderr(&check()));
    let nodes = thread::scope(|scope| {
        [1, 2]
            .map(|id| {
                scope.spawn({
                    let cluster = &cluster;
                    move || cluster.node(id)
                })
            })
            .map(|node| node.join().expect("a node"))
    });
    let next = cluster.acquire("k");
    assert!(before.elapsed() >= Duration::from_secs(4), "the holds overlapped");
    assert!(next > token, "{next} after {token}");
    assert!(check().status.success(), "{}", stderr(&check()));

    // After restoring an old backup, an operator skips the tokens that were issued since.
    drop(nodes);
    let log = cluster.evidence.path("2").join("log");
    let nodes = thread::scope(|scope| {
        [1, 2]
            .map(|id| {
                let mut command = cluster.command(id);
                command.args(["--first-token", "9100000000000000"]);
                scope.spawn(|| Server::spawn(command))
            })
            .map(|node| node.join().expect("a node"))
    });
    assert!(cluster.acquire("l") >= 9_100_000_000_000_000);
    drop(nodes);

    let file = std::fs::read_dir(log).expect("a log").map(|file| file.expect("a file").path());
    let file = file.max_by_key(|file| file.metadata().expect("a file").len()).expect("a file");
    let mut bytes = std::fs::read(&file).expect("it can be read");
    bytes[100] ^= 1;
    std::fs::write(file, bytes).expect("it can be written");
    assert_eq!(check().status.code(), Some(71), "{}", stderr(&check()));
}

#[test]
fn status_says_which_nodes_a_new_cluster_is_waiting_for() {
    let cluster = Cluster::empty(3);
    let _first = cluster.node(1);
    // Node 2's peer address is the client port of a server, and node 3 is not running.
    let _other = Server::at(&cluster.peer(2), &[]);
    eventually("the diagnosis", || {
        let output = cluster.operate(1, &["status"]);
        let text = stdout(&output);
        assert!(!output.status.success() && !text.contains("not a member"), "{text}");
        let wrong_port =
            format!("node 2 at {}: the remote end does not use the Ticketing peer", cluster.peer(2));
        text.contains(&wrong_port) && text.contains(&format!("node 3 at {}: ", cluster.peer(3)))
    });
}

#[test]
fn adding_a_node_by_another_port_names_the_mistake() {
    let cluster = single_node();
    let _node = cluster.node(1);
    cluster.acquire("ready");
    for port in [cluster.address(1), cluster.endpoint(1)] {
        let output = cluster.operate(1, &["add", "2", &port, "--yes"]);
        assert!(stderr(&output).contains("check that the address is a peer port"), "{output:?}");
    }
}

#[test]
fn adding_a_node_at_a_members_address_names_that_member() {
    let cluster = Cluster::start();
    cluster.acquire("ready");
    for id in 1..=3 {
        let output = cluster.operate(1, &["add", "4", &cluster.peer(id), "--yes"]);
        assert!(stderr(&output).contains(&format!("found node {id} at that address instead")), "{output:?}");
    }
}

/// Only the moved node reads the new cluster file.
#[test]
fn a_changed_address_is_named_beside_the_stored_one() {
    let mut cluster = Cluster::start();
    cluster.wait_until_healthy(1);
    cluster.end(3, Signal::SIGTERM);
    let port = Port::reserve();
    let old = cluster.peer(3);
    let new = port.address().to_string();
    let file = cluster.evidence.read("cluster.toml");
    cluster.evidence.write("cluster.toml", file.replace(&format!("{old}\""), &format!("{new}\"")));
    let both = format!("address {new}, but the cluster still uses {old}");

    let check = cluster.command(3).arg("--check-config").stderr(Stdio::piped()).output().unwrap();
    assert_exit(&check, 0, &both);
    let mut command = cluster.command(3);
    command.stderr(File::create(cluster.evidence.path("moved.log")).unwrap());
    let _moved = Server::spawn(command);
    eventually("a warning", || cluster.evidence.read("moved.log").contains(&both));
    for by in [1, 3] {
        eventually("the status names the change", || {
            let status = stdout(&cluster.operate(by, &["status"]));
            status.contains(&both) && !status.contains("Restart the node")
        });
    }
}
