//! Runs the conformance suite against a cluster: the leader behaves like a standalone server, and followers
//! redirect.

use std::sync::Mutex;
use std::thread;
use std::time::Duration;

use nix::sys::signal::Signal;
use ticketing_conformance::case::Outcome;
use ticketing_conformance::report::Report;
use ticketing_conformance::server::{Limits, Node, Suite, tcp};

use crate::cluster::Cluster;
use crate::support::Server;

#[test]
#[ignore = "slow: runs the whole conformance suite against a cluster"]
fn three_nodes_pass_the_conformance_suite() {
    let mut report = run_suite();
    // A long pause on a busy machine makes a case inconclusive, so retry.
    for _ in 0..2 {
        if !report.cases.iter().any(|case| matches!(case.outcome, Outcome::Inconclusive(_))) {
            break;
        }
        eprintln!("{report}\nonce more");
        report = run_suite();
    }
    assert!(report.is_success() && report.failed_ids().is_empty(), "{report}");
    let passed = report.cases.iter().filter(|case| case.outcome == Outcome::Passed);
    assert_eq!(passed.filter(|case| case.info.id.starts_with("cluster/")).count(), 5, "{report}");
}

/// Runs the suite against a new cluster.
fn run_suite() -> Report {
    let cluster = Cluster::empty(3);
    let start = &|id| {
        let mut command = cluster.command(id);
        command.args(["--max-keys=400", "--max-acquires=400", "--max-waiters-per-key=120"]);
        command.args([
            "--max-acquires-per-connection=40",
            "--max-connections=250",
            "--max-unauthenticated=80",
        ]);
        Server::spawn(command)
    };
    let limits = Limits {
        keys: Some(400),
        waiters: None,
        per_key: Some(120),
        in_flight: Some(400),
        per_connection: Some(40),
        connections: Some(250),
        unauthenticated: Some(80),
    };
    // Start the nodes concurrently, because they bootstrap together.
    let servers = thread::scope(|scope| {
        [1, 2, 3].map(|id| scope.spawn(move || start(id))).map(|node| node.join().expect("a node"))
    });
    let addresses = [1, 2, 3].map(|id| cluster.address(id));
    let nodes = addresses.clone().map(|name| {
        let address = name.parse().expect("an address");
        Node::new(name, move || tcp(address))
    });
    let servers = servers.map(Mutex::new);
    let stop = move |address: &str| {
        let at = addresses.iter().position(|other| other == address).expect("one of them");
        let mut server = servers[at].lock().expect("no panic");
        server.signal(Signal::SIGTERM);
        // Until it exits, the node can still acknowledge entries.
        server.child.wait()?;
        Ok(())
    };
    let suite = Suite::of_cluster(nodes).limits(limits).stop_node(stop);
    suite.tolerance(Duration::from_secs(5)).timeout(Duration::from_secs(30)).run()
}
