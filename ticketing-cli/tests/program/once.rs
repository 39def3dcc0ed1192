//! `ticketing run --once` and `--once-per`, and the Rust libraries' calls, against a real state directory.

use std::assert_matches;
use std::process::{self, Output, Stdio};
use std::time::{Duration, UNIX_EPOCH};

use nix::sys::signal::Signal;
use serde_json::{Value, json};
use ticketing_testkit::adapter::{Adapter, block_on};
use ticketing_testkit::client::Client;
use ticketing_testkit::job_server::{Answer, JobServer, Script};
use ticketing_tokio::{OnceError, OnceOptions, OnceOutcome};

use crate::input::assert_exit;
use crate::restarts::end;
use crate::support::{Evidence, Running, Server, stderr, stdout, ticketing};

/// 2026-03-02T10:00:00Z.
const TEN_O_CLOCK: u64 = 1_772_445_600;

fn durable(files: &Evidence, options: &[&str]) -> Server {
    Server::with(&[&["--state-dir", &files.text("state")], options].concat())
}

/// Returns the arguments that run `script` under the key `k`.
fn arguments<'a>(options: &'a str, script: &'a str) -> Vec<&'a str> {
    options.split(' ').chain(["k", "--", "sh", "-c", script]).collect()
}

fn run_at(address: &str, options: &str, script: &str) -> Output {
    ticketing("run").args(["-s", address]).args(arguments(options, script)).output().expect("it starts")
}

/// Runs a command that prints its number. Returns that, or nothing if the command was skipped.
fn number(server: &Server, options: &str) -> String {
    let output = run_at(&server.address(), options, "printf $TICKETING_NUMBER");
    assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
    stdout(&output)
}

/// Runs a silent script, and returns the report and the messages.
fn report(address: &str, options: &str, script: &str) -> (Value, String) {
    let output = run_at(address, &format!("{options} --report -"), script);
    let report: Value = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
    assert_eq!(report["code"], json!(output.status.code()));
    (report, stderr(&output))
}

/// Returns the job's result, the exit code and the command's exit code.
fn summary(report: &Value) -> Value {
    json!([report["result"], report["code"], report["command_code"]])
}

#[test]
fn a_number_stays_done_after_its_process_has_exited_and_the_server_has_restarted() {
    let files = Evidence::new();
    let mut server = durable(&files, &[]);
    let (first, _) = report(&server.address(), "--once 42 --lease 3 --label a\u{1b}b", "true");
    assert_eq!((summary(&first), &first["lost"]), (json!(["ran", 0, 0]), &json!(false)));
    assert_eq!(first["checkpoint"]["token"], first["token"]);
    for signal in [Signal::SIGKILL, Signal::SIGTERM] {
        end(server, signal);
        server = durable(&files, &[]);
        assert_eq!(number(&server, "--once 42 --lease 3 --wait 60"), "");
    }
    let (later, messages) = report(&server.address(), "--once 41 -v", "false");
    assert_eq!((summary(&later), &later["number"]), (json!(["already_done", 0, null]), &json!(41)));
    assert_eq!(later["checkpoint"], first["checkpoint"]);
    assert!(messages.contains(r"41 is already done: 42 was recorded by a\u{1b}b at 20"), "{messages}");
    assert_eq!(number(&server, "--once 43 --max-hold 1m"), "43");
}

#[test]
fn a_failed_command_is_repeated_unless_it_runs_at_most_once() {
    let files = Evidence::new();
    let server = durable(&files, &[]);
    for (options, repeat) in [("--once 1", "1"), ("--once 2 --at-most-once", "")] {
        assert_eq!(summary(&report(&server.address(), options, "exit 3").0), json!(["failed", 3, 3]));
        assert_eq!(number(&server, &format!("{options} -q")), repeat);
    }
}

#[test]
fn a_mistyped_command_does_not_use_up_its_number() {
    let files = Evidence::new();
    let (server, options) = (durable(&files, &[]), "--once 1 --at-most-once");
    let mut run = ticketing("run");
    run.args(["-s", &server.address()]).args(options.split(' ')).args(["k", "no-such-program"]);
    assert_exit(&run.output().unwrap(), 127, "not found");
    assert_eq!(number(&server, options), "1");
}

#[test]
fn a_command_that_exits_with_0_on_sigterm_is_not_done() {
    let files = Evidence::new();
    let server = durable(&files, &[]);
    let script = format!("trap 'exit 0' TERM; (echo > {}; exec sleep 60) & wait", files.text("started"));
    let mut run = Running::spawn_piped(&mut server.run(&arguments("--once 1", &script)));
    files.line("started");
    run.signal(Signal::SIGTERM);
    assert_eq!(run.code(), Some(82));
    assert!(run.stderr().contains("number 1 stays due"));
    assert_eq!(number(&server, "--once 1"), "1");
}

