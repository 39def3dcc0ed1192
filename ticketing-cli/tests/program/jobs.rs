//! `ticketing run --schedule`, and the results and due times of jobs (`JB-1` to `JB-9`).

use std::fs::{self, Permissions};
use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;
use std::process::{Command, Output};
use std::thread;

use jiff::Timestamp;
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use ticketing_proto::wire::FromClient;
use ticketing_proto::wire::extended::{Decoder, Features, Reply, Request};
use ticketing_testkit::job_server::{Answer, JobServer};

use crate::input::assert_exit;
use crate::operate::AdminServer;
use crate::support::{
    Evidence, Running, concurrently, eventually, pid, reset_signals, stderr, stdout, stop, ticketing,
};

/// A server with a state directory, whose jobs use the key `k`.
struct Jobs(AdminServer);

/// Splits options at spaces, and turns each `_` into a space.
fn command(address: &str, options: &str) -> Command {
    let mut run = ticketing("run");
    run.args(["-s", address]);
    run.args(options.split(' ').map(|option| option.replace('_', " "))).args(["k", "--"]);
    run
}

fn second(time: &str) -> i64 {
    time.parse::<Timestamp>().unwrap().as_second()
}

/// Returns a version 1 `TZif` file without transitions, nine hours east of UTC.
fn tokyo() -> Vec<u8> {
    let counts = [0_u32, 0, 0, 0, 1, 4].map(u32::to_be_bytes).concat();
    [b"TZif", &[0; 16][..], &counts, &32_400_u32.to_be_bytes(), b"\0\0JST\0"].concat()
}

impl Jobs {
    fn start(options: &[&str]) -> Self {
        let files = Evidence::new();
        let state = files.text("state");
        Self(AdminServer::with(files, &[&["--state-dir", &state], options].concat()))
    }

    fn command(&self, options: &str) -> Command {
        command(&self.0.server.address(), options)
    }

    fn run(&self, options: &str, script: &str) -> Output {
        self.command(options).args(["sh", "-c", script]).output().unwrap()
    }

    /// Returns the number for which the job ran, or `None` if it was silently skipped.
    fn number(&self, options: &str) -> Option<i64> {
        let output = self.run(options, "printf $TICKETING_NUMBER");
        assert!(output.status.success() && output.stderr.is_empty(), "{options}: {output:?}");
        stdout(&output).parse().ok()
    }

    fn entry(&self) -> Value {
        self.0.json("/api/checkpoints")["checkpoints"][0].clone()
    }

    /// Returns the state, the number, and the count and reason of the failures.
    fn summary(&self) -> Value {
        let entry = self.entry();
        json!([entry["state"], entry["number"], entry["failure"]["count"], entry["failure"]["reason"]])
    }

    fn forget(&self) {
        let output = self.0.run(&["checkpoints", "forget", "--yes", "k"]);
        assert!(output.status.success(), "{output:?}");
    }

    fn executable(&self, name: &str, content: &str) -> String {
        let path = self.0.evidence.write(name, content);
        fs::set_permissions(&path, Permissions::from_mode(0o755)).unwrap();
        path
    }

    /// Ends a running job without a result, as the loss of its host would.
    fn interrupt(&self, run: &Running) {
        let output = self.0.run(&["locks", "break", "--yes", "k"]);
        assert!(output.status.success(), "{output:?}");
        run.signal(Signal::SIGKILL);
    }

    fn wait_for_the_release(&self) {
        eventually("the release", || self.0.get("/api/locks/k").0 == 404);
    }

    /// Signals `run` while it waits for a process that a successful command has left. Returns its exit code.
    fn signal_after_success(&self, options: &str, signal: Signal) -> Option<i32> {
        let files = Evidence::new();
        files.write("helper", "trap 'echo > swept' TERM; echo > up; while [ -e helper ]; do sleep 0.1; done");
        let script = "sh helper & until [ -e up ]; do sleep 0.1; done";
        reset_signals();
        let mut command = self.command(&format!("{options} --stop-leftovers --lease 120 --grace 60"));
        let mut run = Running::spawn_piped(command.args(["sh", "-c", script]).current_dir(files.path("")));
        files.line("swept");
        run.signal(signal);
        fs::remove_file(files.path("helper")).unwrap();
        self.wait_for_the_release();
        run.code()
    }

    /// Starts a job that exits with 0 on SIGTERM.
    fn spawn(&self, options: &str) -> Running {
        let started = self.0.evidence.write("started", "");
        // A child that is still being forked could miss the signal.
        let script = format!("trap 'exit 0' TERM; (echo > {started}; exec sleep 60) & wait");
        let run = Running::spawn_piped(self.command(options).args(["sh", "-c", &script]));
        self.0.evidence.line("started");
        run
    }
}

