//! The operator's view of jobs (`JB-10` to `JB-13`).

use std::fs;
use std::process::Output;

use serde_json::{Value, json};

use super::{Job, offline, record, start};
use crate::frames::{Frames, field};
use crate::input::assert_exit;
use crate::operate::AdminServer;
use crate::support::{Evidence, eventually, stderr, stdout};

const SUCCESS: u8 = 0;
const START: u8 = 1;
const FAILURE: u8 = 2;
/// 2020-09-13T12:00:00Z.
const PAST: u64 = 1_599_998_400;
/// 2100-03-01T00:00:00Z.
const FUTURE: u64 = 4_107_542_400;

impl Job {
    fn hold(fixture: &AdminServer, key: &str) -> Self {
        Self::over(Frames::jobs(fixture.server.addresses[0]), key)
    }

    fn report(mut self, result: u8, number: u64, time: u64, due: u64) -> Self {
        let numbers = [number, time, due].map(u64::to_be_bytes).concat();
        let reason = field(if result == FAILURE { "exit code 3\u{1b}" } else { "" });
        let (op, _) =
            self.frames.call(b'J', &[&self.request, &self.token, &[result], &numbers, &self.key, &reason]);
        assert_eq!(op, b'J');
        self
    }

    fn release(self) {
        self.finish(0).unwrap();
    }
}

fn run(fixture: &AdminServer, arguments: &[&str]) -> Output {
    fixture.run(&[&["checkpoints"], arguments].concat())
}

fn import(fixture: &AdminServer, entries: &Value) -> Output {
    run(
        fixture,
        &["import", &fixture.evidence.write("import", json!({ "checkpoints": entries }).to_string())],
    )
}

/// Returns the lines of stdout with single spaces.
fn rows(output: &Output) -> Vec<String> {
    stdout(output).lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect()
}

fn keys(page: &Value) -> Vec<&str> {
    page["checkpoints"].as_array().unwrap().iter().map(|entry| entry["key"].as_str().unwrap()).collect()
}

/// Records a job in each state, and returns the hold of the one that is running.
fn record_each_state(fixture: &AdminServer) -> Job {
    let hold = |key| Job::hold(fixture, key);
    hold("a-ok").report(SUCCESS, PAST, PAST + 5, FUTURE).release();
    hold("failed").report(SUCCESS, 1, PAST, 0).release();
    for number in [2, 3] {
        hold("failed").report(START, number, PAST + 60, 0).report(FAILURE, number, PAST + 61, 0).release();
    }
    hold("interrupted").report(START, 1, PAST, 0).release();
    hold("overdue").report(FAILURE, 1, PAST, PAST + 3600).release();
    hold("b-running").report(START, 2_026_122_701, PAST, 0)
}

#[test]
fn listings_show_each_state_and_a_failed_at_most_once_run_is_no_success() {
    let files = Evidence::new();
    let fixture = start(&files.text("state"), &[]);
    let _running = record_each_state(&fixture);
    let checked = run(&fixture, &["list", "--check"]);
    assert_exit(&checked, 75, "3 jobs have problems");
    assert_eq!(
        rows(&checked),
        [
            "STATE LAST SUCCESS DUE NUMBER KEY LABEL",
            r"failed 2020-09-13T12:00:00Z - 3 failed host\u{a}1",
            r"2 failures, last 2020-09-13T12:01:01Z on host\u{a}1: exit code 3\u{1b}",
            r"interrupted never - 1 interrupted host\u{a}1",
            r"no result from the run started 2020-09-13T12:00:00Z on host\u{a}1",
            "overdue never 2020-09-13T13:00:00Z 0 overdue",
            r"1 failure, last 2020-09-13T12:00:00Z on host\u{a}1: exit code 3\u{1b}",
            r"ok 2020-09-13T12:00:05Z 2100-03-01T00:00:00Z 2020-09-13T12:00:00 a-ok host\u{a}1",
            r"running never - 2026122701 b-running host\u{a}1",
            r"no result from the run started 2020-09-13T12:00:00Z on host\u{a}1",
        ]
    );

    let piped = run(&fixture, &["list"]);
    assert_exit(&piped, 0, "failed: failed; 2 failures, last 2020-09-13T12:01:01Z");
    assert_eq!(stderr(&piped).lines().count(), 3);
    assert_eq!(
        rows(&piped)[..2],
        ["LAST RUN NUMBER KEY LABEL", r"2020-09-13T12:00:05Z 1599998400 a-ok host\u{a}1"]
    );

    let listed = stdout(&run(&fixture, &["list", "--json"]));
    let entries: Vec<Value> = listed.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let states: Vec<_> = entries.iter().map(|entry| entry["state"].as_str().unwrap()).collect();
    assert_eq!(states, ["ok", "running", "failed", "interrupted", "overdue"]);
    assert_eq!(fixture.json("/api/checkpoints")["checkpoints"], json!(entries));
    assert_eq!(entries[2]["last_success"], PAST);
    assert_eq!(entries[2]["time"], PAST + 60);
}

