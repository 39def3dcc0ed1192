//! The restart check, which `--check-config` shares, needs no memory for a copy of the state.

use std::fs;
use std::process::Command;

use serde_json::{Value, json};
use ticketing_proto::lock::DEFAULT_MAX_CHECKPOINTS;
use ticketing_testkit::cluster::isolated_command;

use crate::input::{assert_exit, check_config};
use crate::operate::AdminServer;
use crate::serve::single_node;
use crate::support::{Evidence, eventually, program};

/// The length of each checkpoint's key.
const KEY_LEN: usize = 128;
/// The limit on the heap and other private memory, in KiB. The keys alone exceed it.
const MAX_DATA: usize = 10 << 10;

/// Starts a server and fills it with the maximum number of checkpoints.
fn full_server(arguments: &[&str]) -> AdminServer {
    let fixture = AdminServer::start(arguments);
    eventually("it is ready", || fixture.get("/readyz").0 == 200);
    import(&fixture, 1);
    fixture
}

fn import(fixture: &AdminServer, number: u64) {
    let checkpoint = |at| json!({"key": format!("{at:0KEY_LEN$}"), "number": number});
    let checkpoints: Vec<Value> = (0..DEFAULT_MAX_CHECKPOINTS).map(checkpoint).collect();
    let export = fixture.evidence.write("export", json!({"checkpoints": checkpoints}).to_string());
    assert_exit(&fixture.run(&["checkpoints", "import", &export]), 0, "");
}

fn check_in_little_memory(arguments: &[&str]) -> Command {
    let mut command = isolated_command("sh".as_ref());
    command.args(["-c", &format!("ulimit -d {MAX_DATA}; exec \"$0\" \"$@\"")]).arg(program());
    command.args(["serve", "--check-config"]).args(arguments);
    command
}

fn damage_last_byte(path: &str) {
    let mut bytes = fs::read(path).expect("it exists");
    *bytes.last_mut().expect("it is not empty") ^= 1;
    fs::write(path, bytes).expect("written");
}

#[test]
#[ignore = "imports 100,000 checkpoints"]
fn a_standalone_state_is_checked_without_loading_it() {
    let files = Evidence::new();
    let arguments = ["--state-dir", &files.text("state")];
    drop(full_server(&arguments));
    assert_exit(&check_in_little_memory(&arguments).output().expect("it starts"), 0, "");
    damage_last_byte(&files.text("state/checkpoints"));
    assert_exit(&check_config(&arguments), 71, "it is corrupt");
}

#[test]
#[ignore = "imports 100,000 checkpoints"]
fn a_log_and_a_snapshot_are_checked_without_loading_them() {
    let cluster = single_node();
    let [file, state, snapshot] = ["cluster.toml", "1", "1/snapshot"].map(|name| cluster.evidence.text(name));
    let arguments = ["--cluster", &file, "--node", "1", "--state-dir", &state];
    let check = || check_in_little_memory(&arguments).output().expect("it starts");
    let fixture = full_server(&arguments);
    assert_exit(&check(), 0, "");
    import(&fixture, 2);
    eventually("a snapshot", || {
        fs::metadata(&snapshot).is_ok_and(|file| file.len() > 1024 * MAX_DATA as u64)
    });
    drop(fixture);
    assert_exit(&check(), 0, "");
    damage_last_byte(&snapshot);
    assert_exit(&check(), 71, "corrupt snapshot");
}