#[test]
fn each_unevenly_spaced_trigger_runs_once() {
    for (schedule, times) in [
        (
            "*/45_*_*_*_*",
            ["02T00:00", "02T00:45", "02T01:00", "02T01:45", "02T02:00", "02T02:45", "02T03:00"],
        ),
        (
            "0_9,17_*_*_MON-fri",
            ["05T09:00", "05T17:00", "06T09:00", "06T17:00", "09T09:00", "09T17:00", "10T09:00"],
        ),
    ] {
        let jobs = Jobs::start(&[]);
        for time in times.map(|time| second(&format!("2026-03-{time}Z"))) {
            let hosts = [-10, 600]
                .map(|late| jobs.number(&format!("--schedule {schedule} --zone UTC --at {}", time + late)));
            assert_eq!(hosts, [Some(time), None]);
        }
    }
}

#[test]
fn occurrences_follow_both_dialects_and_daylight_saving() {
    let jobs = Jobs::start(&[]);
    for (schedule, at, occurrence) in [
        ("@daily", "2025-01-01T23:59:49+01", "2025-01-01T00:00+01"),
        ("0_0_*_*_7", "2025-01-08T12:00+01", "2025-01-05T00:00+01"),
        // Kubernetes ends this step on Friday.
        ("0_0_?_*_1/2", "2025-01-12T12:00+01", "2025-01-10T00:00+01"),
        ("0_3_*/2_*_1", "2025-01-15T12:00+01", "2025-01-15T03:00+01"),
        ("30_2_*_*_*", "2025-03-30T03:00+02", "2025-03-30T03:00+02"),
        ("30_2_*_*_*", "2025-10-26T02:30+01", "2025-10-26T02:30+02"),
        ("30_*_*_*_*", "2025-10-26T02:30+01", "2025-10-26T02:30+01"),
    ] {
        let options = format!("--schedule {schedule} --zone Europe/Berlin --at {}", second(at));
        assert_eq!(jobs.number(&options), Some(second(occurrence)), "{options}");
    }
}

#[test]
fn a_failed_job_that_is_run_again_in_the_morning_does_not_skip_the_evening() {
    let jobs = Jobs::start(&[]);
    let at = |time: &str| format!("--schedule 0_23_*_*_* --zone UTC --at 2026-03-{time}:00Z");
    assert_eq!(jobs.run(&at("02T23:00"), "exit 3").status.code(), Some(3));
    assert_eq!(jobs.number(&at("03T08:00")), Some(second("2026-03-02T23:00Z")));
    assert_eq!(jobs.number(&at("03T23:00")), Some(second("2026-03-03T23:00Z")));
}

#[test]
fn a_new_schedule_or_zone_needs_no_forget() {
    let jobs = Jobs::start(&[]);
    for (options, at) in [
        ("0_*/6_*_*_* --zone Asia/Tokyo", "2026-03-02T06:00:00+09:00"),
        ("*/15_*_*_*_* --zone Asia/Tokyo", "2026-03-02T06:15:00+09:00"),
        ("0_14_*_*_* --zone America/Vancouver", "2026-03-01T14:00:00-08:00"),
    ] {
        assert_eq!(jobs.number(&format!("--schedule {options} --at {at}")), Some(second(at)));
    }
}

#[test]
fn a_period_changes_to_a_schedule_after_forget_on_both_sides_of_utc() {
    for (zone, offset) in [("Asia/Tokyo", "+09:00"), ("America/Vancouver", "-08:00")] {
        let jobs = Jobs::start(&[]);
        let at = |hour: &str| format!("2026-03-02T{hour}:00:00{offset}");
        let scheduled = |hour| format!("--schedule 0_*/6_*_*_* --zone {zone} --at {}", at(hour));
        assert!(jobs.number(&format!("--once-per 6h --zone {zone} --at {}", at("06"))).is_some());
        if offset.starts_with('+') {
            assert_exit(&jobs.run(&scheduled("12"), "false"), 0, "is already done");
        }
        jobs.forget();
        for hour in ["12", "18"] {
            assert_eq!([(); 2].map(|()| jobs.number(&scheduled(hour))), [Some(second(&at(hour))), None]);
        }
    }
}

#[test]
fn a_checkpoint_in_the_future_names_a_changed_period_or_numbering() {
    let jobs = Jobs::start(&[]);
    jobs.number("--once-per 6h --zone Asia/Tokyo");
    for options in ["--once-per 15m", "--schedule */15_*_*_*_*"] {
        assert_exit(&jobs.run(options, "true"), 84, "period or numbering");
    }
}

#[test]
fn only_an_exact_repeat_is_silent() {
    let jobs = Jobs::start(&[]);
    assert_eq!([(); 2].map(|()| jobs.number("--once 42")), [Some(42), None]);
    let output = jobs.run("--once 41", "false");
    assert_exit(&output, 0, "number 41 is already done: 42 was recorded");
    assert!(stderr(&output).lines().count() == 1 && !stderr(&output).contains("forget"), "{output:?}");
    assert_eq!(jobs.number("--once 41 -q"), None);
}

