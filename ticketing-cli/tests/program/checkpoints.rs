//! The storage and administration of checkpoints (`CP-3` to `CP-6`).

mod jobs;

use std::fs;
use std::net::SocketAddr;
use std::process::Output;

use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::frames::{Frames, field};
use crate::input::{assert_exit, check_config};
use crate::operate::AdminServer;
use crate::serve::single_node;
use crate::support::{Evidence, Server, eventually, stdout, ticketing};

/// A hold of one key.
struct Job {
    frames: Frames,
    request: [u8; 16],
    token: Vec<u8>,
    key: Vec<u8>,
}

impl Job {
    fn start(address: SocketAddr, key: &str) -> Self {
        Self::over(Frames::checkpoints(address), key)
    }

    fn over(mut frames: Frames, key: &str) -> Self {
        let request = fastrand::u128(1..).to_be_bytes();
        let (op, fields) = frames.acquire(&request, 0, "host\n1", &[key]);
        assert_eq!(op, b'A', "{fields:?}");
        Self { frames, request, token: fields[..8].to_vec(), key: field(key) }
    }

    /// Returns the checkpoint's number, or else the reply's op and reason.
    fn advance(&mut self, number: u64) -> Result<u64, String> {
        let time = 1_796_066_487_u64.to_be_bytes();
        match self.frames.call(b'V', &[&self.request, &self.token, &number.to_be_bytes(), &time, &self.key]) {
            (b'V', fields) => Ok(u64::from_be_bytes(fields[..8].try_into().unwrap())),
            (op, fields) => Err(format!("{}{}", char::from(op), String::from_utf8_lossy(&fields))),
        }
    }

    fn finish(mut self, number: u64) -> Result<u64, String> {
        let result = self.advance(number);
        assert_eq!(self.frames.call(b'R', &[&self.token, &self.key]).0, b'R');
        result
    }
}

fn record(server: &Server, key: &str, number: u64) -> Result<u64, String> {
    Job::start(server.addresses[0], key).finish(number)
}

fn start(state: &str, options: &[&str]) -> AdminServer {
    AdminServer::start(&[&["--state-dir", state, "--no-quarantine"], options].concat())
}

fn offline(subcommand: &str, state: &str, arguments: &[&str]) -> Output {
    ticketing("checkpoints").args([subcommand, "--state-dir", state]).args(arguments).output().unwrap()
}

fn export_of(entries: &[(&str, u64)]) -> String {
    let entries = entries.iter().map(|(key, number)| json!({ "key": key, "number": number, "token": 5 }));
    json!({ "checkpoints": entries.collect::<Vec<_>>() }).to_string()
}

#[test]
fn confirmed_checkpoints_survive_kills_and_failed_writes() {
    let files = Evidence::new();
    let state = files.text("state");
    let fixture = start(&state, &[]);
    assert!(!files.path("state/checkpoints").exists() && !files.read("state/tokens").contains("checkpoints"));
    // Not even root can write the store's temporary file now.
    fs::create_dir(files.path("state/checkpoints.new")).unwrap();
    let mut job = Job::start(fixture.server.addresses[0], "job");
    assert_eq!(job.advance(1), Err("I".to_owned()));
    assert_exit(&fixture.server.run_to_end(&["-n", "other", "--", "true"]), 0, "");
    eventually("an error", || fixture.evidence.read("log").contains("failed to save checkpoints"));
    fs::remove_dir(files.path("state/checkpoints.new")).unwrap();
    eventually("the store recovers", || job.advance(1) == Ok(1));
    drop(fixture);
    for number in 1..=3 {
        let fixture = start(&state, &[]);
        let mut job = Job::start(fixture.server.addresses[0], "job");
        assert_eq!((job.advance(0), job.advance(number + 1)), (Ok(number), Ok(number + 1)));
        assert!(!fixture.evidence.read("log").contains("may repeat"));
    }
}

