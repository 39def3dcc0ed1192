//! `ticketing who`.

use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

use nix::sys::signal::Signal;
use serde_json::{Value, json};
use ticketing_testkit::port::Port;

use crate::credentials::{OLD, scoped};
use crate::frames::{Frames, field};
use crate::input::assert_exit;
use crate::operate::AdminServer;
use crate::serve::single_node;
use crate::sharing::{acquire, call, client, queue, release};
use crate::support::{Evidence, Running, Server, eventually, stdout, ticketing};

#[test]
fn holders_are_listed_oldest_first_with_escaped_labels() {
    let server = Server::start();
    let free = call(&server, "who", &["k"]);
    assert_eq!((free.status.code(), stdout(&free)), (Some(1), "k: free, 0 waiting\n".to_owned()));

    let label = "ada\x1b[2J\n\u{202e}";
    let first = acquire(&server, &["--limit", "2", "--label", label, "k"]);
    let second = acquire(&server, &["--shared", "--label", "", "k"]);
    let _waiter = queue(&server, "k", &[]);
    let held = call(&server, "who", &["k"]);
    let text = stdout(&held);
    let rows: Vec<Vec<&str>> = text.lines().map(|line| line.split_whitespace().collect()).collect();
    assert_eq!((held.status.code(), text.lines().next()), (Some(0), Some("k: 2 holders, 1 waiting")));
    let tokens = [&first, &second].map(|hold| hold["token"].to_string());
    assert_eq!(
        [&rows[2][..2], &rows[2][3..]].concat(),
        ["0", "2", "not", "so", "far", &tokens[0], r"ada\u{1b}[2J\u{a}\u{202e}"]
    );
    assert_eq!([&rows[3][..2], &rows[3][3..]].concat(), ["1", "shared", "not", "so", "far", &tokens[1]]);

    let text = stdout(&call(&server, "who", &["--json", "k"]));
    assert!(text.is_ascii(), "{text}");
    let state: Value = serde_json::from_str(&text).expect("JSON");
    let (holder, age) = (&state["holders"][0], &state["holders"][0]["age"]);
    let expected =
        json!({"token": first["token"], "slot": 0, "limit": 2, "label": label, "age": age, "renews": false});
    assert_eq!((holder, &state["holder_count"], &state["truncated"]), (&expected, &json!(2), &json!(false)));
}

#[test]
fn a_reserved_key_is_free_and_names_the_keys_that_its_waiter_needs() {
    let server = Server::start();
    acquire(&server, &["users"]);
    let _set = queue(&server, "orders", &["--key", "users"]);
    let output = call(&server, "who", &["orders"]);
    let expected = "orders: free, 1 waiting; the first also needs users\n";
    assert_eq!((output.status.code(), stdout(&output).as_str()), (Some(1), expected));
}

#[test]
fn a_watch_reports_each_leader_and_vacancy_across_a_restart() {
    let (files, port) = (Evidence::new(), Port::reserve());
    let start = || Server::at(&port.address().to_string(), &["--state-dir", &files.text("state")]);
    let mut server = start();
    let mut command = client(&server, "who", &["--watch", "--json", "k"]);
    command.stdout(File::create(files.path("states")).expect("created")).stderr(Stdio::null());
    let _watch = Running::spawn(command);
    let expect = |labels: &[Option<&str>]| {
        eventually("the next state", || files.read("states").matches('\n').count() >= labels.len());
        let states = files.read("states");
        let states: Vec<Value> =
            states.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
        assert_eq!(
            states.iter().map(|state| state["holders"][0]["label"].as_str()).collect::<Vec<_>>(),
            labels
        );
    };
    expect(&[None]);
    let lock = acquire(&server, &["--label", "10.0.0.1:80", "k"]);
    expect(&[None, Some("10.0.0.1:80")]);
    server.signal(Signal::SIGTERM);
    server.child.wait().expect("a child");
    let server = start();
    release(&server, &lock);
    expect(&[None, Some("10.0.0.1:80"), None]);
}

