//! Mutation tests of the client suite. The correct model passes every case, and each mutant fails exactly the
//! cases listed for it.

mod client;
mod expected;
mod fault;
mod http;
mod incoming;
mod require;
mod shim;
#[path = "../support/mod.rs"]
mod support;
mod tls;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use expected::{FAULT_TABLE, FAULTS, IDLE, LEGAL, LONG, QUICK};
use fault::Fault;
use support::{check_all, check_staggered, seed};
use ticketing_conformance::case::{Level, Outcome};
use ticketing_conformance::client::Suite;
use ticketing_conformance::report;
use ticketing_conformance::select::Selection;

/// The number of mutants tested concurrently.
const CONCURRENCY: usize = 8;
/// The number of concurrent quick cases per mutant. It can be high, because the cases are mostly idle
/// threads.
const CASE_CONCURRENCY: usize = 40;
/// The timeout for an expected event. It is short, because mutants often trigger it.
const TIMEOUT: Duration = Duration::from_secs(4);
/// The tokens of this seed contain no LF byte.
const SEED_WITHOUT_LF: u64 = 0x1122_3344_5566_7700;

/// Serializes the tests that run many clients, because scheduling delays can hide timing bugs.
static MACHINE: Mutex<()> = Mutex::new(());

#[test]
#[ignore = "runs the whole suite against every client mutant"]
fn each_client_mutant_fails_exactly_its_cases() {
    let _machine = MACHINE.lock().unwrap_or_else(PoisonError::into_inner);
    check_staggered(FAULTS, CONCURRENCY, Duration::from_millis(1500), |&(fault, cases)| {
        // The fault table overlaps most other cases.
        let has_table = fault == Fault::None || LEGAL.contains(&fault);
        let skipped = if has_table { Vec::new() } else { vec!["client/faults/".to_owned()] };
        check_mutant(fault, cases, Selection { skipped, ..Selection::default() })
    });
}

#[test]
fn legal_choices_fail_only_should_cases() {
    let cases = ticketing_conformance::client::cases();
    for (fault, failing) in FAULTS.iter().filter(|(fault, _)| LEGAL.contains(fault)) {
        for case in cases.iter().filter(|case| failing.contains(&case.id)) {
            assert_eq!(case.level, Level::Should, "{fault:?} fails {}", case.id);
        }
    }
}

#[test]
#[ignore = "waits for the 5 s after a close"]
fn a_closed_client_may_stay_connected_for_5_s() {
    let selection = Selection { prefixes: vec!["CC-6".to_owned()], ..Selection::default() };
    let report = Suite::new(|| shim::launch(Fault::LingersAfterClose)).seed(seed()).select(selection).run();
    assert!(report.is_success(), "{report}");
}

#[test]
#[ignore = "waits for the setup to time out"]
fn setup_error_says_that_a_client_must_connect_when_it_is_opened() {
    let report = Suite::new(|| shim::launch(Fault::NeverConnects)).timeout(Duration::from_secs(1)).run();
    let error = report.setup_error.unwrap();
    assert!(error.contains("connects when it is opened, without waiting for its first call"), "{error}");
}

#[test]
#[ignore = "some mutants are detected only by a timeout"]
fn the_fault_table_detects_its_mutants() {
    let _machine = MACHINE.lock().unwrap_or_else(PoisonError::into_inner);
    check_all(FAULT_TABLE, |&(fault, case)| {
        check_mutant(fault, &[case], Selection { prefixes: vec![case.to_owned()], ..Selection::default() })
    });
}

#[test]
fn a_retry_does_not_erase_an_overstated_validity() {
    let launched = AtomicUsize::new(0);
    // The first client is for the setup, and the second for the first attempt.
    let launch = move || match launched.fetch_add(1, Ordering::Relaxed) {
        1 => shim::launch(Fault::LeaseFromTheGrant),
        _ => shim::launch(Fault::None),
    };
    let case = "client/durations/valid-from-the-send";
    let selection = Selection { prefixes: vec![case.to_owned()], ..Selection::default() };
    let report = Suite::new(launch).seed(seed()).select(selection).run();
    assert_eq!(report.failed_ids(), [case], "{report}");
}

