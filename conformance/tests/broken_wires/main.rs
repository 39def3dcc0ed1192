//! Mutation tests of the V3 and T2 cases. The correct model passes every case, and each mutant fails exactly
//! the cases listed for it.

mod connection;
mod fault;
mod server;
#[path = "../support/mod.rs"]
mod support;
mod table;

use std::time::Duration;

use fault::{EXPECTED, Fault};
use server::{Running, SECRET};
use support::{check_all, check_staggered};
use ticketing_conformance::case::Outcome;
use ticketing_conformance::report::Report;
use ticketing_conformance::select::Selection;
use ticketing_conformance::server::{Suite, Wire, tcp};

/// How many mutants are tested concurrently. Under more load, a slightly late timeout goes undetected.
const AT_ONCE: usize = 7;

fn judge(fault: Option<Fault>, selection: Selection) -> Report {
    let server = Running::start(fault);
    let [text, v3, t2] = server.addresses;
    Suite::new(move || tcp(text))
        .also(Wire::V3, move || tcp(v3))
        .also(Wire::T2, move || tcp(t2))
        .subject(format!("{fault:?}"))
        .secret(SECRET)
        .select(selection)
        .run()
}

fn of_both_wires(quick: bool) -> Selection {
    Selection { prefixes: vec!["v3/".to_owned(), "t2/".to_owned()], quick, ..Selection::default() }
}

#[test]
#[ignore = "waits for the 10 s handshake timeout"]
fn a_server_that_is_right_passes_every_case() {
    let report = judge(None, of_both_wires(false));
    assert!(report.cases.iter().all(|case| case.outcome == Outcome::Passed), "{report}");
    assert!(report.is_success());
}

#[test]
#[ignore = "runs all V3 and T2 cases against every mutant"]
fn each_broken_server_fails_exactly_the_cases_about_its_fault() {
    check_staggered(EXPECTED, AT_ONCE, Duration::from_millis(400), |&(fault, expected)| {
        let report = judge(Some(fault), of_both_wires(!expected.contains(&"v3/silence")));
        let failed = report.failed_ids();
        (failed != expected).then(|| format!("{fault:?} failed {failed:#?}\n{report}"))
    });
}

#[test]
fn sampled_mutants_fail_cases_that_a_correct_server_passes() {
    let mutants = [
        (Fault::FixedNonce, "v3/fresh-nonces"),
        (Fault::RefusesSilently, "v3/wrong-proof"),
        (Fault::ReleasesParts, "v3/set-has-one-token"),
        (Fault::SaysThatTheResponseIsWrong, "t2/wrong-response"),
        (Fault::Owner0IsWrong, "t2/grant-and-release"),
        (Fault::LocksOfEachWire, "t2/token-is-good-elsewhere"),
    ];
    check_all(&mutants, |&(fault, case)| {
        let selection = Selection { prefixes: vec![case.to_owned()], ..Selection::default() };
        let (correct, mutant) = (judge(None, selection.clone()), judge(Some(fault), selection));
        (!correct.is_success() || mutant.failed_ids() != [case]).then(|| format!("{correct}{mutant}"))
    });
}

/// A server that supports only one variant is tested with only that variant's cases.
#[test]
fn the_cases_of_a_wire_run_where_it_is_spoken() {
    let server = Running::start(None);
    let [_, v3, _] = server.addresses;
    let suite = || Suite::over(Wire::V3, move || tcp(v3)).secret(SECRET);
    let report = suite().select(Selection { quick: true, ..Selection::default() }).run();
    assert!(report.is_success(), "{report}");
    assert!(report.cases.iter().all(|case| case.info.id.starts_with("v3/")), "{report}");
    let report = suite().select(Selection { prefixes: vec!["t2/".to_owned()], ..Selection::default() }).run();
    assert!(report.cases.iter().all(|case| matches!(case.outcome, Outcome::NotRun(_))), "{report}");
}
