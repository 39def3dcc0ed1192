//! `ticketing reload`, as the systemd unit runs it.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::process::{Command, Output};

use ticketing_testkit::certificates::Authority;

use crate::input::{assert_exit, check_config};
use crate::serve::single_node;
use crate::support::{Evidence, Server, quiet_serve, stderr, ticketing};

const SECRET: &str = "hunter2-for-all-keys";

/// Returns the words of a setting in the unit.
fn unit(setting: &str) -> Vec<String> {
    let text = fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/ticketing.service"));
    let text = text.expect("the unit exists");
    let value = text.lines().find_map(|line| line.strip_prefix(setting)?.strip_prefix('='));
    value.expect(setting).split(' ').map(str::to_owned).collect()
}

/// Sets the unit's environment, with `files` as its runtime directory.
fn in_unit(mut command: Command, files: &Evidence) -> Command {
    let runtime = format!("/run/{}/", unit("RuntimeDirectory")[0]);
    for assignment in unit("Environment") {
        let (name, value) = assignment.split_once('=').expect("an assignment");
        command.env(name, files.path(value.strip_prefix(&runtime).expect("in the runtime directory")));
    }
    command
}

fn exec_reload(files: &Evidence) -> Output {
    let words = unit("ExecReload");
    assert_eq!(words[0], unit("ExecStart")[0]);
    in_unit(ticketing(&words[1]), files).args(&words[2..]).output().expect("it starts")
}

/// Checks that the reload fails while the file has `content`, and succeeds again afterwards.
#[track_caller]
fn assert_rejected(files: &Evidence, name: &str, content: &str, cause: &str) {
    let valid = files.read(name);
    files.write(name, content);
    let output = exec_reload(files);
    assert_exit(&output, 64, cause);
    assert!(!stderr(&output).contains("hunter2"), "{output:?}");
    files.write(name, valid);
    assert_exit(&exec_reload(files), 0, "");
}

#[test]
fn a_reload_fails_if_the_server_rejects_any_file() {
    let (files, ca) = (Evidence::new(), Authority::new("own"));
    let identity = ca.identity(&["127.0.0.1"]);
    let mut command = in_unit(quiet_serve(), &files);
    command.args(["--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0"]);
    for (option, content) in [
        ("secret-file", SECRET),
        ("credentials-file", "a hunter2-for-team-a a/"),
        ("admin-token-file", "hunter2-for-operators"),
        ("admin-read-token-file", "hunter2-for-monitoring"),
        ("tls-cert", &identity.certificate),
        ("tls-key", &identity.key),
    ] {
        command.arg(format!("--{option}={}", files.write(option, content)));
    }
    let _server = Server::spawn(command);
    assert_rejected(&files, "secret-file", "short", "too short");
    assert_rejected(&files, "credentials-file", "a hunter2-for-team-a", "line 1");
    assert_rejected(&files, "admin-token-file", "", "empty admin token");
    assert_rejected(&files, "admin-read-token-file", "hunter2-for-operators", "must differ");
    assert_rejected(&files, "tls-key", "", "tls-key");
    let expired = ca.expired(&["127.0.0.1"]);
    files.write("tls-cert", expired.certificate);
    files.write("tls-key", expired.key);
    assert_exit(&exec_reload(&files), 64, "expired");
}

#[test]
fn a_reload_fails_if_a_node_rejects_its_peer_secrets() {
    let cluster = single_node();
    let files = &cluster.evidence;
    let _node = Server::spawn(in_unit(cluster.command(1), files));
    assert_rejected(files, "peers.secret", "short", "peers.secret");
    assert_rejected(files, "cluster.toml", "nonsense", "cluster.toml");

    // This file is valid for a start, so only the running node can reject it.
    let ca = Authority::new("own");
    let identity = ca.identity(&["127.0.0.1"]);
    for (name, content) in
        [("ca", ca.pem().to_owned()), ("cert", identity.certificate), ("key", identity.key)]
    {
        files.write(name, content);
    }
    let tls = "tls = { cert = 'cert', key = 'key', ca = 'ca' }";
    let with_tls = files.read("cluster.toml").replace("secret-file = \"peers.secret\"", tls);
    assert_rejected(files, "cluster.toml", &with_tls, "restart the node");
}

#[test]
fn new_credentials_apply_when_the_command_returns() {
    let files = Evidence::new();
    let secret = files.write("secret", SECRET);
    let mut command = in_unit(quiet_serve(), &files);
    command.args(["--listen", "127.0.0.1:0", "--secret-file", &secret]);
    let server = Server::spawn(command);
    files.write("secret", "hunter2-the-new-one");
    assert_exit(&exec_reload(&files), 0, "");
    assert_exit(&server.run_to_end(&["--secret-file", &secret, "k", "--", "true"]), 0, "");
}

#[test]
fn check_config_refuses_a_socket_that_cannot_be_created() {
    let files = Evidence::new();
    files.write("file", "");
    for name in ["file", "file/reload", "missing/reload", &"x".repeat(200)] {
        assert_exit(&check_config(&["--reload-socket", &files.text(name)]), 71, "--reload-socket");
    }
    assert_exit(&check_config(&["--reload-socket", &files.text("reload")]), 0, "");
    assert!(!files.path("reload").exists());
    let in_new_state = ["--state-dir", &files.text("state"), "--reload-socket", &files.text("state/reload")];
    assert_exit(&check_config(&in_new_state), 0, "");
}

#[test]
fn the_socket_is_private_and_replaces_only_a_stale_one() {
    let files = Evidence::new();
    let serve = || {
        let mut command = in_unit(ticketing("serve"), &files);
        command.args(["--in-memory", "--listen", "127.0.0.1:0"]);
        command
    };
    files.write("reload", "not a socket");
    assert_exit(&serve().output().expect("it starts"), 71, "--reload-socket");
    fs::remove_file(files.path("reload")).expect("it was kept");
    for _ in 0..2 {
        assert_exit(&exec_reload(&files), 69, "cannot connect");
        let _server = Server::spawn(serve());
        assert_eq!(fs::metadata(files.path("reload")).expect("a socket").mode() & 0o077, 0);
        assert_exit(&serve().output().expect("it starts"), 71, "--reload-socket");
        assert_exit(&exec_reload(&files), 0, "");
    }
}
