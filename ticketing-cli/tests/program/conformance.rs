//! Runs the conformance suite against real processes, which it stops, starts and pauses.

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use nix::sys::signal::Signal;
use ticketing_conformance::Feature;
use ticketing_conformance::case::Outcome;
use ticketing_conformance::report::Report;
use ticketing_conformance::select::Selection;
use ticketing_conformance::server::{Limits, Node, Suite, tcp};

use crate::cluster::Cluster;
use crate::support::{self, Evidence, Server, pid};

/// The running servers, by the address that the suite passes to its hooks.
#[derive(Clone, Default)]
struct Servers(Arc<Mutex<HashMap<String, Server>>>);

impl Servers {
    fn insert(&self, address: &str, server: Server) {
        self.0.lock().expect("no panic").insert(address.to_owned(), server);
    }

    fn stop(&self, address: &str, signal: Signal) -> io::Result<()> {
        let mut server = self.0.lock().expect("no panic").remove(address).expect("a running server");
        server.signal(signal);
        // Until it exits, a node can still acknowledge entries.
        server.child.wait().map(drop)
    }

    /// Adds the hooks that start, pause and resume a server.
    fn hook(&self, suite: Suite, spawn: impl Fn(&str) -> Server + Send + Sync + 'static) -> Suite {
        let act = |action: fn(&Server)| {
            let servers = self.clone();
            move |address: &str| {
                action(&servers.0.lock().expect("no panic")[address]);
                Ok(())
            }
        };
        let servers = self.clone();
        let start = move |address: &str| {
            servers.insert(address, spawn(address));
            Ok(())
        };
        let pause = act(|server| support::stop(pid(&server.child)));
        let suite = suite.start(start).pause(pause, act(|server| server.signal(Signal::SIGCONT)));
        let features = [Feature::Extension, Feature::Sharing, Feature::Checkpoints, Feature::Jobs];
        suite
            .strict(true)
            .require(features)
            .tolerance(Duration::from_secs(5))
            .timeout(Duration::from_secs(30))
    }
}

fn passed(report: &Report, prefix: &str) -> usize {
    report
        .cases
        .iter()
        .filter(|case| case.outcome == Outcome::Passed && case.info.id.starts_with(prefix))
        .count()
}

#[test]
#[ignore = "slow: waits for the quarantine after a crash"]
fn a_killed_server_with_a_state_directory_passes_the_fault_cases() {
    let evidence = Evidence::new();
    let state = evidence.text("state");
    let server = Server::with(&["--state-dir", &state]);
    let address = server.addresses[0];
    let servers = Servers::default();
    servers.insert("", server);
    let suite = servers.hook(Suite::new(move || tcp(address)), move |_| {
        Server::at(&address.to_string(), &["--state-dir", &state])
    });
    let selection = Selection { prefixes: vec!["faults/".to_owned()], ..Selection::default() };
    let report = suite.stop(move || servers.stop("", Signal::SIGKILL)).select(selection).run();
    assert!(report.is_success() && passed(&report, "faults/") == 2, "{report}");
}

#[test]
#[ignore = "slow: runs the whole conformance suite against a cluster"]
fn three_nodes_pass_the_conformance_suite() {
    let mut report = run_suite();
    // A long pause on a busy machine makes a case inconclusive, so retry, unless that would erase a failure.
    for _ in 0..2 {
        let is_inconclusive =
            report.cases.iter().any(|case| matches!(case.outcome, Outcome::Inconclusive(_)));
        let has_failed = report.cases.iter().any(|case| matches!(case.outcome, Outcome::Failed(_)));
        if has_failed || !is_inconclusive {
            break;
        }
        eprintln!("{report}\nonce more");
        report = run_suite();
    }
    assert!(report.is_success(), "{report}");
    assert_eq!([passed(&report, "cluster/"), passed(&report, "faults/")], [7, 4], "{report}");
}

/// Runs the suite against a new cluster.
fn run_suite() -> Report {
    let cluster = Cluster::empty(3);
    let addresses = [1, 2, 3].map(|id| cluster.address(id));
    let spawn = move |address: &str| {
        let id = (1..=3).find(|&id| cluster.address(id) == address).expect("one of the nodes");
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
    let servers = Servers::default();
    thread::scope(|scope| {
        for address in &addresses {
            scope.spawn(|| servers.insert(address, spawn(address)));
        }
    });
    let nodes = addresses.map(|name| {
        let address = name.parse().expect("an address");
        Node::new(name, move || tcp(address))
    });
    let suite = servers.hook(Suite::of_cluster(nodes).limits(limits), spawn);
    suite.stop_node(move |address| servers.stop(address, Signal::SIGTERM)).run()
}
