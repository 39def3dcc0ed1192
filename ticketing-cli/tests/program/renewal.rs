//! `ticketing run` on the extended protocol: renewal, loss, labels and key sets.

use std::io::Read as _;
use std::net::TcpListener;
use std::process::Stdio;
use std::thread::{self, sleep};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use ticketing_testkit::peer::Peer;
use ticketing_testkit::port::Port;

use crate::cluster::Cluster;
use crate::operate::AdminServer;
use crate::support::{
    Evidence, Running, Server, Wire, concurrently, eventually, monitor_of, pid, process_state, stderr,
    stdout, stop, ticketing,
};

/// A renewed job on the key `k` that runs until its standard input closes.
struct Job {
    run: Running,
    command: Pid,
    token: u64,
}

impl Job {
    fn start(address: &str, options: &[&str]) -> Self {
        let evidence = Evidence::new();
        let script = format!("echo $$ $TICKETING_FENCE > '{}'; exec cat", evidence.text("up"));
        let mut command = ticketing("run");
        command.args(["--renew", "-s", address]).args(options).args(["k", "sh", "-c", &script]);
        let run = Running::spawn_piped(command.stdin(Stdio::piped()));
        let line = evidence.line("up");
        let (command, token) = line.split_once(' ').expect("two words");
        Self {
            run,
            command: Pid::from_raw(command.parse().expect("a pid")),
            token: token.parse().expect("a token"),
        }
    }

    fn is_alive(&self) -> bool {
        !matches!(process_state(self.command), None | Some('Z' | 'X'))
    }

    /// A silent exit 0 shows that the server confirmed the release of the original token.
    fn finish(mut self) {
        drop(self.run.0.stdin.take());
        assert_eq!((self.run.code(), self.run.stderr()), (Some(0), String::new()));
    }

    fn assert_stopped(mut self, cause: &str) {
        assert_eq!(self.run.code(), Some(79));
        let message = self.run.stderr();
        assert!(message.contains(cause) && !self.is_alive(), "{message}");
    }
}

fn acquire_k(server: &Server, wait: u8, lease: u8) -> bool {
    let mut wire = Wire::connect(&server.address(), b"");
    wire.acquire(wait, lease, 1, "k");
    wire.acquired("k").1.is_some()
}

#[test]
fn the_lease_is_renewed_by_default_and_with_max_hold() {
    concurrently([&[][..], &["--max-hold", "1h", "--lease", "15"]], |options| {
        let server = Server::start();
        let mut command = server.run(&[options, &["k", "--", "cat"]].concat());
        let mut run = Running::spawn_piped(command.stdin(Stdio::piped()));
        eventually("a renewal", || {
            let who = ticketing("who").args(["--json", "-s", &server.address(), "k"]).output();
            stdout(&who.expect("it starts")).contains("\"renews\":true")
        });
        drop(run.0.stdin.take());
        assert_eq!((run.code(), run.stderr()), (Some(0), String::new()));
    });
}

#[test]
fn the_default_lease_is_the_shortest_that_fits_or_else_the_longest() {
    let server = Server::start();
    for (options, lease) in [
        ("--wait 10m", 30.0),
        ("--max-hold 1h", 30.0),
        ("--grace 40", 80.0),
        ("--renew --grace 40", 80.0),
        ("--grace 125", 250.0),
        ("--grace 126 --lease 200", 200.0),
        ("--grace 126 --base-protocol", 250.0),
        ("--base-protocol", 250.0),
    ] {
        let arguments: Vec<_> = options.split(' ').chain(["--report", "-", "k", "--", "true"]).collect();
        let report: Value = stdout(&server.run_to_end(&arguments)).parse().expect("JSON");
        let left = report["lease_left"].as_f64().expect("a grant");
        assert!((lease - 10.0..=lease).contains(&left), "{options}: {left}");
    }
}

#[test]
fn a_server_that_cannot_renew_grants_the_longest_fixed_lease() {
    let server = Server::with(&["--base-protocol"]);
    let output = server.run_to_end(&["--report", "-", "k", "--", "true"]);
    assert_eq!((output.status.code(), stderr(&output).as_str()), (Some(0), ""));
    let report: Value = stdout(&output).parse().expect("JSON");
    assert!(report["lease_left"].as_f64() > Some(200.0), "{report}");
}

