//! A standalone server that cannot write its state.

use std::fs;

use crate::input::assert_exit;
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
