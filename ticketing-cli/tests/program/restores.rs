//! Every pair of real backup and restore commands, against a standalone server and a node (`FI-8`, `CL-18`).

use std::process::{Command, Output, Stdio};
use std::thread;

use nix::sys::signal::Signal;

use crate::restarts::end;
use crate::serve::single_node;
use crate::support::{Server, stderr, ticketing};

/// The commands run beside the state directory `1` and the backup directory `b`.
const BACKUPS: [&str; 5] = [
    "cp -a 1/. b/",
    "cp -r 1/. b/",
    "rsync -a 1/ b/",
    "rsync -a --inplace -I 1/ b/",
    "tar -C 1 -c . | tar -C b -x",
];
const RESTORES: [&str; 6] = [
    "rm -r 1; mv b 1",
    "rm -r 1; cp -a b 1",
    "cp -a b/. 1/",
    "rsync -a -I b/ 1/",
    "rsync -a --inplace -I b/ 1/",
    "tar -C b -c . | tar -C 1 -x",
];
/// Changes after which the directory is still the original.
const HARMLESS: &str =
    "chmod -R go-r 1; chown -R $(id -u) 1; mv 1 moved; mv moved 1; cp -al 1 links; rm -r links";

/// Backs up one directory `backups` times, with a run of the server before each. Restores it after `later_runs` more.
fn check(is_node: bool, backup: &str, backups: usize, later_runs: usize, restore: &str) {
    let case = format!("`{backup}` {backups} times, {later_runs} runs, `{restore}`");
    let cluster = single_node();
    let command = || {
        if is_node {
            return cluster.command(1);
        }
        let mut serve = ticketing("serve");
        serve.args(["--listen", "127.0.0.1:0", "--state-dir", &cluster.evidence.text("1")]);
        serve.stderr(Stdio::null());
        serve
    };
    let shell = |script: &str| {
        let status = Command::new("sh").args(["-ec", script]).current_dir(cluster.evidence.path("")).status();
        assert!(status.expect("sh runs").success(), "{case}: {script}");
    };
    let check_config = || command().arg("--check-config").stderr(Stdio::piped()).output().expect("it starts");
    let sees_copy = |output: &Output| stderr(output).contains("is a copy");

    shell("mkdir b");
    for run in 0..backups + later_runs {
        // A standalone server is ready only after the quarantine that follows a kill, so only the last run ends in one.
        let is_killed = later_runs > 1 && run + 1 == backups + later_runs;
        end(Server::spawn(command()), if is_killed { Signal::SIGKILL } else { Signal::SIGTERM });
        if run < backups {
            shell(backup);
        }
    }
    shell(HARMLESS);
    let original = check_config();
    assert!(original.status.success() && !sees_copy(&original), "a false alarm: {case}: {original:?}");
    shell(restore);
    let restored = check_config();
    assert!(sees_copy(&restored), "unnoticed: {case}: {restored:?}");
    assert_eq!(restored.status.success(), !is_node, "{case}: {restored:?}");
}

fn check_every_pair(is_node: bool) {
    for backup in BACKUPS {
        for (backups, later_runs) in [(1, 1), (1, 2), (2, 1), (2, 2)] {
            thread::scope(|scope| {
                for restore in RESTORES {
                    scope.spawn(move || check(is_node, backup, backups, later_runs, restore));
                }
            });
        }
    }
}

#[test]
#[ignore = "needs rsync, and restores 120 backups: .ci/full slow-tests"]
fn a_standalone_server_notices_every_restore() {
    check_every_pair(false);
}

#[test]
#[ignore = "needs rsync, and restores 120 backups: .ci/full slow-tests"]
fn a_node_refuses_every_restore() {
    check_every_pair(true);
}
