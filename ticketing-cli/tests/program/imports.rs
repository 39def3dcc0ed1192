//! What an import accepts, and where it puts checkpoints (`CP-4`, `CP-6`).

use std::process::Output;

use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::input::assert_exit;
use crate::operate::AdminServer;
use crate::serve::single_node;
use crate::support::{Evidence, eventually, stderr, stdout, ticketing};

/// Enough checkpoints for several pages.
const MANY: usize = 3000;

fn export_of(count: usize) -> Value {
    let entries = (0..count).map(|job| json!({ "key": format!("job/{job:04}"), "number": 7 }));
    json!({ "checkpoints": entries.collect::<Vec<_>>() })
}

fn start(files: &Evidence, options: &[&str]) -> AdminServer {
    AdminServer::start(&[&["--state-dir", &files.text("state"), "--no-quarantine"], options].concat())
}

fn post(server: &AdminServer, body: &str) -> (u16, String) {
    let host = &server.admin;
    let head =
        format!("POST /api/checkpoints/import HTTP/1.1\r\nHost: {host}\r\nContent-Type: application/json");
    server.ask(&head, body)
}

fn checkpoints(arguments: &[&str]) -> Output {
    ticketing("checkpoints").args(arguments).output().unwrap()
}

#[test]
fn only_a_whole_export_is_imported() {
    let files = Evidence::new();
    let source = start(&files, &[]);
    assert_eq!(post(&source, &export_of(3).to_string()).0, 200);
    let export = stdout(&source.run(&["checkpoints", "export"]));
    let listing = |query: &str| source.get(&format!("/api/checkpoints?{query}")).1;
    let target_files = Evidence::new();
    let target = start(&target_files, &[]);
    for (text, why) in [
        (listing("limit=2"), "one page of a listing"),
        (listing("after=job/0001"), "only 1 of 3 checkpoints"),
        (listing("prefix=none"), "only 0 of 3 checkpoints"),
        (json!({ "checkpoints": [], "next": "job" }).to_string(), "one page of a listing"),
        (stdout(&source.run(&["checkpoints", "list", "--json"])), "missing field `checkpoints`"),
        (source.get("/api/locks").1, "missing field `checkpoints`"),
        (export.repeat(2), "trailing characters"),
        (String::new(), "EOF"),
    ] {
        let file = files.write("import", &text);
        assert_exit(&target.run(&["checkpoints", "import", &file]), 64, why);
        assert_exit(&checkpoints(&["import", "--state-dir", &files.text("new"), &file]), 64, why);
        let (status, body) = post(&target, &text);
        assert!(status == 400 && body.contains(why), "{status} {body}");
    }
    assert_eq!(target.json("/api/checkpoints")["used"], 0);
    assert!(!files.path("new").exists());
    assert_eq!(post(&target, &listing("limit=3")).0, 200);
    assert_eq!(target.json("/api/checkpoints")["used"], 3);
}

#[test]
fn an_import_of_several_pages_is_checked_whole_before_it_changes_anything() {
    let files = Evidence::new();
    let server = start(&files, &["--max-checkpoints", &MANY.to_string()]);
    let import =
        |export: &Value| server.run(&["checkpoints", "import", &files.write("import", export.to_string())]);
    assert_exit(&import(&export_of(MANY + 1)), 75, "needs 3001 checkpoints, but --max-checkpoints is 3000");

    let mut invalid = export_of(MANY);
    invalid["checkpoints"][MANY - 1]["number"] = json!(1_u64 << 53);
    assert_eq!(post(&server, &invalid.to_string()).0, 400);

    let mut holder = server.wire();
    holder.acquire(0, 100, 1, "job/2999");
    let token = holder.acquired("job/2999").1.unwrap();
    assert_exit(&import(&export_of(MANY)), 75, "job/2999 is held, so nothing was changed");
    assert_eq!(server.json("/api/checkpoints")["used"], 0);
    holder.release(token, "job/2999");
    holder.released("job/2999");

    assert_eq!(stdout(&import(&export_of(1000))), "created or raised 1000 of 1000 checkpoints\n");
    // Neither stored nor repeated keys count twice against the limit.
    let mut repeated = export_of(MANY);
    repeated["checkpoints"].as_array_mut().unwrap().push(json!({ "key": "job/1000", "number": 8 }));
    let (status, body) = post(&server, &repeated.to_string());
    assert!(status == 200 && body.contains("\"changed\":2000"), "{status} {body}");
    assert_eq!(server.json("/api/checkpoints?prefix=job/1000")["checkpoints"][0]["number"], 8);
    eventually("the log has one line for each import", || {
        server.evidence.read("log").matches("checkpoints imported by an operator").count() == 2
    });
}

