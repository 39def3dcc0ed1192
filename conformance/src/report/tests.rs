use std::time::Instant;

use super::*;
use crate::case::{Case, Failure};
use crate::transcript::Transcript;

fn report(outcomes: &[(Level, Outcome)]) -> Report {
    let case = |(index, (level, outcome)): (usize, &(Level, Outcome))| {
        let id = ["a/first", "a/second", "b/third"][index];
        let case = Case::<()>::new(id, &["FR-1"], "It is <right>.", |()| Ok(()));
        let case = if *level == Level::Should { case.should() } else { case };
        let transcript = Transcript::new();
        transcript.sent("C1", b"A\n", "half an \x1b acquire");
        CaseReport { transcript: transcript.lines(), ..CaseReport::new(case.info(), outcome.clone()) }
    };
    Report {
        subject: "a \"server\"".to_owned(),
        setup_error: None,
        cases: outcomes.iter().enumerate().map(case).collect(),
        stale_gaps: Vec::new(),
        seed: 1,
    }
}

fn failure() -> Failure {
    Failure { got: "this & that".to_owned(), right: vec!["one".to_owned(), "two".to_owned()] }
}

/// U01
#[test]
fn success_requires_a_pass_and_no_must_failure() {
    use Level::{Must, Should};
    let passed = (Must, Outcome::Passed);
    let not_run = (Must, Outcome::NotRun("no limits".to_owned()));
    let gap = (Must, Outcome::KnownGap { reason: "soon".to_owned(), failure: failure() });
    assert!(report(&[passed.clone(), not_run.clone(), gap.clone()]).is_success());
    assert!(report(&[passed.clone(), (Should, Outcome::Failed(failure()))]).is_success());
    assert!(!report(&[passed.clone(), (Must, Outcome::Failed(failure()))]).is_success());
    assert!(!report(&[passed.clone(), (Must, Outcome::Inconclusive(failure()))]).is_success());
    assert!(!report(&[]).is_success());
    assert!(!report(&[not_run, gap]).is_success());
    let down = Report { setup_error: Some("down".to_owned()), ..report(&[]) };
    assert!(!down.is_success());
    assert_eq!(down.exit_code(), 3);
    let stale = Report { stale_gaps: vec!["a/*".to_owned()], ..report(&[passed]) };
    assert!(!stale.is_success());
    assert_eq!(stale.exit_code(), 1);
}

fn three() -> Report {
    report(&[
        (Level::Must, Outcome::Passed),
        (Level::Must, Outcome::Failed(failure())),
        (Level::Should, Outcome::Failed(failure())),
    ])
}

/// U05
#[test]
fn json_lists_every_case_and_matches_the_exit_code() {
    let value: serde_json::Value = serde_json::from_str(&json(&three())).unwrap();
    assert_eq!(value["success"], false);
    assert_eq!(value["cases"][0]["outcome"], "passed");
    assert_eq!(value["cases"][1]["id"], "a/second");
    assert_eq!(value["cases"][1]["failure"]["right"][1], "two");
    assert_eq!(value["cases"][1]["transcript"][0]["hex"], "41 0a");
    assert_eq!(value["cases"][2]["level"], "should");
}