#[test]
fn failures_are_counted_until_a_success() {
    for options in
        ["--once 7", "--once-per 1h --at 1772445600", "--schedule @hourly --zone UTC --at 1772445600"]
    {
        let jobs = Jobs::start(&[]);
        assert_eq!(stderr(&jobs.run(options, "exit 3")), "");
        assert_eq!(jobs.summary(), json!(["failed", 0, 1, "exit code 3"]));
        jobs.run(options, "kill -9 $$");
        assert_eq!(jobs.summary(), json!(["failed", 0, 2, "signal 9 (SIGKILL)"]));
        assert_exit(&jobs.command(options).arg("no-such-program").output().unwrap(), 127, "not found");
        assert_eq!(jobs.summary(), json!(["failed", 0, 3, "exit code 127"]));
        let mut run = jobs.spawn(options);
        run.signal(Signal::SIGTERM);
        assert_eq!(run.code(), Some(82));
        assert_eq!(jobs.summary(), json!(["failed", 0, 4, "stopped by a signal"]));
        let number = jobs.number(options);
        assert_eq!(jobs.summary(), json!(["ok", number, null, null]));
    }
}

#[test]
fn max_hold_is_a_failure_even_if_the_command_ignores_sigterm() {
    for script in ["sleep 60", "trap '' TERM; sleep 60"] {
        let jobs = Jobs::start(&[]);
        let output = jobs.run("--once 1 --max-hold 9 --grace 6", script);
        assert_exit(&output, 79, "--max-hold was reached");
        assert!(!stderr(&output).contains("may not be recorded"), "{output:?}");
        assert_eq!(jobs.entry()["failure"]["reason"], "stopped by --max-hold");
        assert_eq!(jobs.entry()["failure"]["count"], 1);
    }
}

#[test]
fn max_hold_is_no_failure_if_the_command_had_already_exited() {
    let jobs = Jobs::start(&[]);
    // The leftover is killed after 16 s, and half of the grace before the maximum hold has passed after 13 s.
    let options = "--once 1 --at-most-once --stop-leftovers --max-hold 20 --grace 14";
    assert_exit(&jobs.run(options, "trap '' TERM; (sleep 60; echo late) &"), 0, "");
    assert_eq!(jobs.summary(), json!(["ok", 1, null, null]));
}

#[test]
fn a_broken_lock_is_named_as_the_cause_of_a_failure() {
    let jobs = Jobs::start(&[]);
    let mut run = jobs.spawn("--once 1 --at-most-once --lease 18");
    let output = jobs.0.run(&["locks", "break", "--yes", "k"]);
    assert!(output.status.success(), "{output:?}");
    assert_eq!(run.code(), Some(79));
    let stderr = run.stderr();
    assert!(stderr.contains("number 1 failed (stopped as the lock was lost)"), "{stderr}");
    assert!(stderr.contains("may not be recorded: the lock is no longer held"), "{stderr}");
    assert_eq!(jobs.entry()["state"], "interrupted");
}

#[test]
fn an_at_most_once_run_ends_as_failed_ok_or_interrupted() {
    let jobs = Jobs::start(&[]);
    assert_exit(&jobs.run("--once 1 --at-most-once", "exit 3"), 3, "--at-most-once has used it");
    assert_eq!(jobs.summary(), json!(["failed", 1, 1, "exit code 3"]));
    assert_exit(&jobs.run("--once 1 --at-most-once", "true"), 0, "that at-most-once run did not succeed");
    assert_eq!(jobs.number("--once 2 --at-most-once"), Some(2));
    assert_eq!(jobs.summary(), json!(["ok", 2, null, null]));
    let run = jobs.spawn("--once 3 --at-most-once");
    assert_eq!(jobs.summary(), json!(["running", 3, null, null]));
    jobs.interrupt(&run);
    eventually("the job is interrupted", || jobs.entry()["state"] == "interrupted");
    let mut run = jobs.spawn("--once 4 --at-most-once");
    assert_eq!(jobs.summary(), json!(["running", 4, 1, "interrupted"]));
    run.signal(Signal::SIGTERM);
    assert_eq!(run.code(), Some(82));
    assert_eq!(jobs.summary(), json!(["failed", 4, 2, "stopped by a signal"]));
}

#[test]
fn a_first_run_that_dies_is_interrupted_and_has_a_due_time() {
    let jobs = Jobs::start(&[]);
    let run = jobs.spawn("--schedule @daily --zone UTC");
    assert_eq!((&jobs.entry()["state"], &jobs.entry()["problem"]), (&json!("running"), &Value::Null));
    jobs.interrupt(&run);
    eventually("the job is interrupted", || jobs.entry()["state"] == "interrupted");
    assert!(jobs.entry()["due"].as_i64() > Some(Timestamp::now().as_second()));
    assert_exit(&jobs.0.run(&["checkpoints", "clear", "k"]), 0, "");
    assert_exit(&jobs.0.run(&["checkpoints", "list", "--check", "--prefix", "k"]), 0, "");
    assert_exit(&jobs.0.run(&["checkpoints", "list", "--check", "--prefix", "kk"]), 75, "no checkpoints");
}

