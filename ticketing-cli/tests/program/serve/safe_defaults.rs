//! The refusals that only `ticketing` has. The test kit's `matrix` covers those of both server binaries.

use crate::cluster::Cluster;
use crate::input::assert_exit;
use crate::support::{Evidence, ticketing};

#[test]
fn in_memory_does_not_override_a_state_directory_from_another_source() {
    let output = ticketing("serve")
        .args(["--check-config", "--in-memory"])
        .env("TICKETING_STATE_DIR", Evidence::new().path("state"))
        .output();
    assert_exit(&output.expect("it starts"), 64, "remove --in-memory");
}

#[test]
fn a_cluster_node_cannot_run_in_memory() {
    let cluster = Cluster::empty(1);
    let file = cluster.evidence.text("cluster.toml");
    let state = cluster.evidence.text("state");
    for (options, advice) in [
        (&[][..], "a cluster node requires --state-dir"),
        (&["--in-memory"], "a cluster node requires --state-dir"),
        (&["--in-memory", "--state-dir", &state], "remove --in-memory"),
    ] {
        let mut node = ticketing("serve");
        node.args(["--check-config", "--cluster", &file, "--node=1"]).args(options);
        assert_exit(&node.output().expect("it starts"), 64, advice);
    }
}

#[test]
fn the_admin_api_of_a_cluster_node_has_the_same_requirements() {
    let cluster = Cluster::empty(1);
    let files = &cluster.evidence;
    files.write("secret", "the secret of the clients");
    files.write("token", "the token of the operators");
    for (options, advice) in [
        (["--admin=127.0.0.1:0", "--secret-file=secret"], "add --admin-token-file"),
        (["--admin=0.0.0.0:0", "--admin-token-file=token"], "--http-allow-plaintext"),
    ] {
        let mut node = ticketing("serve");
        node.args(["--check-config", "--node=1", "--state-dir=state"]).args(options);
        node.args(["--cluster", &files.text("cluster.toml")]).current_dir(files.path(""));
        assert_exit(&node.output().expect("it starts"), 64, advice);
    }
}

#[test]
fn an_import_creates_no_directory_for_an_unexpanded_tilde() {
    let files = Evidence::new();
    let mut import = ticketing("checkpoints");
    import.args(["import", "--state-dir=~", &files.write("export", r#"{"checkpoints": []}"#)]);
    assert_exit(&import.current_dir(files.path("")).output().expect("it starts"), 64, "absolute path");
    assert!(!files.path("~").exists());
}