#[test]
fn an_import_says_that_it_created_its_directory() {
    let files = Evidence::new();
    let export = files.write("export", export_of(1).to_string());
    let created = checkpoints(&["import", "--state-dir", &files.text("mistyped"), &export]);
    assert_exit(&created, 0, &format!("created the directory {}", files.text("mistyped")));
    std::fs::create_dir(files.path("existing")).unwrap();
    let existing = checkpoints(&["import", "--state-dir", &files.text("existing"), &export]);
    assert!(existing.status.success() && stderr(&existing).is_empty(), "{existing:?}");
}

#[test]
fn an_import_warns_about_a_directory_with_unrelated_files() {
    let files = Evidence::new();
    let export = files.write("export", export_of(1).to_string());
    for (directory, entry, is_unrelated) in [("node", "state", true), ("volume", "lost+found", false)] {
        std::fs::create_dir_all(files.path(directory).join(entry)).unwrap();
        let output = checkpoints(&["import", "--state-dir", &files.text(directory), &export]);
        assert_exit(&output, 0, "");
        assert_eq!(stderr(&output).contains("no server's state"), is_unrelated, "{output:?}");
    }
}

impl Cluster {
    fn admin(&self, id: usize, arguments: &[&str]) -> Output {
        ticketing(arguments[0]).args(&arguments[1..]).args(["--admin", &self.endpoint(id)]).output().unwrap()
    }
}

#[test]
fn a_node_with_checkpoints_does_not_join_and_says_how_to_import_them() {
    let mut cluster = Cluster::start();
    cluster.wait_until_healthy(1);
    let export = cluster.evidence.write("export", export_of(2).to_string());
    let imported = cluster.evidence.text("4");
    assert_exit(&checkpoints(&["import", "--state-dir", &imported, &export]), 0, "");
    let standalone = cluster.evidence.text("5");
    assert_eq!(post(&AdminServer::start(&["--state-dir", &standalone]), &export_of(3).to_string()).0, 200);

    for (id, directory, changed) in [(4, imported, "2 of 2"), (5, standalone, "1 of 3")] {
        let remedy = format!("`ticketing checkpoints export --state-dir {directory} > FILE`");
        let add = |cluster: &Cluster| {
            cluster.admin(1, &["cluster", "add", "--yes", &id.to_string(), &cluster.peer(id)])
        };
        cluster.list(id);
        for _ in 0..2 {
            let _node = cluster.node(id);
            assert_exit(&add(&cluster), 75, &remedy);
            eventually("the status has the remedy", || {
                stdout(&cluster.admin(id, &["status"])).contains(&remedy)
            });
        }
        let file =
            cluster.evidence.write("saved", stdout(&checkpoints(&["export", "--state-dir", &directory])));
        assert!(stdout(&cluster.admin(1, &["checkpoints", "import", &file])).contains(changed));
        std::fs::remove_dir_all(&directory).unwrap();
        cluster.nodes.push(Some(cluster.node(id)));
        assert_exit(&add(&cluster), 0, "");
    }
}

#[test]
fn an_initial_member_does_not_take_a_forgotten_checkpoint_for_a_dropped_one() {
    let cluster = single_node();
    let export = cluster.evidence.write("export", export_of(2).to_string());
    assert_exit(&checkpoints(&["import", "--state-dir", &cluster.evidence.text("1"), &export]), 0, "");
    let node = cluster.node(1);
    eventually("the file is renamed", || cluster.evidence.path("1/checkpoints.committed").exists());
    eventually("it is forgotten", || {
        cluster.admin(1, &["checkpoints", "forget", "--yes", "job/0000"]).status.success()
    });
    drop(node);
    assert!(!cluster.evidence.path("1/checkpoints").exists());
    let _node = cluster.node(1);
    eventually("a listing", || stdout(&cluster.admin(1, &["checkpoints", "list"])).contains("job/0001"));
    assert!(!stdout(&cluster.admin(1, &["checkpoints", "list"])).contains("job/0000"));
    assert!(!stdout(&cluster.admin(1, &["status"])).contains("checkpoints"));
}
