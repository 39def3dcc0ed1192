//! Files that released binaries wrote. See the README of each `fixtures` directory.

use std::fs;
use std::path::Path;

use crate::input::assert_exit;
use crate::operate::AdminServer;
use crate::provision::{cluster, succeeded};
use crate::support::{Evidence, Server, ticketing};

const STANDALONE: &str = "ticketing-program/tests/fixtures";
const NODES: [&str; 2] = ["ticketing-cluster/tests/fixtures/0.1.4", "ticketing-cluster/tests/fixtures/0.1.5"];
const CLI: &str = "ticketing-cli/tests/fixtures";

fn copy_directory(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let target = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy_directory(&entry.path(), &target);
        } else {
            fs::copy(entry.path(), target).unwrap();
        }
    }
}

/// Returns a copy of a directory of the repository.
fn fixture(directory: &str) -> Evidence {
    let files = Evidence::new();
    copy_directory(&Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(directory), &files.path(""));
    files
}

fn offline(arguments: &[&str]) -> String {
    succeeded(&ticketing("checkpoints").args(arguments).output().unwrap())
}

#[test]
fn a_standalone_server_serves_the_released_checkpoints() {
    let files = fixture(STANDALONE);
    for name in ["0.1.4-clean", "0.1.4-crash", "0.1.5-clean", "0.1.5-crash", "0.1.13-clean", "0.1.13-crash"] {
        let server = AdminServer::start(&["--state-dir", &files.text(name), "--no-quarantine"]);
        let export = succeeded(&server.run(&["checkpoints", "export"]));
        assert_eq!(export, files.read(&format!("{name}.json")));
    }
}

#[test]
fn a_released_node_has_its_checkpoints_in_the_log_and_in_the_snapshot() {
    for node in NODES {
        let files = fixture(node);
        for name in ["log-only", "with-snapshot"] {
            let export = offline(&["export", "--state-dir", &files.text(name)]);
            assert_eq!(export, files.read("export.json"), "{node}/{name}");
        }
    }
}

#[test]
fn a_released_export_is_imported_whole() {
    for node in NODES {
        let files = fixture(node);
        let state = files.text("state");
        offline(&["import", "--state-dir", &state, &files.text("export.json")]);
        // An import stores no tokens.
        let mut expected = files.read("export.json");
        for token in 1000..=1004 {
            expected = expected.replace(&format!(r#""token":{token}"#), r#""token":0"#);
        }
        assert_eq!(offline(&["export", "--state-dir", &state]), expected, "{node}");
    }
}

#[test]
fn the_released_files_of_cluster_init_start_renew_and_grow_a_cluster() {
    let files = fixture(CLI);
    let check = |node: u8| {
        let config = files.text(&format!("0.1.4-init/node{node}/serve.toml"));
        succeeded(&ticketing("serve").args(["--config", &config, "--check-config"]).output().unwrap());
    };
    check(1);
    succeeded(&cluster(&files, &["renew", "--dir", "0.1.4-init"]));
    check(1);
    succeeded(&cluster(&files, &["issue", "--dir", "0.1.4-init", "127.0.0.1:7012"]));
    check(4);
}

#[test]
fn a_released_client_file_reaches_its_server() {
    let files = fixture(&format!("{CLI}/0.1.4-init"));
    let [certificate, key, secret] =
        ["node.pem", "node.key", "client.secret"].map(|name| files.text(&format!("node1/{name}")));
    let server = Server::with(&["--tls-cert", &certificate, "--tls-key", &key, "--secret-file", &secret]);
    fs::rename(files.path("client"), files.path("ticketing")).unwrap();
    let released = r#""127.0.0.1:7000", "127.0.0.1:7004", "127.0.0.1:7008""#;
    let text = files.read("ticketing/client.toml");
    assert!(text.contains(released));
    files.write("ticketing/client.toml", text.replace(released, &format!("{:?}", server.address())));
    let mut ping = ticketing("ping");
    ping.env_clear().env("XDG_CONFIG_HOME", files.text(""));
    assert_exit(&ping.output().unwrap(), 0, "client.toml");
}