#[test]
fn a_renewed_job_outlives_its_lease() {
    let server = Server::start();
    let job = Job::start(&server.address(), &["--lease", "4s", "--wait", "2h"]);
    assert!(!acquire_k(&server, 5, 1));
    job.finish();
    assert!(acquire_k(&server, 0, 1));
}

#[test]
fn a_lost_lock_stops_the_job_at_the_next_renewal() {
    let server = Server::start();
    let job = Job::start(&server.address(), &["--lease", "9"]);
    let mut wire = Wire::connect(&server.address(), b"");
    wire.release(job.token, "k");
    assert_eq!(wire.released("k"), b'R');
    job.assert_stopped("the lock was lost and the command was stopped");
}

#[test]
fn max_hold_stops_the_job_and_releases_the_lock() {
    let server = Server::start();
    Job::start(&server.address(), &["--lease", "250", "--max-hold", "12s"])
        .assert_stopped("--max-hold was reached");
    assert!(acquire_k(&server, 0, 1));
}

#[test]
#[ignore = "slow: waits for two leases"]
fn a_frozen_or_killed_run_stops_its_renewed_job_before_the_next_grant() {
    let check = |signal| {
        let server = Server::start();
        let job = Job::start(&server.address(), &["--lease", "8", "--grace", "3"]);
        assert!(!acquire_k(&server, 9, 1) && job.is_alive());
        job.run.signal(signal);
        assert!(acquire_k(&server, 60, 1) && !job.is_alive(), "{signal}");
        if signal == Signal::SIGSTOP {
            job.run.signal(Signal::SIGCONT);
            job.assert_stopped("could not be renewed");
        }
    };
    thread::scope(|scope| {
        [Signal::SIGSTOP, Signal::SIGKILL].map(|signal| drop(scope.spawn(move || check(signal))))
    });
}

#[test]
#[ignore = "slow: waits for a lease and the release timeout"]
fn a_frozen_server_stops_the_job() {
    let server = Server::start();
    let job = Job::start(&server.address(), &["--lease", "4"]);
    stop(pid(&server.child));
    job.assert_stopped("could not be renewed");
}

#[test]
#[ignore = "slow: waits for two leases"]
fn a_resumed_monitor_catches_up_with_renewals() {
    let server = Server::start();
    let job = Job::start(&server.address(), &["--lease", "4", "--quiet"]);
    let monitor = monitor_of(&job.run.0);
    stop(monitor);
    assert!(!acquire_k(&server, 8, 1));
    kill(monitor, Signal::SIGCONT).expect("the monitor exists");
    assert!(!acquire_k(&server, 1, 1));
    job.finish();
}

#[test]
#[ignore = "slow: outlasts a 9 s lease"]
fn a_renewed_job_survives_a_graceful_restart() {
    let (evidence, port) = (Evidence::new(), Port::reserve());
    let start = || Server::at(&port.address().to_string(), &["--state-dir", &evidence.text("state")]);
    let mut server = start();
    let job = Job::start(&server.address(), &["--lease", "9"]);
    server.signal(Signal::SIGTERM);
    assert!(server.child.wait().expect("it exits").success());
    // A renewal falls due while the server is down.
    sleep(Duration::from_millis(3200));
    let server = start();
    assert!(!acquire_k(&server, 11, 1));
    job.finish();
}

#[test]
#[ignore = "slow: waits behind a 15 s holder"]
fn waiting_does_not_use_up_the_lease() {
    let server = Server::start();
    assert!(acquire_k(&server, 0, 15));
    let output = server.run_to_end(&["--wait", "60", "--lease", "10", "k", "--", "true"]);
    assert_eq!(output.status.code(), Some(0), "{output:?}");
}

#[test]
#[ignore = "slow: leaves a cluster without a leader for longer than the release timeout"]
fn a_job_that_ends_during_an_election_releases_its_lock() {
    let mut cluster = Cluster::empty(3);
    let file = cluster.evidence.read("cluster.toml").replace("election-timeout = 20", "election-timeout = 2");
    cluster.evidence.write("cluster.toml", file);
    cluster.nodes = thread::scope(|scope| {
        let cluster = &cluster;
        [1, 2, 3].map(|id| scope.spawn(move || cluster.node(id))).map(|node| node.join().ok()).into()
    });
    eventually("the extension", || cluster.ask("run", &["--renew", "ready", "true"]).status.success());
    let mut job = Job::start(&cluster.addresses().join(","), &["--lease", "250"]);
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    (cluster.nodes[leader], cluster.nodes[follower]) = (None, None);
    drop(job.run.0.stdin.take());
    sleep(Duration::from_secs(7));
    cluster.nodes[follower] = Some(cluster.node(follower + 1));
    job.finish();
    cluster.acquire("k");
}

