//! Scoped credentials, their rotation, and the read-only admin token.

use std::fs::File;
use std::thread;

use nix::sys::signal::Signal;
use ticketing_testkit::peer::{Received, Reply};

use crate::frames::{Frames, field};
use crate::input::{assert_exit, check_config};
use crate::operate::AdminServer;
use crate::serve::single_node;
use crate::sharing::client;
use crate::support::{Evidence, Running, Wire, eventually, stderr, stdout, ticketing};

pub(crate) const OLD: &str = "hunter2-the-old-one";
pub(crate) const NEW: &str = "hunter2-the-new-one";
const SHARED: &str = "hunter2-for-all-keys";

/// Starts a server on which `OLD` covers the prefix `a/`.
pub(crate) fn scoped(arguments: &[&str]) -> AdminServer {
    let files = Evidence::new();
    let file = files.write("credentials", format!("team-a {OLD} a/\n"));
    let fixture = AdminServer::with(files, &[&["--credentials-file", &file], arguments].concat());
    eventually("ready", || fixture.get("/readyz").0 == 200);
    fixture
}

fn connect(fixture: &AdminServer, secret: &str) -> Wire {
    let mut client = Wire::connect(&fixture.server.address(), secret.as_bytes());
    // A cluster node first announces its leader.
    let mut first = client.peer.release(0, "k");
    if matches!(first, Received::Reply(Reply::LeaderChanged { .. })) {
        first = client.peer.receive();
    }
    assert_eq!(first, Received::not_held(0, "k"));
    client
}

/// Replaces a file, sends SIGHUP, and waits for one more log line with `outcome`.
pub(crate) fn reload(fixture: &AdminServer, file: &str, content: &str, outcome: &str) {
    let count = || fixture.evidence.read("log").matches(outcome).count();
    let before = count();
    fixture.evidence.write(file, content);
    fixture.server.signal(Signal::SIGHUP);
    eventually(outcome, || count() > before);
}

fn lock_and_unlock(client: &mut Wire, key: &str) {
    let token = client.peer.acquire(0, 250, 1, key);
    assert_eq!(client.peer.release(token, key), Received::released(token, key));
}

#[test]
fn every_tcp_protocol_enforces_the_prefixes() {
    let files = Evidence::new();
    let shared = files.write("shared", SHARED);
    let fixture =
        scoped(&["--secret-file", &shared, "--listen-v3", "127.0.0.1:0", "--listen-t2", "127.0.0.1:0"]);
    let [main, v3, t2] = fixture.server.addresses[..] else { panic!("three listeners") };
    let mut owner = Frames::extended(main, SHARED);
    let held = &owner.acquire(&[1; 16], 0, "", &["b/held"]).1[..8];
    let token = u64::from_be_bytes(held.try_into().expect("8 bytes"));

    let mut base = connect(&fixture, OLD);
    for (key, reply) in [("b/free", b'B'), ("a", b'B'), ("a/base", b'A')] {
        base.acquire(0, 250, 1, key);
        assert_eq!(base.acquired(key).0, reply);
    }
    let mut t2 = Wire::connect(&t2.to_string(), OLD.as_bytes());
    for (key, reply) in [("b/free", b'T'), ("a/t2", b'A')] {
        t2.peer.send(&[&[b'A', 0, 0, 0, 250][..], &[7; 8], key.as_bytes(), b"\n"].concat());
        assert_eq!(t2.acquired(key).0, reply);
    }
    for client in [&mut base, &mut t2] {
        assert_eq!(client.peer.release(token, "b/held"), Received::not_held(token, "b/held"));
    }

    let mut v3 = Frames::v3(v3, OLD);
    assert_eq!(v3.call(b'A', &[&[0, 250], b"a/v3"]).0, b'A');
    for reply in [
        v3.call(b'A', &[&[0, 250], b"b/free"]),
        v3.call(b'S', &[&[0, 250, 2], &field("a/free"), &field("b/free")]),
        v3.call(b'R', &[held, b"b/held"]),
        v3.call(b'G', &[held, &[1], &field("b/held")]),
    ] {
        assert_eq!(reply, (b'E', vec![1]));
    }

    // A set that reaches beyond the prefix cannot be controlled through the key inside it.
    let set = &owner.acquire(&[2; 16], 0, "", &["a/set", "b/set"]).1[..8];
    base.release(u64::from_be_bytes(set.try_into().expect("8 bytes")), "a/set");
    assert_eq!(base.released("a/set"), b'N');
    let mut extended = Frames::extended(main, OLD);
    assert_eq!(extended.acquire(&[3; 16], 0, "", &["a/extended"]).0, b'A');
    for reply in [
        extended.acquire(&[4; 16], 0, "", &["a/free", "b/free"]),
        extended.call(b'R', &[held, &field("b/held")]),
        extended.call(b'C', &[&[1; 16]]),
        extended.call(b'R', &[set, &field("a/set")]),
        extended.call(b'K', &[&[2; 16], set, &[250], &field("a/set")]),
    ] {
        assert_eq!(reply, (b'E', b"forbidden".to_vec()));
    }

    let page = fixture.json("/api/locks?order=key");
    let keys: Vec<_> = page["locks"].as_array().expect("locks").iter().map(|lock| &lock["key"]).collect();
    assert_eq!(keys, ["a/base", "a/extended", "a/set", "a/t2", "a/v3", "b/held", "b/set"]);
    eventually("the log names the credential", || fixture.evidence.read("log").contains("team-a"));
}

