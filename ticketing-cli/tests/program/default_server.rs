//! Refusals of the default server. Each test has a network namespace, in which it owns the default ports.

use std::fs;
use std::path::Path;
use std::process::Output;

use ticketing_testkit::cluster::isolated_command;

use crate::input::assert_exit;
use crate::support::{Evidence, program, stderr};

const SECRET: &str = "4f6c1e0b9a7d3c52e8f1";
const COMMANDS: [&str; 5] = ["run --quiet k -- true", "acquire k", "ping", "who k", "bench --duration 1"];

/// Runs `ticketing` with `line` and `variables`, beside a new server with `options`.
fn output(home: &Evidence, options: &str, variables: &str, line: &str) -> Output {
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
    let output =
        command.env("HOME", home.text("")).env_remove("XDG_CONFIG_HOME").output().expect("it starts");
    assert!(stderr(&output).contains("ready on 127.0.0.1:5225"), "{output:?}");
    output
}

#[track_caller]
fn assert_refused(output: &Output, sign: &str, remedy: &str) {
    assert_exit(output, 64, "refusing the default");
    assert!(stderr(output).contains(sign) && stderr(output).contains(remedy), "{output:?}");
}

#[test]
#[ignore = "needs root, unshare and ip"]
fn every_command_fails_at_a_variable_or_an_unused_secret() {
    let home = Evidence::new();
    let secret = format!("TICKETING_SECRET={SECRET}");
    for line in COMMANDS {
        for name in ["TICKETING_URL", "TICKETING_SERVER"] {
            let output = output(&home, "", &format!("{name}=127.0.0.1:1"), line);
            assert_refused(&output, &format!("{name} is set"), "TICKETING_SERVERS");
        }
        assert_refused(&output(&home, "", &secret, line), "does not ask for", "TICKETING_SERVERS");
    }
    let status = output(&home, "--admin 5226", "TICKETING_SERVERS=locks.example", "status");
    assert_refused(&status, "TICKETING_SERVERS is set", "TICKETING_ADMIN_SERVERS");
}

#[test]
#[ignore = "needs root, unshare and ip"]
fn unused_client_files_are_an_error() {
    for name in ["client.env", "env", "client/client.toml"] {
        let home = Evidence::new();
        fs::create_dir_all(home.path(".config/ticketing/client")).expect("created");
        let path = home.write(&format!(".config/ticketing/{name}"), "");
        assert_refused(&output(&home, "", "", "acquire k"), &path, "TICKETING_SERVERS");
    }
}

#[test]
#[ignore = "needs root, unshare and ip"]
fn a_consistent_or_explicit_local_configuration_is_accepted() {
    let home = Evidence::new();
    let file = home.write("secret", SECRET);
    let secret = format!("TICKETING_SECRET={SECRET}");
    let explicit = format!("{secret} TICKETING_URL=https://locks.example TICKETING_SERVERS=127.0.0.1:5225");
    for (options, variables) in [("", ""), (&format!("--secret-file {file}"), &secret), ("", &explicit)] {
        assert_exit(&output(&home, options, variables, "acquire k"), 0, "");
    }
    for variables in ["", "TICKETING_SERVERS=127.0.0.1:5225"] {
        assert_exit(&output(&home, "--admin 5226", variables, "status"), 0, "");
    }
}