#[test]
fn a_running_job_is_a_conflict_and_a_waiter_returns_when_it_is_done() {
    let files = Evidence::new();
    let server = durable(&files, &[]);
    let script = format!("echo > {}; cat", files.text("started"));
    let mut first = Running::spawn_piped(server.run(&arguments("--once 1", &script)).stdin(Stdio::piped()));
    files.line("started");
    let mut waiter = Running::spawn(server.run(&arguments("--once 1 --wait 10m", "false")));
    for (options, code) in [("--once 1", 75), ("--once 1 -E 0", 0)] {
        let (report, messages) = report(&server.address(), options, "false");
        assert_eq!((summary(&report), &*messages), (json!(["running_elsewhere", code, null]), ""));
    }
    let client = Client::builder(Adapter::Tokio).address(server.address()).build().unwrap();
    let outcome = block_on(client.once("k", 1, &OnceOptions::default(), async |_| Err::<(), _>("it ran")));
    assert_matches!(outcome, Ok(OnceOutcome::RunningElsewhere { blocker: Some(_), .. }));
    assert!(!waiter.has_ended());
    drop(first.0.stdin.take());
    assert_eq!((first.code(), waiter.code()), (Some(0), Some(0)));
}

#[test]
fn five_hosts_that_start_an_hourly_job_up_to_10_minutes_late_run_it_once() {
    let files = Evidence::new();
    let server = durable(&files, &[]);
    let delays = [300, 0, 600, 1, 59];
    let runs = delays.map(|late| number(&server, &format!("--once-per 1h --at {}", TEN_O_CLOCK + late)));
    assert_eq!(runs.concat(), TEN_O_CLOCK.to_string());
    let hour = Duration::from_hours(1);
    for (adapter, start) in Adapter::ALL.into_iter().zip([1, 2, 3].map(|hours| TEN_O_CLOCK + hours * 3600)) {
        let outcomes = delays.map(|late| {
            let options = OnceOptions::default().at(UNIX_EPOCH + Duration::from_secs(start + late));
            match Client::builder(adapter).address(server.address()).build().unwrap() {
                Client::Mio(client) => {
                    client.once_per("k", hour, &options, |_, _, number| Ok::<_, !>(number))
                }
                client => block_on(client.once_per("k", hour, &options, async |_, number| Ok(number))),
            }
        });
        let [Ok(OnceOutcome::Ran { value, checkpoint: record, .. }), others @ ..] = outcomes else {
            panic!("{outcomes:?}")
        };
        assert_eq!(value, start);
        assert!(record.label.as_str().ends_with(&format!(" pid {}", process::id())), "{record:?}");
        for other in others {
            assert_matches!(&other, Ok(OnceOutcome::AlreadyDone { checkpoint, .. }) if *checkpoint == record);
        }
    }
}

#[test]
fn a_period_of_over_an_hour_needs_a_zone() {
    let server = JobServer::start(|_, _| Answer::Confirm);
    for period in ["3601", "2h", "1d", "1w"] {
        assert_exit(
            &run_at(&server.address(), &format!("--once-per {period}"), "true"),
            64,
            "a period of over an hour needs a time zone: pass --zone, the same on every host. An existing job keeps \
             its numbers only with the zone that its hosts have used. For a new job, use the scheduler's zone for a \
             cron trigger, and UTC for an interval",
        );
    }
    // The server accepts only one connection.
    assert!(run_at(&server.address(), "--once-per 1h", "true").status.success());
}

/// Version 0.2.0 recorded these numbers at 2026-03-29T23:30:00Z without `--zone`, on hosts in these zones.
#[test]
fn the_zone_of_the_hosts_keeps_the_numbers_of_their_local_zone() {
    const TRIGGER: u64 = 1_774_827_000;
    for (zone, numbers) in [
        ("Europe/Berlin", [1_774_828_800, 1_774_828_800, 1_774_828_800]),
        ("America/Los_Angeles", [1_774_800_000, 1_774_742_400, 1_774_224_000]),
        ("Asia/Kathmandu", [1_774_843_200, 1_774_828_800, 1_774_828_800]),
        ("UTC", [1_774_821_600, 1_774_742_400, 1_774_224_000]),
    ] {
        for (period, recorded) in [7200, 86_400, 604_800].into_iter().zip(numbers) {
            let files = Evidence::new();
            let server = durable(&files, &[]);
            number(&server, &format!("--once {recorded}"));
            let trigger = |time| number(&server, &format!("--once-per {period} --zone {zone} --at {time}"));
            assert_eq!(trigger(TRIGGER), "", "{zone} {period}");

            let client = Client::builder(Adapter::Tokio).address(server.address()).build().unwrap();
            let options = OnceOptions::default().zone(zone).at(UNIX_EPOCH + Duration::from_secs(TRIGGER));
            let work = async |_: &_, _| Ok::<_, !>(());
            let outcome = block_on(client.once_per("k", Duration::from_secs(period), &options, work));
            assert_matches!(
                outcome,
                Ok(OnceOutcome::AlreadyDone { number, .. }) if number == recorded,
                "{zone} {period}"
            );

            assert_eq!(trigger(TRIGGER + period), (recorded + period).to_string(), "{zone} {period}");
        }
    }
}