#[test]
fn a_read_only_credential_watches_but_changes_nothing_in_any_protocol() {
    let fixture = scoped(&["--listen-v3", "127.0.0.1:0", "--listen-t2", "127.0.0.1:0"]);
    let [main, v3, t2] = fixture.server.addresses[..] else { panic!("three listeners") };
    let both = format!("team-a {OLD} a/\nviewer read-only {NEW} a/\n");
    reload(&fixture, "credentials", &both, "credentials reloaded");
    let held = &Frames::extended(main, OLD).acquire(&[1; 16], 0, "leader", &["a/held"]).1[..8];
    let token = u64::from_be_bytes(held.try_into().expect("8 bytes"));
    let viewer = |subcommand: &str, key: &str| {
        let mut command = client(&fixture.server, subcommand, &[key]);
        command.env("TICKETING_SECRET", NEW).output().expect("it starts")
    };
    assert!(stdout(&viewer("who", "a/held")).ends_with(" leader\n"));
    assert_exit(&viewer("who", "b/held"), 77, "does not cover");
    assert_exit(&viewer("acquire", "a/free"), 77, "read-only");

    let mut extended = Frames::sharing(main, NEW);
    for reply in [
        extended.call(b'R', &[held, &field("a/held")]),
        extended.call(b'K', &[&[1; 16], held, &[250], &field("a/held")]),
        extended.call(b'C', &[&[1; 16]]),
    ] {
        assert_eq!(reply, (b'E', b"forbidden".to_vec()));
    }
    let (mut base, mut t2) = (connect(&fixture, NEW), Wire::connect(&t2.to_string(), NEW.as_bytes()));
    base.acquire(0, 250, 1, "a/free");
    t2.peer.send(&[&[b'A', 0, 0, 0, 250][..], &[7; 8], b"a/free\n"].concat());
    assert_eq!([base.acquired("a/free").0, t2.acquired("a/free").0], *b"BT");
    for client in [&mut base, &mut t2] {
        assert_eq!(client.peer.release(token, "a/held"), Received::not_held(token, "a/held"));
    }
    let mut v3 = Frames::v3(v3, NEW);
    for reply in [v3.call(b'A', &[&[0, 250], b"a/free"]), v3.call(b'R', &[held, b"a/held"])] {
        assert_eq!(reply, (b'E', vec![1]));
    }
    assert_eq!(fixture.json("/api/status")["keys"]["used"], 1);
}

#[test]
fn a_reload_that_makes_a_credential_read_only_ends_its_waiters_but_not_its_watchers() {
    let fixture = scoped(&[]);
    let start = |subcommand: &str, arguments: &[&str]| {
        let mut command = client(&fixture.server, subcommand, arguments);
        command
            .env("TICKETING_SECRET", OLD)
            .stdout(File::create(fixture.evidence.path(subcommand)).expect("created"));
        Running::spawn(command)
    };
    assert_eq!(start("acquire", &["a/k"]).code(), Some(0));
    let (mut waiter, _watch) = (start("acquire", &["-w", "200", "a/k"]), start("who", &["--watch", "a/k"]));
    let has = |sample: &str| fixture.get("/metrics").1.contains(sample);
    eventually("both wait", || has("\nticketing_waiters 1\n") && has("\nticketing_watchers 1\n"));
    reload(&fixture, "credentials", &format!("team-a read-only {OLD} a/\n"), "credentials reloaded");
    assert_eq!(waiter.code(), Some(77));
    assert_exit(&fixture.run(&["locks", "break", "a/k", "--yes"]), 0, "");
    eventually("the vacancy", || fixture.evidence.read("who").contains("a/k: free, 0 waiting"));

    reload(&fixture, "credentials", &format!("team-a {OLD} a/\n"), "credentials reloaded");
    assert_eq!(start("acquire", &["a/k"]).code(), Some(0));
}

