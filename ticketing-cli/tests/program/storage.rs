//! A standalone server that cannot write its state.

use std::fs;

use crate::input::assert_exit;
use crate::operate::AdminServer;
use crate::support::{Evidence, Server, eventually, stdout, ticketing};

/// Makes every write to the state directory `state` fail, even for root.
pub(crate) fn break_state(files: &Evidence) {
    fs::create_dir(files.path("state/tokens.new")).expect("no write is in progress");
}

#[test]
fn a_storage_failure_is_not_reported_as_contention() {
    let files = Evidence::new();
    let server = Server::with(&["--state-dir", &files.text("state")]);
    let call = |subcommand: &str, arguments: &[&str]| {
        ticketing(subcommand).args(["-s", &server.address()]).args(arguments).output().expect("it starts")
    };
    break_state(&files);
    let cause = "the server cannot write its state";
    assert_exit(&call("run", &["-n", "--lease", "30", "free", "--", "true"]), 74, cause);
    assert_exit(&call("acquire", &["-n", "-E", "0", "free"]), 74, cause);
    assert_exit(&call("ping", &[]), 74, cause);
    assert_exit(&call("acquire", &["-n", "--base-protocol", "free"]), 75, "busy");

    fs::remove_dir(files.path("state/tokens.new")).expect("it is empty");
    eventually("the server recovers", || call("ping", &[]).status.success());
    let lock = files.write("lock", stdout(&call("acquire", &["--renewable", "--lease", "100", "k"])));
    break_state(&files);
    assert_exit(&call("renew", &["--token-file", &lock, "--lease", "250", "k"]), 74, cause);
    assert_exit(&call("renew", &["--token-file", &lock, "--lease", "100", "k"]), 0, "");
}

#[test]
fn the_status_names_checkpoints_that_cannot_be_saved() {
    let files = Evidence::new();
    let fixture = AdminServer::start(&["--state-dir", &files.text("state")]);
    let job = || fixture.server.run_to_end(&["--once", "1", "job", "--", "true"]);
    fs::create_dir(files.path("state/checkpoints.new")).expect("no write is in progress");
    assert!(!job().status.success());

    let status = fixture.run(&["status"]);
    assert_eq!(status.status.code(), Some(74), "{status:?}");
    let cause = format!("cannot save checkpoints (cannot write {}: ", files.text("state/checkpoints.new"));
    assert!(stdout(&status).contains(&format!(", degraded: {cause}")), "{status:?}");
    assert_eq!(fixture.run(&["status", "--json"]).status.code(), Some(74));
    let json = fixture.json("/api/status");
    assert!(json["storage_faults"][0].as_str().is_some_and(|fault| fault.starts_with(&cause)), "{json}");
    assert!(fixture.get("/metrics").1.contains("\nticketing_storage_failing 1\n"));
    assert!(json["is_ready"] == true && fixture.get("/readyz").0 == 200);

    fs::remove_dir(files.path("state/checkpoints.new")).expect("it is empty");
    eventually("the server recovers", || fixture.run(&["status"]).status.success());
    assert!(fixture.get("/metrics").1.contains("\nticketing_storage_failing 0\n"));
}

#[test]
fn the_status_names_leases_that_cannot_be_saved() {
    let files = Evidence::new();
    let fixture = AdminServer::start(&["--state-dir", &files.text("state")]);
    break_state(&files);
    assert_exit(&fixture.server.run_to_end(&["-n", "--lease", "30", "free", "--", "true"]), 74, "");
    let status = fixture.run(&["status"]);
    assert_eq!(status.status.code(), Some(75), "{status:?}");
    assert!(stdout(&status).contains("cannot save tokens and leases (cannot write "), "{status:?}");
}