#[test]
fn a_watch_ends_when_its_reader_leaves() {
    let server = Server::start();
    let mut command = client(&server, "who", &["--watch", "k"]);
    command.stdout(Stdio::piped());
    let mut watch = Running::spawn(command);
    let first = BufReader::new(watch.0.stdout.take().expect("a pipe")).lines().next();
    assert_eq!(first.expect("a line").expect("UTF-8"), "k: free, 0 waiting");
    assert_eq!(watch.code(), Some(0));
}

#[test]
fn failures_are_not_mistaken_for_a_free_key() {
    let fixture = scoped(&[]);
    let who = |secret: &str, arguments: &[&str]| {
        client(&fixture.server, "who", arguments).env("TICKETING_SECRET", secret).output().expect("it starts")
    };
    assert_exit(&who(OLD, &["a/allowed"]), 1, "");
    assert_exit(&who(OLD, &["b/forbidden"]), 77, "does not cover the key");
    assert_exit(&who(OLD, &["two words"]), 64, "key");
    assert_exit(&who("another secret of this test", &["a/allowed"]), 77, "refused the secret");
    assert_exit(&who("another secret of this test", &["--watch", "a/allowed"]), 77, "refused the secret");
    let closed = Port::reserve();
    let output = ticketing("who").args(["-s", &closed.address().to_string(), "k"]).output();
    assert_exit(&output.expect("it starts"), 69, "no server could be reached");
}

#[test]
fn watchers_are_counted_and_limited_on_a_standalone_server_and_a_cluster_node() {
    let cluster = single_node();
    let (file, state) = (cluster.evidence.text("cluster.toml"), cluster.evidence.text("1"));
    for options in [&[][..], &["--cluster", &file, "--node", "1", "--state-dir", &state]] {
        let fixture = AdminServer::start(&[options, &["--max-watchers", "1"]].concat());
        eventually("ready", || fixture.get("/readyz").0 == 200);
        let has_watchers =
            |count| fixture.get("/metrics").1.contains(&format!("\nticketing_watchers {count}\n"));
        let mut command = client(&fixture.server, "who", &["--watch", "k"]);
        command.stdout(Stdio::null());
        let first = Running::spawn(command);
        eventually("a watcher", || has_watchers(1));

        let mut second = Frames::sharing(fixture.server.addresses[0], "");
        let mut query = |wait: u8| second.call(b'O', &[&[0, wait], &field("k"), &[0; 16]]).0;
        assert_eq!([query(200), query(0)], *b"BO", "only a query that waits is limited");
        drop(first);
        eventually("no watcher", || has_watchers(0));
    }
}

#[test]
#[ignore = "waits 9 s for a stale view: .ci/full slow-tests"]
fn a_watch_reports_a_stale_view_and_its_recovery_on_stderr_only() {
    let (files, server) = (Evidence::new(), Server::start());
    let watch = |name: &str, arguments: &[&str]| {
        let mut command = client(&server, "who", arguments);
        let [out, err] =
            [name, "errors"].map(|name| File::options().append(true).create(true).open(files.path(name)));
        command.stdout(out.expect("created")).stderr(err.expect("created"));
        let running = Running::spawn(command);
        eventually("the first state", || files.read(name).ends_with('\n'));
        running
    };
    let _watch = watch("states", &["--watch", "k"]);
    let mut strict = watch("strict", &["--watch", "--exit-on-stale", "k"]);
    server.signal(Signal::SIGSTOP);
    assert_eq!(strict.code(), Some(69));
    eventually("both reports", || files.read("errors").matches("the view is stale").count() == 2);
    server.signal(Signal::SIGCONT);
    eventually("the recovery", || files.read("errors").contains("the view is current again"));
    acquire(&server, &["k"]);
    eventually("the next state", || files.read("states").contains("1 holder"));
    assert!(files.read("states").starts_with("k: free, 0 waiting\nk: 1 holder"));
}