#[test]
fn sampled_mutants_fail_cases_that_a_correct_client_passes() {
    check_all(QUICK, |&(fault, case)| {
        let selection = Selection { prefixes: vec![case.to_owned()], ..Selection::default() };
        check_mutant(Fault::None, &[], selection.clone()).or_else(|| check_mutant(fault, &[case], selection))
    });
}

#[test]
#[ignore = "takes over a minute"]
fn slow_mutants_are_detected() {
    let selection =
        Selection { prefixes: vec!["client/slow/".to_owned()], long: true, ..Selection::default() };
    check_all(LONG, |&(fault, cases)| check_mutant(fault, cases, selection.clone()));
}

/// Runs the suite against a mutant. Returns a description of the mismatch unless exactly `cases` fail.
fn check_mutant(fault: Fault, cases: &[&str], selection: Selection) -> Option<String> {
    // The mutant that scans headers for LF would fail unrelated cases if a token had that byte.
    let seed = if fault == Fault::LooksForLfInHeaders { SEED_WITHOUT_LF } else { seed() };
    check_suite(
        &format!("{fault:?}"),
        || Suite::new(move || shim::launch(fault)).seed(seed),
        cases,
        selection,
    )
}

/// Like [`check_mutant`], for any suite.
fn check_suite(
    name: &str,
    suite: impl Fn() -> Suite,
    cases: &[&str],
    mut selection: Selection,
) -> Option<String> {
    let mut failed = BTreeSet::new();
    let mut text = String::new();
    let mut has_started = true;
    let mut inconclusive = Vec::new();
    let expected = BTreeSet::from_iter(cases.iter().copied());
    // Scheduling delays can make a case inconclusive or hide a small timing bug. Rerun such cases with less
    // concurrency.
    for at_once in [CASE_CONCURRENCY, 4, 1, 1, 1] {
        let suite = suite().timeout(TIMEOUT).at_once(at_once);
        let report = suite.subject(name).select(selection.clone()).run();
        text += &report::text(&report);
        has_started &= report.setup_error.is_none();
        let (again, known): (Vec<_>, Vec<_>) =
            report.failed().partition(|case| matches!(case.outcome, Outcome::Inconclusive(_)));
        failed.extend(known.iter().map(|case| case.info.id));
        inconclusive = again.iter().map(|case| case.info.id).collect();
        let undetected = expected.difference(&failed).chain(&inconclusive);
        selection.prefixes = undetected.map(|&id| id.to_owned()).collect();
        if selection.prefixes.is_empty() {
            break;
        }
        println!("{name}: retrying {:?}", selection.prefixes);
    }
    if failed == expected && has_started && inconclusive.is_empty() {
        return None;
    }
    let undetected: Vec<_> = expected.difference(&failed).collect();
    let unexpected: Vec<_> = failed.difference(&expected).collect();
    Some(format!(
        "{text}{name}: {undetected:?} should have failed, {unexpected:?} should have passed, and {inconclusive:?} were inconclusive"
    ))
}

/// Every case that checks for the absence of an action must also check that the client works.
#[test]
#[ignore = "waits for every case to time out"]
fn a_client_that_does_nothing_passes_no_case() {
    let _machine = MACHINE.lock().unwrap_or_else(PoisonError::into_inner);
    check_all(IDLE, |&fault| {
        let launched = AtomicUsize::new(0);
        let launch = move || match launched.fetch_add(1, Ordering::Relaxed) {
            // The first client must be correct, so that setup succeeds.
            0 => shim::launch(Fault::None),
            _ => shim::launch(fault),
        };
        let report = Suite::new(launch).seed(seed()).timeout(Duration::from_secs(1)).at_once(200).run();
        assert_eq!(report.setup_error, None, "{fault:?}: setup uses a correct client");
        let passed = report.cases.iter().filter(|case| case.outcome == Outcome::Passed);
        let passed: Vec<_> = passed.map(|case| case.info.id).collect();
        (!passed.is_empty()).then(|| format!("{fault:?} passed {passed:#?}"))
    });
}
