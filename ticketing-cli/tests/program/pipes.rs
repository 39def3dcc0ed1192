//! Output into a pipe whose reader has left, as with `| head`.

use std::io;
use std::process::Output;

use crate::input::assert_exit;
use crate::operate::AdminServer;
use crate::serve::single_node;
use crate::support::{eventually, stderr, stdout, ticketing};

fn into_closed_pipe(words: &[&str]) -> Output {
    let (reader, writer) = io::pipe().expect("a pipe");
    drop(reader);
    // A process that another test is spawning can briefly hold a copy of the reader.
    eventually("the pipe is closed", || io::Write::write(&mut &writer, b".").is_err());
    ticketing(words[0]).args(&words[1..]).stdout(writer).output().expect("it starts")
}

#[track_caller]
fn assert_quiet(words: &[&str], code: i32) {
    let output = into_closed_pipe(words);
    assert!(output.status.code() == Some(code) && !stderr(&output).contains("pipe"), "{words:?}: {output:?}");
}

#[test]
fn help_and_generated_text_end_quietly() {
    for words in [
        "--version",
        "--help",
        "help run",
        "locks break -h",
        "completions bash",
        "serve --check-config --in-memory",
    ] {
        assert_quiet(&words.split(' ').collect::<Vec<_>>(), 0);
    }
}

#[test]
fn subcommands_end_quietly_with_their_usual_exit_code() {
    let cluster = single_node();
    let (file, state) = (cluster.evidence.text("cluster.toml"), cluster.evidence.text("1"));
    let node = AdminServer::start(&["--cluster", &file, "--node", "1", "--state-dir", &state]);
    eventually("a leader", || node.get("/readyz").0 == 200);
    let unhealthy = node.run(&["cluster", "status"]).status.code().expect("an exit code");
    assert_ne!(unhealthy, 0, "a single node cannot be stopped");
    assert_quiet(&["cluster", "status", "--admin", &node.admin], unhealthy);

    let fixture = AdminServer::start(&[]);
    let server = fixture.server.address();
    let held = ticketing("acquire").args(["-s", &server, "--renewable", "--lease", "250", "k"]).output();
    let receipt = fixture.evidence.write("receipt", stdout(&held.expect("it starts")));
    assert_quiet(&["renew", "-s", &server, "--token-file", &receipt, "k"], 0);
    assert_quiet(&["ping", "-s", &server, "-t", "60"], 0);
    for words in ["status", "locks list --all", "locks show k", "locks break --yes k"] {
        assert_quiet(&words.split(' ').chain(["--admin", &fixture.admin]).collect::<Vec<_>>(), 0);
    }

    // If `acquire` cannot print the token, it fails and releases the lock.
    assert_exit(&into_closed_pipe(&["acquire", "-s", &server, "k"]), 71, "standard output");
    assert_exit(&fixture.server.run_to_end(&["-n", "k", "--", "true"]), 0, "");
}