/// Runs `change` while new connections with `secret` keep taking a lock.
fn under_load(fixture: &AdminServer, secret: &str, change: impl FnOnce() + Send) {
    thread::scope(|scope| {
        let change = scope.spawn(change);
        while !change.is_finished() {
            lock_and_unlock(&mut connect(fixture, secret), "a/load");
        }
    });
    lock_and_unlock(&mut connect(fixture, secret), "a/load");
}

fn rotate(fixture: &AdminServer) {
    let is_rejected = |secret: &str| {
        Wire::connect(&fixture.server.address(), secret.as_bytes()).final_error().as_deref()
            == Some("auth_failed")
    };
    let replace = |content: &str, outcome| reload(fixture, "credentials", content, outcome);
    assert!(is_rejected(NEW) && is_rejected(""));
    let mut old = connect(fixture, OLD);
    let token = old.peer.acquire(0, 250, 1, "a/job");
    under_load(fixture, OLD, || {
        replace("", "the file is empty");
        replace(&format!("team-a {NEW} a/\n{OLD}\n"), "line 2: expected");
        assert!(is_rejected(NEW), "a bad file is not applied in part");
        replace(&format!("team-a {OLD} a/\nteam-a {NEW} a/\n"), "credentials reloaded");
    });
    lock_and_unlock(&mut old, "a/other");
    let mut new = connect(fixture, NEW);
    new.acquire(0, 250, 1, "b/job");
    assert_eq!(new.acquired("b/job").0, b'B');

    under_load(fixture, NEW, || replace(&format!("team-a {NEW} a/ b/\n"), "credentials reloaded"));
    assert_eq!(old.final_error().as_deref(), Some("not_active"));
    assert!(is_rejected(OLD) && is_rejected(""));
    assert_eq!(new.peer.release(token, "a/job"), Received::released(token, "a/job"));
    lock_and_unlock(&mut new, "b/job");
    assert!(!fixture.evidence.read("log").contains("hunter2"));
}

#[test]
fn a_standalone_server_rotates_a_secret_without_downtime() {
    rotate(&scoped(&[]));
}

#[test]
fn a_cluster_node_rotates_a_secret_without_downtime() {
    let cluster = single_node();
    let (file, state) = (cluster.evidence.text("cluster.toml"), cluster.evidence.text("1"));
    rotate(&scoped(&["--cluster", &file, "--node", "1", "--state-dir", &state]));
}

#[test]
fn the_check_validates_the_file_and_counts_it_as_authentication() {
    let files = Evidence::new();
    let check = |line: String| {
        check_config(&["--listen", "0.0.0.0:0", "--credentials-file", &files.write("file", line)])
    };
    assert_exit(&check(format!("a {OLD} *")), 0, "");
    let output = check(format!("a {OLD}"));
    assert_exit(&output, 64, "line 1");
    assert!(!stderr(&output).contains(OLD));
}