#[test]
fn a_trigger_long_after_its_record_is_not_skipped_in_silence() {
    let jobs = Jobs::start(&[]);
    let trigger = Timestamp::now().as_second() + 3600;
    // Its occurrence is in a later month, so it cannot come between the two triggers.
    let month = Timestamp::now().in_tz("UTC").unwrap().month() % 12 + 1;
    let schedule = format!("--schedule 0_0_15_{month}_* --zone UTC");
    assert_exit(&jobs.run(&schedule, "true"), 0, "long after its occurrence");
    assert_eq!(jobs.number(&schedule), None);
    let output = jobs.run(&format!("{schedule} --at {trigger}"), "false");
    for text in ["pass --force", "is not the scheduler's", "in the zone UTC"] {
        assert_exit(&output, 0, text);
    }
}

#[test]
fn a_trigger_long_after_its_occurrence_names_the_zone_unless_that_is_expected() {
    let jobs = Jobs::start(&[]);
    let now = Timestamp::now();
    let hour = (now.in_tz("Asia/Tokyo").unwrap().hour() + 18) % 24;
    let schedule = format!("--schedule 0_{hour}_*_*_* --zone Asia/Tokyo");
    let run = |options: &str| jobs.command(options).arg("false").output().unwrap();
    let output = run(&schedule);
    for text in [&format!("{hour:02}:00 in the zone Asia/Tokyo"), "--zone", "--at or --expect-next"] {
        assert_exit(&output, 1, text);
    }
    for options in [format!("{schedule} --at {now}"), format!("{schedule} --expect-next 26h")] {
        assert_eq!(stderr(&run(&options)), "", "{options}");
    }
    assert_eq!(stderr(&run("--schedule *_*_*_*_*")), "");
}

#[test]
fn a_due_run_is_silent_after_a_random_delay_but_not_in_the_next_zone() {
    let jobs = Jobs::start(&[]);
    for (minutes, warns) in [(12, false), (55, false), (59, true), (60, true)] {
        let occurrence = Timestamp::from_second(Timestamp::now().as_second() - minutes * 60).unwrap();
        let output =
            jobs.run(&format!("--schedule {} --zone UTC", occurrence.strftime("%M_%H_*_*_*")), "false");
        assert_eq!(
            (output.status.code(), !output.stderr.is_empty()),
            (Some(1), warns),
            "{minutes}: {output:?}"
        );
    }
}

#[test]
fn a_skipped_run_warns_from_59_minutes_after_its_occurrence_unless_that_is_expected() {
    let jobs = Jobs::start(&[]);
    let midnight = second("2026-03-02T00:00Z");
    let export = json!({"checkpoints": [{"key": "k", "number": midnight, "time": midnight + 300}]});
    let export = jobs.0.evidence.write("export", export.to_string());
    assert_exit(&jobs.0.run(&["checkpoints", "import", &export]), 0, "");
    let at = |time: &str| format!("--schedule @daily --zone UTC --at 2026-03-02T{time}Z");
    assert_eq!(jobs.number(&at("00:58:59")), None);
    assert_exit(&jobs.run(&at("00:59:00"), "false"), 0, "pass --force");
    for expectation in ["26h", "never"] {
        assert_eq!(jobs.number(&format!("{} --expect-next {expectation}", at("09:00:00"))), None);
    }
}

#[test]
fn a_job_that_shares_its_key_with_a_more_frequent_one_warns() {
    let jobs = Jobs::start(&[]);
    // The frequent job's due time follows the clock, so the rare one's next occurrence must be far from now.
    let start = Timestamp::now().in_tz("UTC").unwrap().start_of_day().unwrap();
    let at = format!("--at {}", start.timestamp());
    let yearly = format!("--schedule 0_0_{}_{}_* --zone UTC {at}", start.day(), start.month());
    let frequent = format!("--schedule */5_*_*_*_* {at}");
    assert!(jobs.number(&frequent).is_some());
    assert_eq!(jobs.number(&frequent), None);
    assert_exit(&jobs.run(&yearly, "false"), 0, "give each job its own key");
    assert_eq!(jobs.number(&format!("{yearly} --expect-next 400d")), None);
}

