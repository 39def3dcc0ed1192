//! A client that is paused and resumed. It runs in a child process, because SIGSTOP stops every thread.

use std::fs;
use std::io::{self, Write as _};
use std::net::TcpListener;
use std::thread;
use std::time::Duration;

use ticketing_conformance::wire::{Reply, Request};
use ticketing_proto::wire::auth;
use ticketing_testkit::adapter::Adapter;
use ticketing_testkit::cluster::wait_until;
use ticketing_testkit::peer::Peer;
use ticketing_testkit::process::{self, Process};
use ticketing_testkit::{on_each_adapter, shim};

on_each_adapter! {
    input_received_during_a_pause_is_processed,
}

/// `CA-4`, `CA-8`, `CC-4`: a `T` and a challenge that arrived during the pause are processed before any
/// timeout.
fn input_received_during_a_pause_is_processed(adapter: Adapter) {
    // The test re-executes itself to run the shim in a process that it can suspend.
    if process::child_argument().is_some() {
        return shim::serve(adapter, io::stdin().lock(), io::stdout()).expect("every command is supported");
    }
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let mut shim = Process::start(process::command(
        module_path!(),
        "input_received_during_a_pause_is_processed",
        adapter,
        "",
    ));
    let mut commands = shim.0.stdin.take().unwrap();
    writeln!(commands, r#"{{"do":"open","id":1,"addresses":["{address}"]}}"#).unwrap();
    let [mut greeted, mut other] = [(); 2].map(|()| Peer::from_stream(listener.accept().unwrap().0));
    greeted.greet();
    writeln!(
        commands,
        r#"{{"do":"acquire","id":2,"key":"k","wait_ms":9000,"lease_ms":30000,"min_work_budget_ms":1000,"response_grace_ms":0}}"#,
    )
    .unwrap();
    let Some(Request::Acquire { owner, key, .. }) = greeted.request() else { panic!("no acquire") };
    // A client that is paused before it has noticed that it is connected would connect again.
    other.send(b"sha256 ");
    wait_until("the client reads the start of the challenge", || has_read_everything(&other));
    shim.stop();
    greeted.send_reply(&Reply::TimedOut { owner, key });
    other.send(format!("{}\n", "n".repeat(auth::TEXT_LEN)).as_bytes());
    // Exceed both the wait and the 10 s handshake timeout.
    thread::sleep(Duration::from_secs(11));
    shim.resume();
    let answer = shim.lines().map(Result::unwrap).find(|line| line.contains(r#""id":2"#)).unwrap();
    assert!(answer.contains(r#""result":"timeout""#), "{answer}");
    other.read_response();
    // At the end of its input, the child would print a result to the closed pipe, and report that as an error.
    drop(shim);
}

/// Returns whether the queues at both ends of a connection on 127.0.0.1 are empty.
fn has_read_everything(server: &Peer) -> bool {
    let server_port = format!(":{:04X} ", server.stream.local_addr().unwrap().port());
    let client_port = format!(":{:04X} ", server.stream.peer_addr().unwrap().port());
    let sockets = fs::read_to_string("/proc/net/tcp").unwrap();
    let ends = sockets.lines().filter(|line| line.contains(&server_port) && line.contains(&client_port));
    ends.filter(|line| line.contains(" 01 00000000:00000000 ")).count() >= 2
}