#[test]
fn lost_or_damaged_state_stops_the_server_until_an_operator_decides() {
    let files = Evidence::new();
    let (state, store) = (files.text("state"), files.path("state/checkpoints"));
    assert_eq!(record(&start(&state, &[]).server, "job", 7), Ok(7));
    let refuses = |message| {
        let arguments = ["--listen", "127.0.0.1:0", "--state-dir", &state];
        assert_exit(&check_config(&arguments), 71, message);
        assert_exit(&ticketing("serve").args(arguments).output().unwrap(), 71, message);
    };
    fs::remove_file(files.path("state/tokens")).unwrap();
    refuses("tokens is missing although the directory has checkpoints");
    let saved = files.write("saved", stdout(&offline("export", &state, &[])));
    let restored = files.text("restored");
    assert_exit(&offline("import", &restored, &[&saved]), 0, "");
    assert_eq!(record(&start(&restored, &[]).server, "job", 0), Ok(7));
    assert_eq!(record(&start(&state, &["--first-token", "9000000000000000"]).server, "job", 0), Ok(7));

    let export = files.write("export", stdout(&offline("export", &state, &[])));
    let intact = fs::read(&store).unwrap();
    fs::write(&store, &intact[..intact.len() - 1]).unwrap();
    refuses("checkpoints is unusable: it is truncated");
    assert_exit(&offline("export", &state, &[]), 71, "it is truncated");
    assert_exit(&offline("import", &state, &[&export]), 64, "already has checkpoints");
    fs::remove_file(&store).unwrap();
    refuses("checkpoints is missing");
    assert_exit(&offline("import", &state, &[&export]), 0, "");
    let fixture = start(&state, &[]);
    assert_eq!(record(&fixture.server, "job", 0), Ok(7));
    assert_exit(&offline("import", &state, &[&export]), 71, "in use by another server");
}

#[test]
fn restored_store_warns_that_jobs_may_repeat() {
    let files = Evidence::new();
    let state = files.text("state");
    assert_eq!(record(&start(&state, &[]).server, "job", 7), Ok(7));
    // Birth times are coarse, but starting a server takes longer than their resolution.
    drop(start(&state, &[]));
    fs::copy(files.path("state/checkpoints"), files.path("backup")).unwrap();
    fs::rename(files.path("backup"), files.path("state/checkpoints")).unwrap();
    let fixture = start(&state, &[]);
    eventually("a warning", || fixture.evidence.read("log").contains("since the copy was made may repeat"));
    assert_eq!(record(&fixture.server, "job", 0), Ok(7));
}

