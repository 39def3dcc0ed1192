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
use support::{check_all, check_staggered, seed};
use ticketing_conformance::case::Outcome;
use ticketing_conformance::report::Report;
use ticketing_conformance::select::Selection;
use ticketing_conformance::server::{Suite, Wire, tcp};

/// How many mutants are tested concurrently. Under more load, a slightly late timeout goes undetected.
const CONCURRENCY: usize = 7;

fn run_suite(fault: Option<Fault>, selection: Selection) -> Report {
    let server = Running::start(fault);
    let [text, v3, t2] = server.addresses;
    Suite::new(move || tcp(text))
        .also(Wire::V3, move || tcp(v3))
        .also(Wire::T2, move || tcp(t2))
        .subject(format!("{fault:?}"))
        .secret(SECRET)
        .seed(seed())
        .strict(true)
        .select(selection)
        .run()
}

fn v3_and_t2(quick: bool) -> Selection {
    Selection { prefixes: vec!["v3/".to_owned(), "t2/".to_owned()], quick, ..Selection::default() }
}

#[test]
#[ignore = "waits for the 10 s handshake timeout"]
fn correct_server_passes_every_case() {
    let report = run_suite(None, v3_and_t2(false));
    assert!(report.cases.iter().all(|case| case.outcome == Outcome::Passed), "{report}");
    assert!(report.is_success());
}

#[test]
#[ignore = "runs all V3 and T2 cases against every mutant"]
fn each_server_mutant_fails_exactly_its_cases() {
    check_staggered(EXPECTED, CONCURRENCY, Duration::from_millis(400), |&(fault, expected)| {
        let report = run_suite(Some(fault), v3_and_t2(!expected.contains(&"v3/silence")));
        let failed = report.failed_ids();
        (failed != expected).then(|| format!("{fault:?} failed {failed:#?}\n{report}"))
    });
}

#[test]
fn sampled_mutants_fail_cases_that_a_correct_server_passes() {
    let mutants = [
        (Fault::FixedNonce, "v3/fresh-nonces"),
        (Fault::RejectsSilently, "v3/wrong-proof"),
        (Fault::ReleasesParts, "v3/set-has-one-token"),
        (Fault::SendsAuthFailed, "t2/wrong-response"),
        (Fault::RejectsOwner0, "t2/grant-and-release"),
        (Fault::SeparateTablePerWire, "t2/token-is-good-elsewhere"),
    ];
    check_all(&mutants, |&(fault, case)| {
        let selection = Selection { prefixes: vec![case.to_owned()], ..Selection::default() };
        let (correct, mutant) = (run_suite(None, selection.clone()), run_suite(Some(fault), selection));
        (!correct.is_success() || mutant.failed_ids() != [case]).then(|| format!("{correct}{mutant}"))
    });
}

/// A server that supports only one variant is tested with only that variant's cases.
#[test]
fn variant_cases_run_only_with_a_connector() {
    let server = Running::start(None);
    let [_, v3, _] = server.addresses;
    let suite = || Suite::over(Wire::V3, move || tcp(v3)).secret(SECRET).seed(seed());
    let report = suite().select(Selection { quick: true, ..Selection::default() }).run();
    assert!(report.is_success(), "{report}");
    assert!(report.cases.iter().all(|case| case.info.id.starts_with("v3/")), "{report}");
    let report = suite().select(Selection { prefixes: vec!["t2/".to_owned()], ..Selection::default() }).run();
    assert!(report.cases.iter().all(|case| matches!(case.outcome, Outcome::NotRun(_))), "{report}");
}
