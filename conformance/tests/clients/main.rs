//! The suite for clients, tested: a client that is right passes every case, and each of many that are broken in one way
//! fails exactly the cases named for it.

mod client;
mod expected;
mod fault;
mod incoming;
mod shim;
#[path = "../support/mod.rs"]
mod support;
mod tls;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use expected::{FAULTS, IDLE, LONG, QUICK};
use fault::Fault;
use support::{check_all, check_staggered};
use ticketing_conformance::case::Outcome;
use ticketing_conformance::client::Suite;
use ticketing_conformance::report;
use ticketing_conformance::select::Selection;

/// How many clients are judged at once.
const AT_ONCE: usize = 8;
/// Of each, so many cases at once besides the slow ones: they are threads, which wait nearly all the time.
const CASES_AT_ONCE: usize = 40;
/// How long a case waits for what has to come: here it often does not.
const PATIENCE: Duration = Duration::from_secs(4);

/// What judges many clients at once does so one after the other: where a machine is late, some faults cannot be seen.
static MACHINE: Mutex<()> = Mutex::new(());

#[test]
#[ignore = "runs the whole suite against every client mutant"]
fn each_fault_is_failed_by_exactly_its_cases() {
    let _machine = MACHINE.lock().unwrap_or_else(PoisonError::into_inner);
    check_staggered(FAULTS, AT_ONCE, Duration::from_millis(1500), |&(fault, cases)| {
        judge(fault, cases, Selection::default())
    });
}

#[test]
fn sampled_mutants_fail_cases_that_a_correct_client_passes() {
    check_all(QUICK, |&(fault, case)| {
        let selection = Selection { prefixes: vec![case.to_owned()], ..Selection::default() };
        judge(Fault::None, &[], selection.clone()).or_else(|| judge(fault, &[case], selection))
    });
}

#[test]
#[ignore = "takes over a minute"]
fn what_takes_a_minute_is_seen() {
    let selection =
        Selection { prefixes: vec!["client/slow/".to_owned()], long: true, ..Selection::default() };
    check_all(LONG, |&(fault, cases)| judge(fault, cases, selection.clone()));
}

/// What is wrong about the suite's judgement of a client, if anything.
fn judge(fault: Fault, cases: &[&str], mut selection: Selection) -> Option<String> {
    let mut failed = BTreeSet::new();
    let mut text = String::new();
    let mut has_started = true;
    let mut inconclusive = Vec::new();
    let expected = BTreeSet::from_iter(cases.iter().copied());
    // Where this machine was late itself, a case may have told nothing yet, or not have seen what is wrong by a moment.
    for at_once in [CASES_AT_ONCE, 4, 1, 1, 1] {
        // No byte of a token is a line feed, which fails a client that looks for one in headers wherever it is granted something.
        let suite = Suite::new(move || shim::launch(fault)).seed(0x1122_3344_5566_7700);
        let suite = suite.timeout(PATIENCE).at_once(at_once);
        let report = suite.subject(format!("{fault:?}")).select(selection.clone()).run();
        text += &report::text(&report);
        has_started &= report.setup_error.is_none();
        let (again, known): (Vec<_>, Vec<_>) =
            report.failed().partition(|case| matches!(case.outcome, Outcome::Inconclusive(_)));
        failed.extend(known.iter().map(|case| case.info.id));
        inconclusive = again.iter().map(|case| case.info.id).collect();
        let unseen = expected.difference(&failed).chain(&inconclusive);
        selection.prefixes = unseen.map(|&id| id.to_owned()).collect();
        if selection.prefixes.is_empty() {
            break;
        }
        println!("{fault:?}: {:?} are judged again", selection.prefixes);
    }
    if failed == expected && has_started && inconclusive.is_empty() {
        return None;
    }
    let unseen: Vec<_> = expected.difference(&failed).collect();
    let unfounded: Vec<_> = failed.difference(&expected).collect();
    Some(format!(
        "{text}{fault:?}: {unseen:?} should have failed, {unfounded:?} should have passed, and {inconclusive:?} told nothing"
    ))
}

/// What a client does not do has to be seen beside something that it does: one that does nothing of a kind passes no case.
#[test]
#[ignore = "waits for every case to time out"]
fn a_client_that_does_nothing_passes_no_case() {
    let _machine = MACHINE.lock().unwrap_or_else(PoisonError::into_inner);
    check_all(IDLE, |&fault| {
        let launched = AtomicUsize::new(0);
        let launch = move || match launched.fetch_add(1, Ordering::Relaxed) {
            // Else there would be nothing to judge.
            0 => shim::launch(Fault::None),
            _ => shim::launch(fault),
        };
        let report = Suite::new(launch).timeout(Duration::from_secs(1)).at_once(200).run();
        assert_eq!(report.setup_error, None, "{fault:?}: the first client is right");
        let passed = report.cases.iter().filter(|case| case.outcome == Outcome::Passed);
        let passed: Vec<_> = passed.map(|case| case.info.id).collect();
        (!passed.is_empty()).then(|| format!("{fault:?} passed {passed:#?}"))
    });
}
