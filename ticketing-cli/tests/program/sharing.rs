//! `--limit` and `--shared`, and timeouts that name their cause.

use std::fs::File;
use std::net::TcpListener;
use std::process::{Command, Output};

use nix::sys::signal::Signal;
use serde_json::{Value, json};
use ticketing_testkit::port::Port;

use crate::input::assert_exit;
use crate::restarts::end;
use crate::support::{Evidence, Running, Server, eventually, stderr, stdout, ticketing};

/// Returns a client command that uses `server`.
pub(crate) fn client(server: &Server, subcommand: &str, arguments: &[&str]) -> Command {
    let mut command = ticketing(subcommand);
    command.args(["--server", &server.address()]).args(arguments);
    command
}

pub(crate) fn call(server: &Server, subcommand: &str, arguments: &[&str]) -> Output {
    client(server, subcommand, arguments).output().expect("it starts")
}

/// Acquires a lock, leaves it held, and returns its JSON description.
pub(crate) fn acquire(server: &Server, arguments: &[&str]) -> Value {
    let output = call(server, "acquire", &[&["--json"], arguments].concat());
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
}

pub(crate) fn release(server: &Server, lock: &Value) {
    let files = Evidence::new();
    let file = files.write("lock", lock.to_string());
    assert_exit(
        &call(server, "release", &["--token-file", &file, lock["key"].as_str().expect("a key")]),
        0,
        "",
    );
}

/// Starts an acquire, and waits until `key` has one more waiter.
pub(crate) fn queue(server: &Server, key: &str, arguments: &[&str]) -> Running {
    let waiting = || {
        let state: Value =
            serde_json::from_slice(&call(server, "who", &["--json", key]).stdout).expect("JSON");
        state["waiting"].as_u64()
    };
    let before = waiting();
    let mut command = client(server, "acquire", &[&["-w", "200", key], arguments].concat());
    command.stdout(std::process::Stdio::null());
    let waiter = Running::spawn(command);
    eventually("it waits", || waiting() > before);
    waiter
}

#[test]
fn a_semaphore_admits_its_limit_and_reuses_the_lowest_slot() {
    let server = Server::start();
    let holds = [(); 3].map(|()| acquire(&server, &["--limit", "3", "k"]));
    assert_eq!(holds.each_ref().map(|hold| hold["slot"].as_u64()), [0, 1, 2].map(Some));
    let files = Evidence::new();
    let run = || {
        let options = ["-n", "--limit", "3", "--report", &files.text("report")];
        let output = server.run_to_end(&[&options[..], &["k", "--", "printenv", "TICKETING_SLOT"]].concat());
        let report: Value = serde_json::from_str(&files.read("report")).expect("JSON");
        (output.status.code(), stdout(&output), stderr(&output), report.get("slot").cloned())
    };
    assert_eq!(run(), (Some(75), String::new(), String::new(), Some(Value::Null)));
    release(&server, &holds[1]);
    assert_eq!(run(), (Some(0), "1\n".to_owned(), String::new(), Some(1.into())));
    let shell = stdout(&call(&server, "acquire", &["--shell", "--limit", "3", "k"]));
    assert!(shell.ends_with(" TICKETING_SLOT=1\n"), "{shell}");
    assert_eq!(stdout(&call(&server, "acquire", &["--limit", "3", "l"])).split(' ').count(), 2);
}

#[test]
fn only_a_limit_replaces_an_inherited_slot() {
    let server = Server::start();
    for (options, inherited, slot) in [
        (&[][..], Some("7"), "7\n"),
        (&["--shared"], Some("7"), "7\n"),
        (&["--limit", "2"], Some("7"), "0\n"),
        (&["--limit", "1"], Some("7"), "0\n"),
        (&[], Some(""), "0\n"),
        (&[], None, "0\n"),
    ] {
        let mut run = server.run(&[options, &["k", "--", "printenv", "TICKETING_SLOT"]].concat());
        let output = run.envs(inherited.map(|slot| ("TICKETING_SLOT", slot))).output().expect("it starts");
        assert_eq!((stdout(&output).as_str(), stderr(&output).as_str()), (slot, ""), "{options:?}");
    }
}

#[test]
fn readers_share_a_key_but_do_not_overtake_a_writer() {
    let server = Server::start();
    let readers = [(); 2].map(|()| acquire(&server, &["--shared", "k"]));
    let mut writer = queue(&server, "k", &[]);
    assert_exit(&call(&server, "acquire", &["-nv", "--shared", "k"]), 75, "has 2 holders");
    readers.iter().for_each(|reader| release(&server, reader));
    assert_eq!(writer.code(), Some(0));
}

#[test]
fn invalid_limits_are_refused_before_connecting() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("bound").to_string();
    for (options, why) in [
        ("--limit 0", "from 1 to 65535"),
        ("--limit 65536", "from 1 to 65535"),
        ("--limit -1", "from 1 to 65535"),
        ("--limit 2 --shared", "cannot be used with '--shared'"),
        ("--limit 2 --key l", "--limit cannot be used with several keys"),
        ("--shared --key l", "--shared cannot be used with several keys"),
        ("--shared --base-protocol", "--shared cannot be used with --base-protocol"),
    ] {
        for (subcommand, rest) in [("run", &["k", "--", "true"][..]), ("acquire", &["k"])] {
            let mut command = ticketing(subcommand);
            command.args(["-s", &address]).args(options.split(' ')).args(rest);
            assert_exit(&command.output().expect("it starts"), 64, why);
        }
    }
    listener.set_nonblocking(true).expect("a socket");
    assert!(listener.accept().is_err());
}

