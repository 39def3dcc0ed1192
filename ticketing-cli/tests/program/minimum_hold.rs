//! `ticketing run --hold-at-least` across outages and losses.

use std::fs::File;
use std::net::TcpListener;
use std::process::Stdio;
use std::thread;
use std::time::Duration;

use nix::sys::signal::Signal;
use serde_json::{Value, json};
use ticketing_testkit::port::Port;

use crate::renewal::first_request;
use crate::support::{Evidence, Running, Server, Wire, eventually, pid, stop, ticketing};

/// A job on the key `k` whose command runs until its standard input closes.
struct Job {
    run: Running,
    evidence: Evidence,
    /// Keeps another test's server from taking the address of the failed one.
    _port: Option<Port>,
}

impl Job {
    fn start(server: &Server, options: &str) -> Self {
        Self::start_at(&server.address(), options)
    }

    /// Starts a job whose server grants the lock and then fails, before it confirms any renewal.
    fn start_before_outage(options: &str) -> Self {
        let port = Port::reserve();
        let listener = TcpListener::bind(port.address()).expect("a reserved port");
        let server = thread::spawn(move || {
            let (mut peer, _, acquire) = first_request(&listener);
            peer.send(&[b"A\0\x14", &acquire[..8], &7_u64.to_be_bytes(), &[0; 4]].concat());
            peer
        });
        let job = Self::start_at(&port.address().to_string(), options);
        drop(server.join().expect("it granted the lock"));
        Self { _port: Some(port), ..job }
    }

    fn start_at(address: &str, options: &str) -> Self {
        let evidence = Evidence::new();
        let mut command = ticketing("run");
        command.args(["-s", address]).args(options.split(' '));
        command.args(["-v", "--report", "report", "k", "sh", "-c", "echo $TICKETING_FENCE > token; cat"]);
        command.current_dir(evidence.path("")).stdin(Stdio::piped());
        command.stderr(File::create(evidence.path("log")).expect("a file"));
        let run = Running::spawn(command);
        evidence.line("token");
        Self { run, evidence, _port: None }
    }

    fn finish_command(&mut self) {
        drop(self.run.0.stdin.take());
        eventually("the minimum hold", || self.log().contains("holding the lock for another"));
    }

    fn break_lock(&self, server: &Server) {
        let mut wire = Wire::connect(&server.address(), b"");
        wire.release(self.evidence.line("token").parse().expect("a token"), "k");
        assert_eq!(wire.released("k"), b'R');
    }

    fn log(&self) -> String {
        self.evidence.read("log")
    }

    /// Checks the exit code, a message, and the report's `lost`, `lease_over` and `min_hold_kept`.
    fn assert_ends(mut self, code: i32, message: &str, fields: &Value) {
        assert_eq!(self.run.code(), Some(code), "{}", self.log());
        assert!(self.log().contains(message), "{}", self.log());
        let report: Value = serde_json::from_str(&self.evidence.read("report")).expect("JSON");
        assert_eq!(&json!([report["lost"], report["lease_over"], report["min_hold_kept"]]), fields);
        assert_eq!(report["code"], code);
    }
}

/// Returns whether the lock stays held for `seconds`.
fn stays_held(server: &Server, seconds: u8) -> bool {
    let mut wire = Wire::connect(&server.address(), b"");
    wire.acquire(seconds, 1, 1, "k");
    wire.acquired("k").0 == b'T'
}

#[test]
fn the_lock_is_released_after_the_minimum_hold() {
    for options in ["--renew", "--lease 250", "--base-protocol", "--renew --max-hold 8 --lease 250"] {
        let server = Server::start();
        let hold = if options.contains("max-hold") { 8 } else { 1 };
        let mut job = Job::start(&server, &format!("{options} --hold-at-least {hold}"));
        drop(job.run.0.stdin.take());
        job.assert_ends(0, "k: released", &json!([false, false, true]));
        assert!(!stays_held(&server, 0));
    }
}

#[test]
fn the_minimum_hold_survives_an_outage_longer_than_the_lease() {
    let server = Server::start();
    let mut job = Job::start(&server, "--renew --lease 4 --hold-at-least 200");
    // Once the first lease has passed, the lock has been renewed.
    assert!(stays_held(&server, 4));
    stop(pid(&server.child));
    thread::sleep(Duration::from_secs(5));
    job.finish_command();
    server.signal(Signal::SIGCONT);
    assert!(stays_held(&server, 2));
    job.run.signal(Signal::SIGTERM);
    job.assert_ends(0, "a signal ended --hold-at-least early", &json!([false, false, false]));
    assert!(!stays_held(&server, 0));
}

#[test]
#[ignore = "slow: outlasts a 5 s lease twice"]
fn the_minimum_hold_survives_a_restart_after_the_command() {
    let (evidence, port) = (Evidence::new(), Port::reserve());
    let start = || Server::at(&port.address().to_string(), &["--state-dir", &evidence.text("state")]);
    let mut server = start();
    let mut job = Job::start(&server, "--renew --lease 5 --hold-at-least 25");
    job.finish_command();
    assert!(stays_held(&server, 5));
    server.signal(Signal::SIGTERM);
    assert!(server.child.wait().expect("it exits").success());
    thread::sleep(Duration::from_secs(6));
    let server = start();
    assert!(stays_held(&server, 1));
    job.assert_ends(0, "k: released", &json!([false, false, true]));
}

#[test]
fn a_loss_while_the_command_runs_is_noticed_at_the_usual_interval() {
    let server = Server::start();
    let job = Job::start(&server, "--renew --lease 9 --hold-at-least 200");
    job.break_lock(&server);
    job.assert_ends(79, "the lock was lost and the command was stopped", &json!([true, true, false]));
}

#[test]
fn a_loss_after_the_command_is_not_blamed_on_the_command() {
    let server = Server::start();
    let mut job = Job::start(&server, "--renew --lease 4 --hold-at-least 200");
    job.finish_command();
    // This leaves time for a renewal that proves the lock outlasted the command.
    assert!(stays_held(&server, 5));
    job.break_lock(&server);
    job.assert_ends(80, "lost after the command exited", &json!([false, false, false]));
}

#[test]
fn a_loss_at_an_unknown_time_is_reported_as_such() {
    let server = Server::start();
    let mut job = Job::start(&server, "--base-protocol --hold-at-least 200");
    job.finish_command();
    job.break_lock(&server);
    job.run.signal(Signal::SIGUSR1);
    job.assert_ends(80, "lost while the command ran or during --hold-at-least", &json!([true, false, false]));
}

#[test]
fn a_minimum_hold_that_cannot_be_kept_is_reported() {
    let mut job = Job::start_before_outage("--renew --lease 8 --hold-at-least 200");
    job.finish_command();
    job.assert_ends(80, "before --hold-at-least had passed", &json!([null, false, false]));
}

#[test]
fn a_command_stopped_by_an_outage_ends_the_minimum_hold_with_a_warning() {
    let job = Job::start_before_outage("--renew --lease 8 --hold-at-least 200");
    eventually("the stop", || job.log().contains("could not be renewed in time and the command was stopped"));
    job.assert_ends(79, "before --hold-at-least had passed", &json!([null, true, false]));
}

#[test]
fn a_window_resize_does_not_end_the_minimum_hold() {
    let server = Server::start();
    let mut job = Job::start(&server, "--hold-at-least 200");
    job.finish_command();
    job.run.signal(Signal::SIGWINCH);
    assert!(stays_held(&server, 1));
}