#[test]
fn a_problem_outlasts_a_retry_until_a_success_or_clear() {
    let files = Evidence::new();
    let fixture = start(&files.text("state"), &[]);
    record_each_state(&fixture).report(SUCCESS, 2_026_122_701, PAST, 0).release();
    for key in ["failed", "interrupted"] {
        let retry = Job::hold(&fixture, key);
        let checked = run(&fixture, &["list", "--check", "--json", "--prefix", key]);
        assert_exit(&checked, 75, "1 job has a problem");
        assert!(stdout(&checked).contains(&format!(r#""state":"running","problem":"{key}""#)));
        assert_exit(&run(&fixture, &["clear", key]), 75, "is held");
        retry.release();
    }
    Job::hold(&fixture, "overdue").report(SUCCESS, 1, PAST, FUTURE).release();
    assert_exit(&run(&fixture, &["clear", "fail"]), 75, "fail has no checkpoint");
    let cleared = run(&fixture, &["clear", "failed", "--reason", "retired"]);
    assert_eq!(stdout(&cleared), "failed: cleared; the number is still 3\n");
    assert_exit(&run(&fixture, &["clear", "interrupted"]), 0, "");
    eventually("the log line", || {
        let log = fixture.evidence.read("log");
        log.lines().any(|line| line.contains("checkpoint cleared by an operator") && line.contains("retired"))
    });
    drop(fixture);
    let checked = run(&start(&files.text("state"), &[]), &["list", "--check"]);
    assert_exit(&checked, 0, "");
    assert_eq!(rows(&checked)[3], r"ok 2020-09-13T12:00:00Z - 3 failed host\u{a}1");
}

#[test]
fn results_survive_an_export_and_an_import() {
    let files = Evidence::new();
    let fixture = start(&files.text("state"), &[]);
    let _running = record_each_state(&fixture);
    let export = stdout(&run(&fixture, &["export"]));
    assert_eq!(export, stdout(&offline("export", &files.text("state"), &[])));
    let mut expected: Value = serde_json::from_str(&export).unwrap();
    assert_eq!(expected["checkpoints"][4]["failure"]["count"], 1);
    for entry in expected["checkpoints"].as_array_mut().unwrap() {
        for path in ["/token", "/failure/token"] {
            if let Some(token) = entry.pointer_mut(path) {
                *token = json!(0);
            }
        }
    }
    let file = files.write("export", export);
    assert_exit(&run(&start(&files.text("online"), &[]), &["import", &file]), 0, "");
    assert_exit(&offline("import", &files.text("offline"), &[&file]), 0, "");
    for state in ["online", "offline"] {
        let again = stdout(&offline("export", &files.text(state), &[]));
        assert_eq!(serde_json::from_str::<Value>(&again).unwrap(), expected, "{state}");
    }
}

#[test]
fn an_import_names_an_invalid_result() {
    let files = Evidence::new();
    let fixture = start(&files.text("state"), &[]);
    let long = "x".repeat(129);
    for (name, value, message) in [
        ("due", json!(1_u64 << 53), "`due` must be at most"),
        ("last_success", json!(1_u64 << 53), "`last_success` must be at most"),
        ("last_success", json!(1), "need a number above 0"),
        ("started", json!(true), "need a number above 0"),
        ("failure", json!({ "count": 0 }), "nonzero"),
        ("failure", json!({ "count": 1, "time": 1_u64 << 53 }), "`failure.time` must be at most"),
        ("failure", json!({ "count": 1, "label": long }), "`failure.label` has 129 bytes"),
        ("failure", json!({ "count": 1, "reason": long }), "`failure.reason` has 129 bytes"),
    ] {
        assert_exit(&import(&fixture, &json!([{ "key": "job", "number": 0, name: value }])), 64, message);
    }
}

#[test]
fn problems_come_first_across_pages_and_in_the_metrics() {
    let files = Evidence::new();
    let fixture = start(&files.text("state"), &[]);
    let healthy = (0..2100).map(|job| json!({ "key": format!("a{job:04}"), "number": 1, "time": PAST }));
    assert_exit(&import(&fixture, &healthy.collect()), 0, "");
    Job::hold(&fixture, "z\"\\\u{1b}").report(FAILURE, 1, PAST, 0).release();
    assert_eq!(rows(&run(&fixture, &["list", "--check"]))[1], r#"failed never - 0 z"\\u{1b}"#);
    let problems = fixture.json("/api/checkpoints?problem=true&limit=1");
    assert_eq!(keys(&problems), ["z\"\\\u{1b}"]);
    assert_eq!(problems["next"], Value::Null);
    assert_eq!(keys(&fixture.json("/api/checkpoints?problem=false&after=a2098")), ["a2099"]);
    assert_eq!(fixture.get("/api/checkpoints?problem=yes").0, 400);

    let assert_metrics = |samples: &[&str]| {
        let (_, page) = fixture.get("/metrics");
        for sample in samples {
            assert!(page.lines().any(|line| line == *sample), "{sample}");
        }
        for name in ["ticketing_job_state{", "ticketing_job_last_success_timestamp_seconds{"] {
            assert_eq!(page.matches(name).count(), 1000);
        }
    };
    assert_metrics(&[
        r#"ticketing_jobs{state="ok"} 2100"#,
        r#"ticketing_jobs{state="failed"} 1"#,
        r#"ticketing_job_state{key="z\"\\\\u{1b}",state="failed",problem="failed"} 1"#,
        r#"ticketing_job_state{key="a0998",state="ok",problem=""} 1"#,
        r#"ticketing_job_last_success_timestamp_seconds{key="a0000"} 1599998400"#,
        "ticketing_job_problems_unlisted 0",
    ]);
    let late = (0..1002).map(|job| json!({ "key": format!("b{job:04}"), "number": 1, "due": PAST }));
    assert_exit(&import(&fixture, &late.collect()), 0, "");
    assert_metrics(&[r#"ticketing_jobs{state="overdue"} 1002"#, "ticketing_job_problems_unlisted 3"]);
}

#[test]
fn a_number_that_cannot_be_saved_is_not_listed_or_exported() {
    let files = Evidence::new();
    let fixture = start(&files.text("state"), &[]);
    // Not even root can write the store's temporary file now.
    fs::create_dir(files.path("state/checkpoints.new")).unwrap();
    assert_eq!(record(&fixture.server, "unsaved", 7), Err("I".to_owned()));
    for (command, code) in [(&["list"][..], 0), (&["list", "--check"], 74), (&["export"], 0)] {
        let output = run(&fixture, command);
        assert!(!stdout(&output).contains("unsaved"), "{}", stdout(&output));
        assert_exit(&output, code, "cannot save checkpoints");
    }
    fs::remove_dir(files.path("state/checkpoints.new")).unwrap();
    eventually("the store recovers", || run(&fixture, &["list", "--check"]).status.success());
    assert!(stdout(&run(&fixture, &["export"])).contains(r#""key":"unsaved","number":7"#));
}
