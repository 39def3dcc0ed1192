//! Warnings about the default server. Each test has a network namespace, in which it owns the default ports.

use std::fs;
use std::path::Path;

use ticketing_testkit::cluster::isolated_command;

use crate::support::{Evidence, program, stderr};

const WARNING: &str = "warning: using the default";
const SECRET: &str = "4f6c1e0b9a7d3c52e8f1";
const COMMANDS: [&str; 5] = ["run --quiet k -- true", "acquire k", "ping", "who k", "bench --duration 1"];

/// Runs `ticketing` with `line` and `variables`, beside a new server with `options`. Returns its warnings.
fn warnings(home: &Evidence, options: &str, variables: &str, line: &str) -> Vec<String> {
    let script = format!(
        r#"ip link set lo up && mkfifo "$HOME/ready" || exit
        "$0" serve --in-memory --log-level error {options} >"$HOME/ready" &
        head -n 1 "$HOME/ready" >&2
        rm "$HOME/ready"
        {variables} "$0" {line}"#
    );
    let mut command = isolated_command(Path::new("unshare"));
    // The server ends with the PID namespace.
    command.args(["--net", "--pid", "--fork", "sh", "-c", &script]).arg(program());
    let text = stderr(
        &command.env("HOME", home.text("")).env_remove("XDG_CONFIG_HOME").output().expect("it starts"),
    );
    assert!(text.contains("ready on 127.0.0.1:5225"), "{text}");
    text.lines().filter(|line| line.contains(WARNING)).map(str::to_owned).collect()
}

#[track_caller]
fn assert_one(warnings: &[String], sign: &str, remedy: &str) {
    assert!(
        matches!(warnings, [warning] if warning.contains(sign) && warning.contains(remedy)),
        "{warnings:?}"
    );
}

#[test]
#[ignore = "needs root, unshare and ip"]
fn every_command_warns_once_of_a_variable_or_an_unused_secret() {
    let home = Evidence::new();
    let secret = format!("TICKETING_SECRET={SECRET}");
    let both = format!("{secret} TICKETING_URL=https://locks.example");
    for line in COMMANDS {
        assert_one(&warnings(&home, "", &both, line), "TICKETING_URL is set", "TICKETING_SERVERS");
        assert_one(&warnings(&home, "", &secret, line), "does not ask for", "TICKETING_SERVERS");
    }
    let status = warnings(&home, "--admin 5226", "TICKETING_SERVERS=locks.example", "status");
    assert_one(&status, "TICKETING_SERVERS is set", "TICKETING_ADMIN_SERVERS");
}

#[test]
#[ignore = "needs root, unshare and ip"]
fn unused_client_files_cause_a_warning() {
    for name in ["client.env", "env", "client/client.toml"] {
        let home = Evidence::new();
        fs::create_dir_all(home.path(".config/ticketing/client")).expect("created");
        let path = home.write(&format!(".config/ticketing/{name}"), "");
        assert_one(&warnings(&home, "", "", "acquire k"), &path, "TICKETING_SERVERS");
    }
}

#[test]
#[ignore = "needs root, unshare and ip"]
fn a_consistent_or_explicit_local_configuration_causes_no_warning() {
    let home = Evidence::new();
    let file = home.write("secret", SECRET);
    let secret = format!("TICKETING_SECRET={SECRET}");
    let explicit = format!("{secret} TICKETING_URL=https://locks.example TICKETING_SERVERS=127.0.0.1:5225");
    for (options, variables) in [("", ""), (&format!("--secret-file {file}"), &secret), ("", &explicit)] {
        assert_eq!(warnings(&home, options, variables, "acquire k"), [""; 0]);
    }
}