/// U01, U05
#[test]
fn junit_reports_only_must_failures_as_failures() {
    let xml = junit(&three());
    assert!(
        xml.contains(
            r#"<testsuite name="a &quot;server&quot;" tests="3" failures="1" errors="0" skipped="1""#
        )
    );
    assert!(xml.contains(r#"<failure type="failed" message="this &amp; that">FR-1: It is &lt;right&gt;."#));
    assert!(xml.contains("half an \u{fffd} acquire"));
    assert!(xml.contains(r#"<testcase classname="b" name="b/third" time="0.000"><skipped message="SHOULD"#));
}

/// Three cases, of which two failed in different ways.
fn two_failures() -> Report {
    let other = Failure { got: "nothing".to_owned(), right: vec!["R".to_owned()] };
    report(&[
        (Level::Must, Outcome::Passed),
        (Level::Must, Outcome::Failed(failure())),
        (Level::Should, Outcome::Failed(other)),
    ])
}

#[test]
fn text_lists_summaries_before_details() {
    let text = text(&two_failures());
    let first =
        "FAILED a/second: this & that; expected: one, or: two\nFAILED b/third: nothing; expected: R\n\n";
    assert!(text.starts_with(first), "{text}");
    for part in ["FAILED a/second: this & that", "    It is <right>. (MUST, FR-1)", "41 0a"] {
        assert!(text[first.len()..].contains(part), "no `{part}` in:\n{text}");
    }
    assert!(!text.contains("a/first"));
    assert!(text.ends_with("1 passed, 2 failed (1 of them only SHOULD) (seed 1)\n"), "{text}");
}

#[test]
fn identical_failures_are_grouped() {
    let text = text(&three());
    assert!(text.starts_with("FAILED a/second and 1 more: this & that"), "{text}");
    assert!(text.contains("    Same failure in: b/third\n"), "{text}");
    assert_eq!(text.matches("41 0a").count(), 1, "{text}");
}

#[test]
fn the_handshake_is_shown_once() {
    let mut report = two_failures();
    for case in &mut report.cases {
        let transcript = Transcript::new();
        transcript.event("C1", "connected");
        transcript.received(Instant::now(), "C1", b"sha256 x\n", "a challenge");
        transcript.event("C2", "connected");
        transcript.event("C1", "responds");
        transcript.authenticated("C1");
        transcript.event("C1", "goes on");
        case.transcript = transcript.lines();
    }
    let text = text(&report);
    let (first, second) = text.split_once("FAILED b/third: nothing; expected: R\n    It").unwrap();
    assert!(first.contains("C1 <- a challenge") && first.contains("C1 -- responds"), "{text}");
    assert!(!second.contains("a challenge") && !second.contains("C1 -- responds"), "{text}");
    let order = ["C2 -- connected", "C1 -- connected and authenticated, as above", "C1 -- goes on"];
    let found: Vec<_> = order.iter().map(|part| second.find(part).expect(part)).collect();
    assert!(found.is_sorted(), "{text}");
}

#[test]
fn text_shows_the_tail_of_a_long_transcript() {
    let mut report = three();
    let transcript = Transcript::new();
    (0..100).for_each(|number| transcript.event("C1", format!("event {number}")));
    report.cases[1].transcript = transcript.lines();
    let text = text(&report);
    assert!(
        text.contains("... 76 earlier lines") && !text.contains("event 75\n") && text.contains("event 76\n")
    );
}

#[test]
fn retry_of_a_passing_case_appears_in_every_format() {
    let mut report = report(&[(Level::Must, Outcome::Passed)]);
    report.cases[0].transcript.insert(0, Line::retry(&failure()));
    assert_eq!(
        text(&report),
        "retried: a/first: this & that; expected: one, or: two\n\
         a \"server\": 1 passed, 0 failed, 1 retried (seed 1)\n"
    );
    let value: serde_json::Value = serde_json::from_str(&json(&report)).unwrap();
    assert_eq!(value["cases"][0]["retries"][0], "this & that; expected: one, or: two");
    assert!(
        junit(&report).contains("<system-out>retried: this &amp; that; expected: one, or: two</system-out>")
    );
}

#[test]
fn strict_junit_reports_should_failures_as_failures() {
    let mut report = three();
    report.cases[2].info.is_strict = true;
    assert!(junit(&report).contains(r#"failures="2" errors="0" skipped="0""#));
}

#[test]
fn setup_error_appears_in_every_format() {
    let report = Report { setup_error: Some("connection refused".to_owned()), ..report(&[]) };
    assert_eq!(text(&report), "cannot test a \"server\": connection refused\n");
    assert!(
        junit(&report)
            .contains(r#"<testcase classname="run" name="set-up"><error message="connection refused"/>"#)
    );
    assert!(json(&report).contains(r#""setup_error": "connection refused""#));
}

#[test]
fn run_without_a_pass_fails_in_every_format() {
    let not_run = (Level::Must, Outcome::NotRun("no limits".to_owned()));
    for outcomes in [&[][..], &[not_run], &[(Level::Should, Outcome::Failed(failure()))]] {
        let report = report(outcomes);
        let xml = junit(&report);
        assert!(xml.contains(r#"errors="1""#) && xml.contains(r#"<error message="no case passed"#), "{xml}");
        assert!(text(&report).contains("FAILED: no case passed"), "{report}");
        assert!(json(&report).contains(r#""success": false"#));
    }
}
