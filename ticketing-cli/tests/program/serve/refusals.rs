//! A server that refuses work names the cause, and stays ready.

use std::iter::repeat_with;
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use nix::sys::signal::Signal;
use serde_json::json;
use ticketing_proto::wire::auth::Secret;
use ticketing_testkit::peer::{Peer, Received, Reply};

use super::single_node;
use crate::frames::{Frames, field};
use crate::input::assert_exit;
use crate::operate::AdminServer;
use crate::support::{Evidence, Server, Wire, eventually, stderr, stdout, ticketing};

/// Wraps a command so that it runs with a data size limit.
fn limited(mib: usize, inner: &Command) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", &format!("ulimit -d {}; exec \"$0\" \"$@\"", mib << 10)]);
    command.arg(inner.get_program()).args(inner.get_args());
    // The stack of each thread counts towards the limit.
    command.env_clear().env("TOKIO_WORKER_THREADS", "1");
    command
}

pub(super) fn is_refusing(fixture: &AdminServer, cause: &str) -> bool {
    fixture.get("/metrics").1.contains(&format!("\nticketing_refusing{{cause=\"{cause}\"}} 1\n"))
}

#[track_caller]
fn assert_ready_with(fixture: &AdminServer, remark: &str) {
    let status = fixture.run(&["status"]);
    assert!(status.status.success() && stdout(&status).contains(&format!(", ready: {remark}")), "{status:?}");
    assert_eq!(fixture.get("/readyz").0, 200);
}

#[test]
fn the_connection_limit_is_reported() {
    let fixture = AdminServer::start(&["--max-connections", "2"]);
    let address = fixture.server.address();
    let open = [Wire::connect(&address, b""), Wire::connect(&address, b"")];
    assert_ready_with(&fixture, "max-connections is reached");
    assert!(is_refusing(&fixture, "connections") && !is_refusing(&fixture, "memory"));
    for subcommand in ["ping", "bench"] {
        let output = ticketing(subcommand).args(["-s", &address]).output().expect("it starts");
        assert_exit(&output, 77, "--max-connections");
        assert!(!stderr(&output).contains("authenticate"), "{output:?}");
    }

    drop(open);
    eventually("the limit is no longer reported", || !is_refusing(&fixture, "connections"));
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "the limit covers the heap only on Linux")]
fn a_shortage_of_memory_is_reported() {
    let fixture = AdminServer::spawn(limited(48, &ticketing("serve")), Evidence::new(), &[]);
    assert!(fixture.evidence.read("log").contains("is 48 MiB; new work is refused when"));
    let mut wire = Wire::connect(&fixture.server.address(), b"");
    let mut held = Vec::new();
    let mut is_refused = false;
    while !is_refused {
        let keys = Vec::from_iter((held.len()..).take(100).map(|number| format!("{number:0128}")));
        keys.iter().zip(1..).for_each(|(key, owner)| wire.acquire(0, 250, owner, key));
        for key in keys {
            match wire.acquired(&key) {
                (_, Some(token)) => held.push((token, key)),
                (_, None) => is_refused = true,
            }
        }
    }
    let remark = "memory is short (the data size limit (ulimit -d) is 48 MiB)";
    assert_ready_with(&fixture, remark);
    assert!(is_refusing(&fixture, "memory") && !is_refusing(&fixture, "connections"));
    eventually("a warning", || fixture.evidence.read("log").contains(remark));
    assert!(fixture.evidence.read("log").contains("add memory and restart the server"));

    for batch in held.chunks(100) {
        batch.iter().for_each(|(token, key)| wire.release(*token, key));
        batch.iter().for_each(|(_, key)| assert_eq!(wire.released(key), b'R'));
    }
    eventually("the shortage is no longer reported", || !is_refusing(&fixture, "memory"));
}

#[test]
#[ignore = "commits 60,000 entries: .ci/full slow-tests"]
fn the_raft_log_does_not_fill_a_small_node() {
    let cluster = single_node();
    let server = Server::spawn(limited(84, &cluster.command(1)));
    let status = || ticketing("status").args(["--admin", &cluster.endpoint(1)]).output().expect("it starts");
    eventually("a renewable lock", || server.run_to_end(&["--renew", "k", "--", "true"]).status.success());
    let mut client = Frames::extended(server.address().parse().expect("an address"), "");
    for request in 1..=30_000_u128 {
        let (op, fields) = client.acquire(&request.to_be_bytes(), 0, "", &["k"]);
        assert_eq!(op, b'A');
        assert_eq!(client.call(b'R', &[&fields[..8], &field("k")]).0, b'R');
    }
    let status = status();
    assert!(status.status.success() && !stdout(&status).contains("memory"), "{status:?}");
}

#[test]
#[ignore = "waits for a flood's leases: .ci/full slow-tests"]
fn a_small_node_survives_the_expiry_of_a_flood() {
    let cluster = single_node();
    let server = Server::spawn(limited(128, cluster.command(1).arg("--log-level=error")));
    eventually("a leader", || server.run_to_end(&["k", "--", "true"]).status.success());
    let mut peer = Peer::authenticated(server.address().parse().expect("an address"), &Secret::default());
    let key = |number: u64| format!("{number:0128}");
    let mut granted = 0;
    let mut sent = 0;
    while granted == sent {
        (sent..sent + 250).for_each(|number| peer.send_acquire(0, 25, number + 1, &key(number)));
        sent += 250;
        let replies = repeat_with(|| peer.receive())
            .filter(|it| !matches!(it, Received::Reply(Reply::LeaderChanged { .. })));
        granted +=
            replies.take(250).filter(|it| matches!(it, Received::Reply(Reply::Acquired { .. }))).count()
                as u64;
        assert!(sent < 1_000_000, "the flood is never refused");
    }
    assert!(granted > 30_000, "{granted}");

    // The leases expire during a pause, so that they all end together.
    server.signal(Signal::SIGSTOP);
    sleep(Duration::from_secs(26));
    server.signal(Signal::SIGCONT);
    eventually("the last key", || server.run_to_end(&[&key(sent - 251), "--", "true"]).status.success());
    eventually("an empty table", || {
        let status = ticketing("status").args(["--admin", &cluster.endpoint(1)]).output().expect("it starts");
        stdout(&status).contains(", ready\n") && stdout(&status).contains("locks        0 of")
    });
}

#[test]
#[ignore = "imports about 25,000 checkpoints: .ci/full slow-tests"]
fn checkpoints_leave_room_for_locks_on_a_small_node() {
    let cluster = single_node();
    let server = Server::spawn(limited(128, cluster.command(1).arg("--log-level=error")));
    eventually("a renewable lock", || server.run_to_end(&["--renew", "k", "--", "true"]).status.success());
    let import = |page: u64| {
        let entry = |number| json!({"key": format!("{number:0128}"), "number": 1, "time": 1, "label": "x".repeat(100)});
        let checkpoints = Vec::from_iter((page * 200..).take(200).map(entry));
        let file = cluster.evidence.write("page", json!({"checkpoints": checkpoints}).to_string());
        let mut command = ticketing("checkpoints");
        command.args(["import", "--admin", &cluster.endpoint(1), &file]).output().expect("it starts")
    };
    let refusal = (0..).map(import).find(|output| !output.status.success()).expect("an endless sequence");
    assert_exit(&refusal, 75, "memory");

    let mut client = Frames::extended(server.address().parse().expect("an address"), "");
    for request in 1..=1000_u128 {
        assert_eq!(client.acquire(&request.to_be_bytes(), 0, "", &[&request.to_string()]).0, b'A');
    }
}
