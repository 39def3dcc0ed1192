//! Mutual exclusion holds across any restart of a server with a state directory (`FI-8`).

use std::fs::{self, File};
use std::net::TcpListener;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use ticketing_testkit::port::Port;

use crate::input::assert_exit;
use crate::operate::AdminServer;
use crate::support::{Evidence, Running, Server, Wire, eventually, send, stderr, ticketing};

/// Signals a server and waits for it to exit.
pub(crate) fn end(mut server: Server, signal: Signal) {
    server.signal(signal);
    server.child.wait().expect("it ends");
}

/// Acquires `key` over a raw connection and returns its token.
pub(crate) fn take(server: &Server, lease: u8, key: &str) -> u64 {
    let mut wire = Wire::connect(&server.address(), b"");
    wire.acquire(0, lease, 1, key);
    wire.acquired(key).1.expect("granted")
}

/// Sends an acquire and returns the error with which the server closes the connection.
pub(crate) fn refusal(server: &Server) -> Option<String> {
    let mut wire = Wire::connect(&server.address(), b"");
    wire.acquire(0, 1, 1, "other");
    wire.final_error()
}

#[test]
fn after_a_crash_grants_wait_for_earlier_leases_to_expire() {
    let evidence = Evidence::new();
    let state = evidence.text("state");
    let server = Server::with(&["--state-dir", &state]);
    let before = Instant::now();
    let token = take(&server, 4, "k");
    end(server, Signal::SIGKILL);
    let server = Server::with(&["--state-dir", &state]);
    let output = server.run(&["-w", "60", "k", "printenv", "TICKETING_FENCE"]).output().expect("it starts");
    assert!(before.elapsed() >= Duration::from_secs(4), "the holds overlapped");
    let next: u64 = String::from_utf8_lossy(&output.stdout).trim().parse().expect("a token");
    assert!(next > token, "{next} after {token}");
}

#[test]
fn a_clean_shutdown_preserves_holds() {
    let evidence = Evidence::new();
    let state = evidence.text("state");
    let mut server = Server::with(&["--state-dir", &state]);
    let (token, _) = (take(&server, 250, "k"), take(&server, 250, "kept"));
    for other in ["one", "two"] {
        end(server, Signal::SIGTERM);
        server = Server::with(&["--state-dir", &state]);
        assert!(take(&server, 1, other) > token);
        assert_eq!(server.run_to_end(&["-n", "k", "--", "true"]).status.code(), Some(75));
    }
    let mut wire = Wire::connect(&server.address(), b"");
    wire.release(token, "k");
    assert_eq!(wire.released("k"), b'R');
    take(&server, 1, "k");

    // After a crash, the holds saved by the last clean shutdown are out of date.
    end(server, Signal::SIGKILL);
    let server = Server::with(&["--state-dir", &state]);
    assert_eq!(refusal(&server).as_deref(), Some("not_active"));
    let missed = server.run_to_end(&["-w", "5", "k", "--", "true"]);
    assert_eq!(missed.status.code(), Some(69), "nobody may have the lock");
    assert!(stderr(&missed).contains("no server is granting locks"), "{}", stderr(&missed));
    end(server, Signal::SIGTERM);
    let server = Server::with(&["--state-dir", &state]);
    assert_eq!(
        refusal(&server).as_deref(),
        Some("not_active"),
        "a clean shutdown does not end the quarantine"
    );
    end(server, Signal::SIGTERM);
    take(&Server::with(&["--state-dir", &state, "--no-quarantine"]), 1, "kept");
}

#[test]
fn a_failed_start_preserves_the_saved_holds() {
    let evidence = Evidence::new();
    let state = evidence.text("state");
    let server = Server::with(&["--state-dir", &state]);
    take(&server, 250, "k");
    end(server, Signal::SIGTERM);
    let other = TcpListener::bind("127.0.0.1:0").expect("a port");
    let taken = other.local_addr().expect("bound").to_string();
    for wrong in [&["--listen", &taken][..], &["--listen", "127.0.0.1:0", "--admin", &taken]] {
        let output =
            ticketing("serve").args(["--state-dir", &state]).args(wrong).output().expect("it starts");
        assert_eq!(output.status.code(), Some(71), "{}", stderr(&output));
        let server = Server::with(&["--state-dir", &state]);
        take(&server, 1, &wrong.len().to_string());
        end(server, Signal::SIGTERM);
    }
}