/// Accepts a connection as an extended server. Returns it with the op and body of its first request.
pub(crate) fn first_request(listener: &TcpListener) -> (Peer, u8, Vec<u8>) {
    let mut peer = Peer::from_stream(listener.accept().expect("a client").0);
    peer.send(format!("sha256 Tkt-Ext_AB{}\n", "A".repeat(33)).as_bytes());
    // The 47-byte response line precedes the frame header.
    let mut head = [0; 47 + 3];
    peer.stream.read_exact(&mut head).expect("a request");
    let [.., op, high, low] = head;
    let mut body = vec![0; u16::from_be_bytes([high, low]).into()];
    peer.stream.read_exact(&mut body).expect("a body");
    (peer, op, body)
}

#[test]
fn an_interrupted_wait_is_cancelled_at_the_next_leader() {
    let [old, new] = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").expect("a port"));
    let addresses = [&old, &new].map(|node| node.local_addr().expect("bound").to_string()).join(",");
    let mut run = Running::spawn_piped(ticketing("run").args(["-s", &addresses, "-w", "60", "k", "true"]));
    let (mut leader, _, acquire) = first_request(&old);
    run.signal(Signal::SIGTERM);
    leader.stream.read_exact(&mut [0]).expect("a cancel");
    drop((leader, old));
    sleep(Duration::from_secs(1));
    let (mut leader, op, cancel) = first_request(&new);
    assert_eq!((op, &cancel[8..]), (b'C', &acquire[12..28]));
    leader.send(&[b"C\0\x09", &cancel[..8], &[2]].concat());
    drop(leader);
    assert_eq!(run.code(), Some(143));
}

#[test]
fn operators_see_the_label_on_every_key() {
    let AdminServer { server, admin, .. } = &AdminServer::start(&[]);
    let show =
        |key| stdout(&ticketing("locks").args(["show", key, "--admin", admin]).output().expect("it starts"));
    let job = Job::start(&server.address(), &[]);
    assert!(show("k").contains(&format!(" pid {}", job.run.0.id())), "{}", show("k"));
    job.finish();
    let job = Job::start(&server.address(), &["--label", "release 4.2", "--key", "a"]);
    assert!(["a", "k"].into_iter().all(|key| show(key).contains("release 4.2")), "{}", show("a"));
    job.finish();
}

#[test]
fn extended_options_fail_against_a_base_server_without_a_request() {
    for option in ["--renew", "--max-hold=1h", "--wait=10m", "--label=x", "--key=l"] {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("bound").to_string();
        let mut run = Running::spawn_piped(ticketing("run").args(["-s", &address, option, "k", "true"]));
        let connections = [Wire::greet(&listener), Wire::greet(&listener)];
        for mut connection in connections {
            assert_eq!(connection.peer.request(), None);
        }
        assert_eq!(run.code(), Some(78));
        assert!(run.stderr().contains("needs the extended protocol"));
    }
}

#[test]
fn impossible_options_are_usage_errors() {
    let server = Server::start();
    let many: Vec<_> = (0..16).map(|n| format!("--key={n}")).collect();
    for (options, why) in [
        ("--lease 10m", "use --renew"),
        ("--lease 60 --wait 10m", "use --renew"),
        ("--max-hold 10m --base-protocol", "--base-protocol"),
        ("--renew --lease 60 --grace 31", "at most half of --lease"),
        ("--grace 126", "or 125 s; lower it"),
        ("--grace 5m", "or 125 s; lower it"),
        ("--renew --grace 126", "or 125 s; lower it"),
        ("--renew --base-protocol", "--base-protocol"),
        ("--key l --base-protocol", "--base-protocol"),
        (&format!("--label {}", "x".repeat(129)), "the limit is 128"),
        (&many.join(" "), "at most 16"),
    ] {
        let output = server.run_to_end(&options.split(' ').chain(["k", "true"]).collect::<Vec<_>>());
        assert!(output.status.code() == Some(64) && stderr(&output).contains(why), "{output:?}");
    }
}