#[test]
fn a_number_in_the_future_is_an_error_that_names_its_host() {
    let files = Evidence::new();
    let server = durable(&files, &[]);
    number(&server, "--once 99999999999 --label fast-clock");
    let (report, messages) = report(&server.address(), "--once-per 1d --zone UTC", "true");
    assert_eq!(summary(&report), json!([null, 84, null]));
    assert!(
        messages.contains("fast-clock") && messages.contains("`ticketing checkpoints forget k`"),
        "{messages}"
    );
    let client = Client::builder(Adapter::Tokio).address(server.address()).build().unwrap();
    let (options, work) = (OnceOptions::default(), async |_: &_, _| Err::<(), _>("it ran"));
    let outcome = block_on(client.once_per("k", Duration::from_secs(60), &options, work));
    assert_matches!(outcome, Err(OnceError::ClockAhead { .. }));
}

#[test]
fn refusals_name_the_servers_option() {
    let files = Evidence::new();
    assert_exit(&run_at(&Server::start().address(), "--once 1", "true"), 78, "--state-dir");
    let server = durable(&files, &["--max-checkpoints", "1"]);
    assert!(server.run_to_end(&["--once", "1", "other", "true"]).status.success());
    assert_exit(&run_at(&server.address(), "--once 1", "true"), 74, "--max-checkpoints");
}

#[test]
fn the_uncertain_results_have_their_own_codes() {
    let doubt: Script = |_, count| [Answer::Confirm, Answer::Unknown, Answer::NotHeld][count.min(2)];
    for (script, options, expected, message) in [
        (doubt, "--once 1", json!(["unrecorded", 82, 0]), "may run again"),
        (doubt, "--once 1 --at-most-once", json!(["not_run", 83, null]), "may be skipped"),
        // This server has lost the lock by the time of the release.
        (|_, _| Answer::Confirm, "--once 1 -v", json!(["ran", 0, 0]), "recorded number 1"),
    ] {
        let server = JobServer::start(script);
        let (report, messages) = report(&server.address(), options, "true");
        assert_eq!(summary(&report), expected);
        assert!(messages.contains(message), "{messages}");
    }
}

#[test]
fn a_read_that_outlasts_the_first_lease_does_not_stop_the_command() {
    // The client pauses for 100 ms before most of these repeats.
    let server = JobServer::start(|_, count| if count < 35 { Answer::Unknown } else { Answer::Confirm });
    assert_eq!(summary(&report(&server.address(), "--once 1 --lease 3", "true").0), json!(["ran", 0, 0]));
}

#[test]
fn a_signal_during_the_read_releases_the_lock() {
    let server = JobServer::start(|_, _| Answer::Unknown);
    let mut run = Running::spawn_piped(
        ticketing("run").args(["-s", &server.address()]).args(arguments("--once 1", "true")),
    );
    assert_eq!([(); 2].map(|()| server.next_request()), ["acquire", "advance 0"]);
    run.signal(Signal::SIGTERM);
    assert_eq!(run.code(), Some(143));
    assert!(!server.requests().contains("advance 1"));
}

#[test]
fn invalid_options_are_rejected_before_anything_is_sent() {
    let server = JobServer::start(|_, _| Answer::Confirm);
    for (options, message) in [
        ("--once 0", "use 1 to 9007199254740991"),
        ("--once 9007199254740992", "use 1 to 9007199254740991"),
        ("--once -1", "--once"),
        ("--once-per 0", "whole number of seconds"),
        ("--once-per 1.5", "whole number of seconds"),
        ("--once-per 1M", "months differ"),
        ("--once-per 1d --zone Mars/Olympus", "unknown time zone"),
        ("--once-per 1d --zone UTC --at 9999-01-01T00:00:00Z", "scheduled time"),
        ("--once-per 1d --at tomorrow", "RFC 3339"),
        ("--once-per 1d --at 20261201", "looks like a date"),
        ("--once 1 --once-per 1d", "cannot be used with"),
        ("--once 1 --zone UTC", "cannot be used with"),
        ("--once 1 --at 1", "cannot be used with"),
        ("--once 1 --shared", "cannot be used with --shared"),
        ("--once 1 --limit 2", "cannot be used with --limit"),
        ("--once 1 --key other", "cannot be used with several keys"),
        ("--once 1 --hold-at-least 5", "cannot be used with"),
        ("--once-per 1d --base-protocol", "cannot be used with"),
        ("--at-most-once", "--once"),
        ("--zone UTC", "--once-per"),
    ] {
        assert_exit(&run_at(&server.address(), options, "true"), 64, message);
    }
    // The server accepts only one connection.
    assert!(run_at(&server.address(), "--once 1 --limit 1 --renew -n", "true").status.success());
}