#[test]
fn the_read_only_token_reads_but_changes_nothing() {
    let (files, cluster) = (Evidence::new(), single_node());
    let (full, read) = (files.write("full", SHARED), files.write("read", OLD));
    assert_exit(&check_config(&["--admin", "0", "--admin-read-token-file", &read]), 64, "requires");
    let (file, state) = (cluster.evidence.text("cluster.toml"), cluster.evidence.text("1"));
    let node = ["--cluster", &file, "--node", "1", "--state-dir", &state];
    let tokens = ["--admin-token-file", &full, "--admin-read-token-file", &read];
    let fixture = AdminServer::with(files, &[&node[..], &tokens].concat());
    eventually("ready", || fixture.get("/readyz").0 == 200);
    connect(&fixture, "").peer.acquire(0, 250, 1, "k");
    let status = |request: &str, token: &str| {
        fixture.ask(&format!("{request} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {token}"), "").0
    };
    for request in ["GET /metrics", "GET /api/locks/k", "GET /api/cluster"] {
        assert_eq!([OLD, SHARED, NEW, ""].map(|token| status(request, token)), [200, 200, 401, 401]);
    }
    assert_eq!(status("POST /api/lock/break?key=k", OLD), 403);
    let run =
        |command: &[&str], token| fixture.run(&[command, &["--yes", "--admin-token-file", token]].concat());
    for command in [&["locks", "break", "k"][..], &["cluster", "transfer"]] {
        assert_exit(&run(command, &read), 77, "this admin token is read-only");
    }
    assert_exit(&run(&["locks", "break", "k"], &full), 0, "");
    run(&["cluster", "transfer"], &full);
    let audited = r#"change="transfer leadership to the most up-to-date voter""#;
    eventually("the audit line", || fixture.evidence.read("log").contains(audited));

    reload(&fixture, "read", &format!("{SHARED} \n"), "must differ");
    reload(&fixture, "read", NEW, "credentials reloaded");
    assert_eq!([OLD, NEW].map(|token| status("GET /metrics", token)), [401, 200]);
}

#[test]
fn check_config_lists_the_prefixes_and_no_secret() {
    let files = Evidence::new();
    let file = files.write("credentials", format!("a {OLD} a/ \\u{{2f}}/host/\n\nroot {NEW} *"));
    let output = check_config(&["--credentials-file", &file]);
    let expected = "ticketing: credential a (line 1) covers a/ //host/\n\
                    ticketing: credential root (line 3) covers all keys\n\
                    ticketing: the configuration is good\n";
    assert_eq!(stdout(&output), expected, "{}", stderr(&output));
}

#[test]
fn a_reload_rejects_a_malformed_line_and_keeps_the_prefixes() {
    let fixture = scoped(&[]);
    reload(&fixture, "credentials", &format!("team-a {OLD} a/ // by the ops team"), "line 1: field 4");
    reload(
        &fixture,
        "credentials",
        &format!("team-a {OLD} ops/ mode=ro"),
        "field 4 is in the place of a prefix",
    );
    let mut client = connect(&fixture, OLD);
    client.acquire(0, 250, 1, "ops/k");
    assert_eq!(client.acquired("ops/k").0, b'B');
}

#[test]
fn a_placeholder_is_refused_as_any_secret_or_token() {
    let cluster = single_node();
    let files = &cluster.evidence;
    let (file, token) = (files.write("peers.secret", "${TICKETING_VALUE}\n"), files.write("token", OLD));
    let (cluster_file, state) = (files.text("cluster.toml"), files.text("state"));
    for arguments in [
        &["--secret-file", &file][..],
        &["--admin", "127.0.0.1:0", "--admin-token-file", &file],
        &["--admin", "127.0.0.1:0", "--admin-token-file", &token, "--admin-read-token-file", &file],
        &["--cluster", &cluster_file, "--node", "1", "--state-dir", &state],
    ] {
        assert_exit(&check_config(arguments), 64, &format!("{file} is an unexpanded variable"));
    }
    let ambiguous = files.write("ambiguous", "$uperSecretPassword1");
    assert_exit(&check_config(&["--secret-file", &ambiguous]), 0, "may be a placeholder");
    let reused =
        check_config(&["--admin", "127.0.0.1:0", "--admin-token-file", &token, "--secret-file", &token]);
    assert_exit(&reused, 0, "the admin token is also a client secret");
}

#[test]
fn a_shared_secret_from_the_environment_is_named_beside_a_credentials_file() {
    let files = Evidence::new();
    let file = files.write("credentials", format!("a {OLD} a/"));
    let (shared, old) = (files.write("shared", SHARED), files.write("old", OLD));
    for (variable, other, same) in
        [("TICKETING_SECRET_FILE", shared.as_str(), old.as_str()), ("TICKETING_SECRET", SHARED, OLD)]
    {
        let check = |value: &str, arguments: &[&str]| {
            let mut command = ticketing("serve");
            command.args(["--check-config", "--in-memory", "--credentials-file", &file]).args(arguments);
            command.env(variable, value).output().expect("it starts")
        };
        assert_exit(&check(other, &[]), 0, &format!("warning: {variable} sets a shared secret"));
        assert_exit(
            &check(same, &[]),
            64,
            &format!("shared secret from the environment variable {variable},"),
        );
        assert!(!stderr(&check(same, &["--secret-file", &shared])).contains(variable));
    }
}