#[test]
fn a_forced_repeat_runs_under_the_lock_and_records_nothing() {
    let jobs = Jobs::start(&[]);
    assert_eq!(jobs.number("--once 2 --force"), Some(2));
    assert_eq!(jobs.summary(), json!(["ok", 2, null, null]));
    let recorded = jobs.entry();
    assert_eq!(jobs.number("--once 1 --force"), Some(1));
    let output = jobs.run("--once 2 --force --report -", "exit 3");
    assert_eq!((output.status.code(), stderr(&output)), (Some(3), String::new()));
    assert!(stdout(&output).contains(r#""result":"forced""#), "{output:?}");
    for (signal, code) in [(Signal::SIGTERM, Some(0)), (Signal::SIGKILL, None)] {
        let mut run = jobs.spawn("--once 2 --force");
        assert_eq!(jobs.run("--once 3", "true").status.code(), Some(75));
        run.signal(signal);
        assert_eq!(run.code(), code);
        jobs.wait_for_the_release();
    }
    for field in ["number", "token", "time", "failure", "state"] {
        assert_eq!(jobs.entry()[field], recorded[field], "{field}");
    }
    assert_exit(&jobs.run("--once 2 --force --at-most-once", "true"), 64, "cannot be used with");
    assert_exit(&jobs.run("--force", "true"), 64, "--schedule");
}

#[test]
fn the_monitor_records_the_failure_of_a_killed_run_before_it_releases() {
    for (options, number) in [("--once 2", 1), ("--once 2 --at-most-once", 2)] {
        let jobs = Jobs::start(&[]);
        jobs.number("--once 1");
        jobs.spawn(options).signal(Signal::SIGKILL);
        jobs.wait_for_the_release();
        assert_eq!(jobs.summary(), json!(["failed", number, 1, "ticketing run was killed"]));
    }
}

#[test]
fn a_signal_after_the_command_has_succeeded_does_not_undo_the_job() {
    let jobs = Jobs::start(&[]);
    for (number, signal) in (1..).zip([Signal::SIGTERM, Signal::SIGQUIT, Signal::SIGHUP]) {
        assert_eq!(jobs.signal_after_success(&format!("--once {number}"), signal), Some(0), "{signal}");
        assert_eq!(jobs.summary(), json!(["ok", number, null, null]));
    }
    // The exit code after SIGINT depends on whether the tests have a terminal.
    jobs.signal_after_success("--once 4 --at-most-once", Signal::SIGINT);
    assert_eq!(jobs.summary(), json!(["ok", 4, null, null]));
}

#[test]
fn the_monitor_records_the_success_of_a_killed_run_with_its_due_time() {
    let jobs = Jobs::start(&[]);
    let before = Timestamp::now().as_second();
    jobs.signal_after_success("--once 1 --expect-next 1h", Signal::SIGKILL);
    assert_eq!(jobs.summary(), json!(["ok", 1, null, null]));
    let counted_from = jobs.entry()["due"].as_i64().unwrap() - 3600;
    assert!((before..=Timestamp::now().as_second()).contains(&counted_from));

    jobs.signal_after_success("--once 2 --at-most-once", Signal::SIGKILL);
    assert_eq!(jobs.summary(), json!(["ok", 2, null, null]));
    assert_eq!(jobs.entry()["due"], Value::Null);

    jobs.signal_after_success("--schedule @daily --zone UTC --at 1772409600", Signal::SIGKILL);
    assert_eq!(jobs.summary(), json!(["ok", 1_772_409_600, null, null]));
    assert_eq!(jobs.entry()["due"].as_i64().unwrap() % 86_400, 3600);
}

#[test]
fn a_schedule_that_a_zone_changes_needs_one_on_every_host() {
    let jobs = Jobs::start(&[]);
    let run = |tz: &str, schedule: &str| {
        jobs.command(&format!("--schedule {schedule} -q")).env("TZ", tz).arg("false").output().unwrap()
    };
    assert_exit(
        &run("UTC", "30_4_*_*_*"),
        64,
        "the schedule `30 4 * * *` needs a time zone: pass --zone, the same on every host. An existing job keeps its \
         numbers only with the zone that its hosts have used. For a new job, use the scheduler's zone for a cron \
         trigger, and UTC for an interval",
    );
    // Some zones are 30 or 45 minutes off, and cron repeats only a wildcard's times when the clock is set back.
    for schedule in [
        "@hourly",
        "*/10_*_*_*_*",
        "*/30_*_*_*_*",
        "*/5_9-17_*_*_*",
        "*_*_*_*_1-5",
        "*_*_1_*_*",
        "*_*_*_1_*",
        "0-59_0-23_*_*_*",
    ] {
        for tz in ["Europe/London", "UTC"] {
            assert_exit(&run(tz, schedule), 64, "needs a time zone");
        }
    }
    assert_eq!(jobs.entry(), Value::Null);
    for schedule in ["*_*_*_*_*", "*/5_*_*_*_*", "*/15_*_*_*_*", "7,22,37,52_*_*_*_0-6"] {
        assert_exit(&run("Asia/Kathmandu", schedule), 1, "");
    }
}

/// Version 0.2.0 recorded these numbers without `--zone`, on hosts in UTC and in Asia/Kathmandu.
#[test]
fn a_schedule_keeps_the_numbers_that_it_had_with_the_local_zone() {
    for (schedule, at, recorded, interval) in [
        ("30_4_*_*_* --zone UTC", "2026-03-29T23:30Z", 1_774_758_600, 86_400),
        ("*/15_*_*_*_*", "2026-03-29T23:40Z", 1_774_827_000, 900),
    ] {
        let jobs = Jobs::start(&[]);
        jobs.number(&format!("--once {recorded}"));
        let trigger = |time| jobs.number(&format!("--schedule {schedule} --at {time}"));
        assert_eq!(trigger(second(at)), None);
        assert_eq!(trigger(second(at) + interval), Some(recorded + interval));
    }
}

#[test]
fn hosts_in_different_zones_run_the_manuals_crontab_once_a_day() {
    let manual = include_str!("../../../docs/once.md");
    let line = manual.lines().find(|line| line.starts_with("30 4 * * * ")).expect("the crontab");
    let (_, rest) = line.split_once(" run ").expect("the subcommand");
    let (options, _) = rest.split_once(" nightly-report ").expect("the key");
    let options = options.replace("'30 4 * * *'", "30_4_*_*_*");
    let jobs = Jobs::start(&[]);
    // The clocks change on the second day.
    for (day, offset) in [(28, "+01:00"), (29, "+02:00"), (30, "+02:00")] {
        let outputs = [("Europe/Berlin", offset), ("UTC", "Z")].map(|(tz, offset)| {
            let mut run = jobs.command(&format!("{options} --at 2026-03-{day}T04:30:00{offset}"));
            let output = run.env("TZ", tz).args(["echo", "ran"]).output().unwrap();
            assert_exit(&output, 0, "");
            stdout(&output)
        });
        assert_eq!(outputs, ["ran\n", ""]);
    }
}

#[test]
fn a_job_fails_if_its_background_work_is_stopped() {
    let jobs = Jobs::start(&[]);
    assert_exit(&jobs.run("--once 1 --grace 1", "(sleep 60; echo late) &"), 85, "left processes running");
    assert_eq!(jobs.summary(), json!(["failed", 0, 1, "background work was stopped"]));
    // SIGKILL comes as the hold ends, which is too late for a record.
    assert_exit(
        &jobs.run("--once 1 --max-hold 9 --grace 6", "trap '' TERM; (sleep 60; echo late) &"),
        79,
        "--max-hold",
    );
    assert_eq!(jobs.summary(), json!(["failed", 0, 2, "stopped by --max-hold"]));
    assert_eq!(stdout(&jobs.run("--once 1", "(sleep 3; echo late) &")), "late\n");
    assert_eq!(jobs.summary(), json!(["ok", 1, null, null]));
}

#[test]
fn the_monitor_records_whether_the_background_work_of_a_killed_run_finished() {
    let finished = json!(["ok", 1, null, null]);
    let stopped = json!(["failed", 0, 1, "background work was stopped"]);
    concurrently([(60, finished), (8, stopped)], |(grace, summary)| {
        let jobs = Jobs::start(&[]);
        let files = Evidence::new();
        let work = files.write("work", "");
        let mut command = jobs.command(&format!("--once 1 --grace {grace}"));
        command.args(["sh", "-c", &format!("while [ -e {work} ]; do sleep 0.1; done &")]);
        command.stderr(fs::File::create(files.path("log")).unwrap());
        let run = Running::spawn(command);
        assert!(files.line("log").contains("waiting for the processes"));
        run.signal(Signal::SIGKILL);
        if summary[0] == "ok" {
            fs::remove_file(&work).unwrap();
        }
        jobs.wait_for_the_release();
        assert_eq!(jobs.summary(), summary);
    });
}

#[test]
fn a_command_that_cannot_start_fails_without_using_its_number() {
    let jobs = Jobs::start(&[]);
    let files = &jobs.0.evidence;
    let plain = files.write("plain", "true\n");
    let cases = [
        (plain.clone(), 126, "Permission denied"),
        (files.text("state"), 126, "Permission denied"),
        (files.text("missing"), 127, "not found"),
        (jobs.executable("lost", "#!/no/such/shell\n"), 126, "interpreter /no/such/shell not found"),
        (jobs.executable("crlf", "#!/bin/sh\r\n"), 126, "interpreter /bin/sh\\u{d} not found"),
        (jobs.executable("indirect", &format!("#!{plain}\n")), 126, "Permission denied"),
        (jobs.executable("searched", "#!/usr/bin/env no-such-shell\n"), 127, "no-such-shell: not found"),
        (jobs.executable("words", "#!/usr/bin/env sh -e\n"), 126, "use `env -S sh -e`"),
        (jobs.executable("options", "#!/usr/bin/env -i\tsh \n"), 126, "as one argument"),
        (jobs.executable("variable", "#!/usr/bin/env A=1 sh\n"), 126, "as one argument"),
        (jobs.executable("marked", "\u{feff}#!/bin/sh\n"), 126, "byte order mark"),
        (jobs.executable("strict", "#!/bin/sh -e -u\n"), 126, "to the shell as one argument"),
    ];
    for (count, (program, code, message)) in (1..).zip(cases) {
        assert_exit(
            &jobs.command("--once 1 --at-most-once -q").arg(program).output().unwrap(),
            code,
            message,
        );
        assert_eq!(jobs.summary(), json!(["failed", 0, count, format!("exit code {code}")]));
    }
    // The search skips a file that it cannot execute.
    files.write("true", "");
    let mut run = jobs.command("--once 1 --at-most-once");
    let output = run.env("PATH", format!("{}:/usr/bin:/bin", files.text(""))).arg("true").output().unwrap();
    assert_exit(&output, 0, "");
    assert_eq!(jobs.summary(), json!(["ok", 1, null, null]));
    assert_exit(&jobs.command("--once 1 --at-most-once").arg(files.text("plain")).output().unwrap(), 0, "");
    let valid = [
        "/usr/bin/env -S sh -e",
        "/usr/bin/env -vS sh -e",
        "/usr/bin/env --split-string=sh -e",
        " /usr/bin/env  sh ",
    ];
    for (number, line) in (2..).zip(valid) {
        let script = jobs.executable(&format!("valid-{number}"), &format!("#!{line}\necho ran\n"));
        let output = jobs.command(&format!("--once {number} --at-most-once")).arg(script).output().unwrap();
        assert_eq!(stdout(&output), "ran\n", "{output:?}");
    }
}

#[test]
fn a_job_that_stops_becomes_overdue() {
    let jobs = Jobs::start(&[]);
    jobs.number("--once 1 --expect-next 1s");
    eventually("the job is overdue", || jobs.entry()["state"] == "overdue");
    jobs.number("--once 2 --expect-next 26h");
    let entry = jobs.entry();
    assert_eq!(entry["state"], "ok");
    assert_eq!(entry["due"], entry["time"].as_i64().unwrap() + 26 * 3600);
}

#[test]
fn a_schedule_stores_a_due_time_unless_told_otherwise() {
    let jobs = Jobs::start(&[]);
    let before = Timestamp::now().as_second();
    jobs.run("--schedule @daily --zone UTC --wait 90 --max-hold 2h", "false");
    let due = jobs.entry()["due"].as_i64().unwrap();
    assert!(due % 86_400 == 7290 && due > before && due < before + 2 * 86_400, "{due}");
    jobs.forget();
    jobs.number("--schedule @daily --zone UTC --at 1772445600 --at-most-once");
    assert_eq!(jobs.entry()["due"].as_i64().unwrap() % 86_400, 3600);
    jobs.number("--schedule @daily --zone UTC --expect-next never");
    assert_eq!(jobs.entry()["due"], Value::Null);
}

#[test]
fn an_older_server_runs_jobs_without_results_unless_a_due_time_is_required() {
    for (options, script, code) in [("--schedule @daily --zone UTC", "true", 0), ("--once 1", "exit 3", 3)] {
        let server = JobServer::start(|_, _| Answer::Confirm);
        let output = command(&server.address(), options).args(["sh", "-c", script]).output().unwrap();
        assert!(output.status.code() == Some(code) && !stderr(&output).contains("record"), "{output:?}");
    }
    let server = JobServer::start(|_, _| Answer::Confirm);
    let output = command(&server.address(), "--once 1 --expect-next 1h").arg("false").output().unwrap();
    assert_exit(&output, 78, "due times");
}

#[test]
fn the_conflict_code_does_not_cover_a_job_that_runs_nowhere() {
    let jobs = Jobs::start(&["--max-keys", "1"]);
    assert!(
        ticketing("acquire")
            .args(["-s", &jobs.0.server.address(), "other"])
            .output()
            .unwrap()
            .status
            .success()
    );
    assert_exit(&jobs.run("--schedule @daily --zone UTC -E 0", "true"), 75, "busy");
    assert_exit(&jobs.run("-n -E 0", "true"), 0, "busy");

    let jobs = Jobs::start(&[]);
    let reader =
        ticketing("acquire").args(["-s", &jobs.0.server.address(), "--shared", "k"]).output().unwrap();
    assert!(reader.status.success());
    assert_exit(&jobs.run("--once 1 -E 0", "true"), 75, "not acquired");
    stop(pid(&jobs.0.server.child));
    assert_exit(&jobs.run("--once 1 -E 0", "true"), 69, "not acquired");
}

#[test]
fn a_timeout_that_names_no_holder_is_not_running_elsewhere() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    thread::spawn(move || -> std::io::Result<()> {
        let mut stream = listener.accept()?.0;
        stream.write_all(format!("sha256 Tkt-Ext_AR{}\n", "A".repeat(33)).as_bytes())?;
        stream.read_exact(&mut [0; 47])?;
        let mut decoder = Decoder::<FromClient>::with_features(Features::CHECKPOINTS);
        let mut space = [0; 4096];
        while let len @ 1.. = stream.read(&mut space)? {
            let mut input = &space[..len];
            let mut output = Vec::new();
            while let Some(frame) = decoder.next(&mut input).unwrap() {
                match Request::parse(frame).unwrap().unwrap() {
                    request @ Request::Acquire(_) => Reply::TimedOut { id: request.id() }.encode(&mut output),
                    request => Reply::Pong { id: request.id() }.encode(&mut output),
                }
            }
            stream.write_all(&output)?;
        }
        Ok(())
    });
    let output = command(&address, "--once 1 -E 0 --report -").arg("true").output().unwrap();
    assert_exit(&output, 75, "timed out");
    assert!(stdout(&output).contains("\"result\":null"), "{output:?}");
}

#[test]
fn the_zone_variables_of_the_host_are_ignored() {
    let jobs = Jobs::start(&[]);
    for (options, number) in [
        ("--schedule @daily --zone UTC", "2026-03-02T00:00Z"),
        ("--schedule */5_*_*_*_*", "2026-03-02T20:00Z"),
        ("--once-per 1d --zone UTC", "2026-03-02T00:00Z"),
        ("--once-per 1h", "2026-03-02T20:00Z"),
    ] {
        for zone in ["Asia/Tokyo", "Mars/Olympus"] {
            let mut run = jobs.command(&format!("{options} --at 2026-03-02T20:00:00Z"));
            run.env("TZ", zone).env("CRON_TZ", zone).args(["sh", "-c", "printf $TICKETING_NUMBER; false"]);
            assert_eq!(stdout(&run.output().unwrap()), second(number).to_string(), "{options} in {zone}");
        }
    }
}

#[test]
fn zone_names_come_from_the_hosts_database_except_those_of_utc() {
    let jobs = Jobs::start(&[]);
    let run = |database: &Evidence, zone: &str| {
        let mut run = jobs.command(&format!("--once-per 1d --zone {zone} --at 2026-03-02T20:00:00Z"));
        run.env("TZDIR", database.path("")).args(["sh", "-c", "printf $TICKETING_NUMBER; false"]);
        run.output().unwrap()
    };
    // Docker's mount of /etc/localtime follows the link, and covers the file of UTC.
    let covered = Evidence::new();
    covered.write("Zulu", tokyo());
    covered.write("Japan", tokyo());
    assert_eq!(stdout(&run(&covered, "Zulu")), second("2026-03-02T00:00Z").to_string());
    assert_eq!(stdout(&run(&covered, "Japan")), second("2026-03-03T00:00Z").to_string());
    assert_exit(&run(&covered, "US/Eastern"), 64, "tzdata-legacy");
}

#[test]
#[ignore = "needs root, for a mount namespace"]
fn a_named_zone_needs_no_tzdata() {
    let jobs = Jobs::start(&[]);
    let job = jobs.command("--once-per 1d --zone Asia/Tokyo --at 2026-03-02T20:00:00Z");
    let mut unshare = Command::new("unshare");
    let script = "mount -t tmpfs tmpfs /etc && mount -t tmpfs tmpfs /usr/share && \"$@\"";
    unshare.args(["--mount", "sh", "-c", script, "sh"]).arg(job.get_program()).args(job.get_args());
    let output = unshare.args(["sh", "-c", "printf $TICKETING_NUMBER"]).output().unwrap();
    assert_eq!(stdout(&output), second("2026-03-03T00:00Z").to_string());
}

#[test]
fn invalid_schedules_and_due_times_are_rejected() {
    let jobs = Jobs::start(&[]);
    for (options, message) in [
        ("--schedule @reboot", "@reboot is not a time"),
        ("--schedule @every_1h", "--once-per"),
        ("--schedule @fortnightly", "@monthly"),
        ("--schedule 0_0_0_*_*_*", "but found 6"),
        ("--schedule _", "but found 0"),
        ("--schedule 0_0_30_2_*", "never occurs"),
        ("--schedule 60_0_*_*_*", "`60` is not a valid minute"),
        ("--schedule 0_22-2_*_*_*", "`22-2` is not a valid hour"),
        ("--schedule 0_0_*_*_sunday", "sun-sat"),
        ("--schedule */0_0_*_*_*", "`*/0` is not a valid minute"),
        ("--schedule 0_0_L_*_*", "do not support"),
        ("--schedule 0_0_*_*_5#2", "do not support"),
        ("--schedule TZ=UTC_0_0_*_*_*", "use --zone"),
        ("--schedule @daily --zone Mars/Olympus", "unknown time zone"),
        ("--schedule @daily --zone UTC --at 9999-01-01T00:00:00Z", "check --at"),
        ("--schedule @daily --zone UTC --at 5", "check --at"),
        ("--schedule @daily --once 1", "cannot be used with"),
        ("--schedule @daily --once-per 1d", "cannot be used with"),
        ("--schedule @daily --shared", "cannot be used with"),
        ("--expect-next 1h", "--schedule"),
        ("--once 1 --expect-next 0", "--expect-next: "),
        ("--once 1 --expect-next 1M", "months differ"),
    ] {
        assert_exit(&jobs.run(options, "true"), 64, message);
    }
    let output = ticketing("run")
        .args(["--schedule", "CRON_TZ=UTC @daily", "-s", &jobs.0.server.address(), "k", "true"])
        .output();
    assert_exit(&output.unwrap(), 64, "use --zone");
    assert_eq!(jobs.entry(), Value::Null);
}