#[test]
fn an_unwritable_state_prevents_startup_and_longer_leases() {
    let evidence = Evidence::new();
    let state = evidence.text("state");
    let serve = ticketing("serve");
    let output = Command::new("sh")
        .args(["-c", "ulimit -f 0; exec \"$0\" \"$@\""])
        .arg(serve.get_program())
        .args(["serve", "--listen", "127.0.0.1:0", "--state-dir", &state])
        .output()
        .expect("it starts");
    assert_eq!(output.status.code(), Some(71), "{}", stderr(&output));
    assert!(stderr(&output).contains("failed to reserve tokens"), "{}", stderr(&output));

    let server = Server::with(&["--state-dir", &state]);
    take(&server, 200, "before");
    fs::create_dir(evidence.path("state/tokens.new")).expect("something in the way");
    take(&server, 200, "as-long");
    let mut wire = Wire::connect(&server.address(), b"");
    wire.acquire(0, 201, 1, "longer");
    assert_eq!(wire.acquired("longer"), (b'B', None));
    fs::remove_dir(evidence.path("state/tokens.new")).expect("removed");
    eventually("it tries again", || {
        wire.acquire(0, 201, 1, "longer");
        wire.acquired("longer").1.is_some()
    });
}

/// `FI-6`, `FI-8`
#[test]
fn crashes_under_load_preserve_token_order_and_mutual_exclusion() {
    let evidence = Evidence::new();
    let state = evidence.text("state");
    let port = Port::reserve();
    let address = port.address().to_string();
    let start = || {
        let mut command = ticketing("serve");
        command.args(["--listen", &address, "--state-dir", &state, "--log-level", "debug"]);
        command.stderr(File::create(evidence.path("log")).expect("a file"));
        Server::spawn(command)
    };
    let mut server = start();
    let mut bench = ticketing("bench");
    bench.args(["--server", &address, "--across-restarts", "holds", "--quiet", "--duration", "240"]);
    bench.args(["--lease", "1", "--wait", "9", "--hold", "0.01", "--keys", "4", "--connections", "2"]);
    bench.stdout(Stdio::null()).stderr(Stdio::piped());
    let mut bench = Running(bench.spawn().expect("it starts"));
    eventually("there is load", || evidence.read("log").contains("released"));
    // Some kills come before the previous run's leases have expired, and some after.
    for pause in [300, 100, 1500, 700, 0, 1900, 1300] {
        thread::sleep(Duration::from_millis(pause));
        end(server, Signal::SIGKILL);
        server = start();
    }
    eventually("locks are released again", || evidence.read("log").contains("released"));
    send(&bench.0, Signal::SIGINT);
    let code = bench.0.wait().expect("it ends").code();
    assert_eq!(code, Some(130), "{}", bench.stderr());
}

#[test]
fn a_hold_saved_by_an_earlier_release_keeps_its_label_and_request_id() {
    let evidence = Evidence::new();
    let fixture = concat!(env!("CARGO_MANIFEST_DIR"), "/../ticketing-program/tests/fixtures/0.1.2-clean");
    for name in ["tokens", "holds"] {
        fs::copy(format!("{fixture}/{name}"), evidence.path(name)).expect("copied");
    }
    let fixture = AdminServer::start(&["--state-dir", &evidence.text("")]);
    assert_eq!(fixture.json("/api/locks/renewed")["label"], "nightly déploy");
    let receipt = evidence.write("receipt", "1001 2266b005-df76-0037-bf57-72c5add51f41");
    let mut renew = ticketing("renew");
    renew.args(["--server", &fixture.server.address(), "--token-file", &receipt, "renewed"]);
    assert_exit(&renew.output().expect("it starts"), 0, "");
}

#[test]
fn a_shutdown_that_cannot_save_its_holds_fails_and_names_the_path() {
    for obstacle in ["tokens.new", "holds"] {
        let state = Evidence::new();
        let mut fixture = AdminServer::start(&["--state-dir", &state.text("")]);
        take(&fixture.server, 250, "k");
        fs::create_dir(state.path(obstacle)).expect("created");
        fixture.server.signal(Signal::SIGTERM);
        assert_eq!(fixture.server.child.wait().expect("it ends").code(), Some(71));
        let log = fixture.evidence.read("log");
        assert!(log.contains(&state.text(obstacle)), "{log}");
        fs::remove_dir(state.path(obstacle)).expect("removed");
        assert_eq!(refusal(&Server::with(&["--state-dir", &state.text("")])).as_deref(), Some("not_active"));
    }
}