#[test]
fn sharing_fails_against_a_server_without_it_and_takes_no_lock() {
    let server = Server::with(&["--base-protocol"]);
    assert_exit(
        &server.run_to_end(&["--shared", "k", "--", "true"]),
        78,
        "--shared needs the sharing feature",
    );
    assert_exit(&call(&server, "acquire", &["--limit", "2", "k"]), 78, "--limit needs the sharing feature");
    assert_exit(&call(&server, "who", &["k"]), 78, "needs the sharing feature");
    assert_exit(&call(&server, "who", &["--watch", "k"]), 78, "needs the sharing feature");
    assert_exit(&call(&server, "acquire", &["-n", "--limit", "1", "k"]), 0, "");
}

#[test]
fn a_timeout_names_the_blocking_key_its_holder_and_the_waiters() {
    let server = Server::start();
    acquire(&server, &["--label", "migration\x1b[2J", "users"]);
    let _waiter = queue(&server, "users", &[]);
    let output = server.run_to_end(&["-w", "1", "-k", "orders", "-k", "users", "--", "true"]);
    assert_exit(&output, 75, r#"key "users" is held by "migration\u{1b}[2J" for "#);
    assert_exit(&output, 75, "with 1 other waiter\n");

    let _set = queue(&server, "orders", &["--key", "users"]);
    assert_exit(&call(&server, "acquire", &["-nv", "orders"]), 75, "reserved for a key set");
}

#[test]
fn waiting_for_ones_own_lock_is_reported() {
    let server = Server::start();
    let inner =
        [env!("CARGO_BIN_EXE_ticketing"), "run", "-s", &server.address(), "-w", "1", "k", "--", "true"];
    assert_exit(
        &server.run_to_end(&[&["k", "--"], &inner[..]].concat()),
        75,
        "the holder is this job itself",
    );
    acquire(&server, &["--shared", "--label", "an older reader", "k"]);
    let upgrade = server.run_to_end(&[&["--shared", "k", "--"], &inner[..]].concat());
    assert_exit(&upgrade, 75, "one of the holders is this job itself");
    acquire(&server, &["l"]);
    let same_label = call(&server, "acquire", &["-nv", "l"]);
    assert_exit(&same_label, 75, "either another container or an earlier step of this script");
    assert!(!String::from_utf8_lossy(&same_label.stderr).contains("this job itself"), "{same_label:?}");
}

#[test]
fn verbose_progress_names_the_blocking_key() {
    let (server, files) = (Server::start(), Evidence::new());
    acquire(&server, &["--label", "backup", "users"]);
    let mut command = server.run(&["-v", "-w", "200", "-k", "orders", "-k", "users", "--", "true"]);
    command.stderr(File::create(files.path("log")).expect("created"));
    let _run = Running::spawn(command);
    eventually("the cause", || {
        files.read("log").contains("waiting for orders: users is held by backup for ")
    });
}

/// Stops `server` gracefully, and starts another on its address and state directory.
fn restart(server: Server, state: &str) -> Server {
    let address = server.address();
    end(server, Signal::SIGTERM);
    Server::at(&address, &["--state-dir", state])
}

#[test]
fn slots_limits_and_labels_survive_a_graceful_restart() {
    let (files, port) = (Evidence::new(), Port::reserve());
    let server = Server::at(&port.address().to_string(), &["--state-dir", &files.text("state")]);
    let holds = [("5", "a"), ("5", "b"), ("3", "c")]
        .map(|(limit, label)| acquire(&server, &["--limit", limit, "--label", label, "k"]));
    release(&server, &holds[1]);
    let server = restart(server, &files.text("state"));

    let state: Value = serde_json::from_slice(&call(&server, "who", &["--json", "k"]).stdout).expect("JSON");
    let facts = |hold: &Value| json!([hold["token"], hold["slot"], hold["limit"], hold["label"]]);
    let expected = [json!([holds[0]["token"], 0, 5, "a"]), json!([holds[2]["token"], 2, 3, "c"])];
    assert_eq!(state["holders"].as_array().expect("a list").iter().map(facts).collect::<Vec<_>>(), expected);
    assert_eq!(acquire(&server, &["--limit", "5", "k"])["slot"], 1);
    assert_exit(&call(&server, "acquire", &["-nv", "--limit", "5", "k"]), 75, r#"3 holders, including "c""#);
}

#[test]
fn a_timeout_is_explained_after_its_acquire_has_resumed() {
    let (files, port) = (Evidence::new(), Port::reserve());
    let server = Server::at(&port.address().to_string(), &["--state-dir", &files.text("state")]);
    acquire(&server, &["--label", "backup", "k"]);
    let mut waiter = Running::spawn_piped(&mut client(&server, "acquire", &["-w", "10", "k"]));
    eventually("it waits", || stdout(&call(&server, "who", &["k"])).contains(", 1 waiting"));
    let _server = restart(server, &files.text("state"));
    assert_eq!(waiter.code(), Some(75));
    let text = waiter.stderr();
    assert!(text.contains(r#"key "k" is held by "backup""#), "{text}");
}
