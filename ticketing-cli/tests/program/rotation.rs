//! Client commands while their secret is rotated or revoked.

use std::fs;
use std::process::Command;

use nix::sys::signal::Signal;

use crate::credentials::{NEW, OLD, reload, scoped};
use crate::operate::AdminServer;
use crate::support::{Running, eventually, ticketing};

/// Returns a command that takes its secret from the file `secret`.
fn client(fixture: &AdminServer, subcommand: &str) -> Command {
    let mut command = ticketing(subcommand);
    command
        .args(["-s", &fixture.server.address()])
        .env("TICKETING_SECRET_FILE", fixture.evidence.path("secret"));
    command
}

/// Starts a renewed job on `a/job` that runs until the file `done` exists.
fn start_job(lease: &str) -> (AdminServer, Running) {
    let fixture = scoped(&[]);
    fixture.evidence.write("secret", format!("{OLD}\n"));
    let script = r#"echo > "$0/started"; until [ -e "$0/done" ]; do sleep 0.1; done"#;
    let mut command = client(&fixture, "run");
    command.args([
        "--renew",
        "--lease",
        lease,
        "a/job",
        "--",
        "sh",
        "-c",
        script,
        &fixture.evidence.text(""),
    ]);
    let job = Running::spawn_piped(&mut command);
    fixture.evidence.line("started");
    (fixture, job)
}

/// Follows "Rotate credentials" in `docs/security.md`.
fn rotate(fixture: &AdminServer) {
    reload(fixture, "credentials", &format!("team-a {OLD} a/\nteam-a {NEW} a/\n"), "credentials reloaded");
    let files = &fixture.evidence;
    fs::rename(files.write("secret.new", format!("{NEW}\n")), files.path("secret")).expect("renamed");
    reload(fixture, "credentials", &format!("team-a {NEW} a/\n"), "credentials reloaded");
}

fn renewals(fixture: &AdminServer) -> u64 {
    let page = fixture.get("/metrics").1;
    let sample =
        page.lines().find_map(|line| line.strip_prefix("ticketing_renewals_total{outcome=\"renewed\"} "));
    sample.expect(&page).parse().expect("a count")
}

#[test]
fn a_renewed_job_and_its_waiter_outlast_the_documented_rotation() {
    let (fixture, mut job) = start_job("9");
    let mut waiter = Running::spawn_piped(client(&fixture, "run").args(["-w", "200", "a/job", "--", "true"]));
    eventually("a waiter", || fixture.json("/api/locks/a%2Fjob")["waiters"] == 1);
    rotate(&fixture);
    let before = renewals(&fixture);
    eventually("more than a lease of renewals", || renewals(&fixture) >= before + 4);
    fixture.evidence.write("done", "");
    assert_eq!((job.code(), job.stderr()), (Some(0), String::new()));
    assert_eq!(waiter.code(), Some(0), "{}", waiter.stderr());
}

#[test]
fn the_monitor_of_a_killed_run_releases_with_the_new_secret() {
    let (fixture, job) = start_job("250");
    rotate(&fixture);
    job.signal(Signal::SIGKILL);
    let next = client(&fixture, "run").args(["-w", "60", "a/job", "--", "true"]).output().expect("it starts");
    assert!(next.status.success(), "{next:?}");
}

#[test]
fn a_stopped_job_names_the_revoked_secret_or_prefix() {
    let cases = [
        (format!("team-a {NEW} a/"), "refused the secret"),
        (format!("team-a {OLD} b/"), "no longer covers"),
    ];
    let jobs = cases.map(|(credentials, cause)| {
        let (fixture, job) = start_job("9");
        reload(&fixture, "credentials", &credentials, "credentials reloaded");
        (fixture, job, cause)
    });
    for (_operated, mut job, cause) in jobs {
        let (code, text) = (job.code(), job.stderr());
        assert!(code == Some(79) && text.contains(cause), "{code:?}: {text}");
    }
}
