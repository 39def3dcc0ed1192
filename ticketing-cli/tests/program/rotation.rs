//! Client commands while their secret is rotated or revoked.

use std::fs;
use std::process::Command;

use nix::sys::signal::Signal;

use crate::credentials::{NEW, OLD, reload, scoped};
use crate::operate::Operated;
use crate::support::{Running, eventually, ticketing};

/// Returns a command that takes its secret from the file `secret`.
fn client(operated: &Operated, subcommand: &str) -> Command {
    let mut command = ticketing(subcommand);
    command
        .args(["-s", &operated.server.address()])
        .env("TICKETING_SECRET_FILE", operated.evidence.path("secret"));
    command
}

/// Starts a renewed job on `a/job` that runs until the file `done` exists.
fn start_job(lease: &str) -> (Operated, Running) {
    let operated = scoped(&[]);
    operated.evidence.write("secret", format!("{OLD}\n"));
    let script = r#"echo > "$0/started"; until [ -e "$0/done" ]; do sleep 0.1; done"#;
    let mut command = client(&operated, "run");
    command.args([
        "--renew",
        "--lease",
        lease,
        "a/job",
        "--",
        "sh",
        "-c",
        script,
        &operated.evidence.text(""),
    ]);
    let job = Running::spawn_piped(&mut command);
    operated.evidence.line("started");
    (operated, job)
}

/// Follows "Rotate credentials" in `docs/security.md`.
fn rotate(operated: &Operated) {
    reload(operated, "credentials", &format!("team-a {OLD} a/\nteam-a {NEW} a/\n"), "credentials reloaded");
    let files = &operated.evidence;
    fs::rename(files.write("secret.new", format!("{NEW}\n")), files.path("secret")).expect("renamed");
    reload(operated, "credentials", &format!("team-a {NEW} a/\n"), "credentials reloaded");
}

fn renewals(operated: &Operated) -> u64 {
    let page = operated.get("/metrics").1;
    let sample =
        page.lines().find_map(|line| line.strip_prefix("ticketing_renewals_total{outcome=\"renewed\"} "));
    sample.expect(&page).parse().expect("a count")
}

#[test]
fn a_renewed_job_and_its_waiter_outlast_the_documented_rotation() {
    let (operated, mut job) = start_job("9");
    let mut waiter =
        Running::spawn_piped(client(&operated, "run").args(["-w", "200", "a/job", "--", "true"]));
    eventually("a waiter", || operated.json("/api/locks/a%2Fjob")["waiters"] == 1);
    rotate(&operated);
    let before = renewals(&operated);
    eventually("more than a lease of renewals", || renewals(&operated) >= before + 4);
    operated.evidence.write("done", "");
    assert_eq!((job.code(), job.stderr()), (Some(0), String::new()));
    assert_eq!(waiter.code(), Some(0), "{}", waiter.stderr());
}

#[test]
fn the_guard_of_a_killed_run_releases_with_the_new_secret() {
    let (operated, job) = start_job("250");
    rotate(&operated);
    job.signal(Signal::SIGKILL);
    let next =
        client(&operated, "run").args(["-w", "60", "a/job", "--", "true"]).output().expect("it starts");
    assert!(next.status.success(), "{next:?}");
}

#[test]
fn a_stopped_job_names_the_revoked_secret_or_prefix() {
    let cases = [
        (format!("team-a {NEW} a/"), "refused the secret"),
        (format!("team-a {OLD} b/"), "no longer covers"),
    ];
    let jobs = cases.map(|(credentials, cause)| {
        let (operated, job) = start_job("9");
        reload(&operated, "credentials", &credentials, "credentials reloaded");
        (operated, job, cause)
    });
    for (_operated, mut job, cause) in jobs {
        let (code, said) = (job.code(), job.stderr());
        assert!(code == Some(79) && said.contains(cause), "{code:?}: {said}");
    }
}