#[test]
fn an_export_saved_on_windows_is_imported() {
    let files = Evidence::new();
    let text = format!("\u{feff}{}\r\n", export_of(&[("job", 7)]));
    let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for (name, bytes) in [("utf8", text.into_bytes()), ("utf16", utf16)] {
        let (state, file) = (files.text(name), files.write("export", bytes));
        assert_exit(&offline("import", &state, &[&file]), 0, "");
        assert!(stdout(&offline("export", &state, &[])).contains(r#""key":"job","number":7"#));
    }
}

#[test]
fn operators_list_forget_export_and_import() {
    let files = Evidence::new();
    let fixture = start(&files.text("state"), &["--max-checkpoints", "3"]);
    let run = |arguments: &[&str]| fixture.run(&[&["checkpoints"], arguments].concat());
    let import = |entries: &[(&str, u64)]| run(&["import", &files.write("import", export_of(entries))]);
    for (key, number) in [("b/2", 0), ("a", 5), ("b/1\u{202e}", 6)] {
        assert_eq!(record(&fixture.server, key, number), Ok(number));
    }
    assert!(record(&fixture.server, "c", 0).unwrap_err().contains("too_many_checkpoints"));
    assert!(fixture.get("/metrics").1.contains("\nticketing_checkpoints 3\n"));
    assert!(fixture.get("/metrics").1.contains("\nticketing_checkpoints_limit 3\n"));
    let listed = stdout(&run(&["list", "--prefix", "b/"]));
    let rows: Vec<Vec<_>> = listed.lines().skip(1).map(|line| line.split_whitespace().collect()).collect();
    assert_eq!(
        rows,
        [&["2026-11-30T19:21:27Z", "6", r"b/1\u{202e}", r"host\u{a}1"][..], &["never", "0", "b/2"]]
    );
    let page = fixture.json("/api/checkpoints?limit=1&after=a");
    assert_eq!((&page["checkpoints"][0]["number"], &page["next"]), (&json!(6), &json!("b/1\u{202e}")));
    assert_eq!(fixture.json("/api/checkpoints?limit=3")["next"], Value::Null);

    let export = stdout(&run(&["export"]));
    assert_eq!(export, stdout(&offline("export", &files.text("state"), &[])));
    let held = Job::start(fixture.server.addresses[0], "b/2");
    assert_exit(&run(&["forget", "--yes", "b/2"]), 75, "b/2 is held");
    assert_exit(&import(&[("a", 9), ("b/2", 9)]), 75, "b/2 is held");
    assert_eq!(held.finish(0), Ok(0));
    assert_exit(&import(&[("a", 9), ("new", 9)]), 75, "--max-checkpoints is 3");
    assert_exit(&import(&[("a", 9), ("b/2", 1 << 53)]), 64, "checkpoint 2");
    assert_exit(&run(&["import", &files.write("cut", &export[..export.len() - 4])]), 64, "EOF");
    assert_exit(&run(&["forget", "a"]), 64, "pass --yes");
    assert_eq!(stdout(&run(&["export"])), export);

    assert_eq!(stdout(&import(&[("a", 4), ("b/2", 9)])), "created or raised 1 of 2 checkpoints\n");
    assert_exit(&run(&["forget", "--yes", "--reason", "bad clock", r"b/1\u{202e}"]), 0, "");
    assert_exit(&run(&["forget", "--yes", "b/"]), 75, "b/ has no checkpoint");
    for line in ["checkpoints imported by an operator", "checkpoint forgotten by an operator", "bad clock"] {
        eventually(line, || fixture.evidence.read("log").contains(line));
    }
    drop(fixture);
    let found = start(&files.text("state"), &[]).json("/api/checkpoints");
    let imported = json!({ "key": "b/2", "number": 9, "token": 0, "label": "", "time": 0, "last_success": 0, "state": "ok" });
    assert_eq!((&found["used"], &found["checkpoints"][0]["number"]), (&json!(2), &json!(5)));
    assert_eq!(found["checkpoints"][1], imported);
}

#[test]
fn changes_need_the_admin_token_a_state_directory_and_known_holders() {
    assert_exit(&AdminServer::start(&[]).run(&["checkpoints", "list"]), 78, "--state-dir");
    let files = Evidence::new();
    let (state, export) = (files.text("state"), files.write("export", export_of(&[("job", 9)])));
    assert_eq!(record(&start(&state, &[]).server, "job", 7), Ok(7));
    let [admin, read] =
        ["admin", "read"].map(|name| files.write(name, format!("the {name} token of this test")));
    let fixture = AdminServer::start(&[
        "--state-dir",
        &state,
        "--admin-token-file",
        &admin,
        "--admin-read-token-file",
        &read,
    ]);
    let run = |token, arguments: &[&str]| {
        fixture.run(&[&["checkpoints"], arguments, &["--admin-token-file", token]].concat())
    };
    assert_exit(&fixture.run(&["checkpoints", "list"]), 77, "requires a token");
    assert!(stdout(&run(&read, &["list"])).contains(" job "));
    for change in [&["forget", "--yes", "job"][..], &["clear", "job"], &["import", &export]] {
        assert_exit(&run(&read, change), 77, "read-only");
        assert_exit(&run(&admin, change), 69, "the holders are unknown");
    }
}

#[test]
fn converted_server_keeps_its_checkpoints() {
    let cluster = single_node();
    let (file, state) = (cluster.evidence.text("cluster.toml"), cluster.evidence.text("1"));
    assert_eq!(record(&start(&state, &[]).server, "job", 7), Ok(7));
    let node = start(&state, &["--cluster", &file, "--node", "1"]);
    eventually("a leader", || node.get("/readyz").0 == 200);
    assert_eq!(record(&node.server, "job", 0), Ok(7));
    assert_eq!(record(&node.server, "job", 8), Ok(8));
    drop(node);
    assert!(stdout(&offline("export", &state, &[])).contains("\"number\":8"));
    let export = cluster.evidence.write("export", export_of(&[]));
    assert_exit(&offline("import", &state, &[&export]), 64, "Raft log");
}

#[test]
fn node_whose_cluster_has_not_served_exports_the_checkpoints_that_it_starts_with() {
    let cluster = Cluster::empty(3);
    let (state, export) = (cluster.evidence.text("1"), export_of(&[("job", 7)]));
    assert_exit(&offline("import", &state, &[&cluster.evidence.write("export", export)]), 0, "");
    let node = cluster.node(1);
    let log = cluster.evidence.path("1/log");
    eventually("a Raft log", || log.exists() && offline("export", &state, &[]).status.success());
    drop(node);
    assert!(stdout(&offline("export", &state, &[])).contains("\"number\":7"));
}
