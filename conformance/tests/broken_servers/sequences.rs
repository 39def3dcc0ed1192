//! Generated sequences detect mutants without a case for each, and shrink their failures.

use ticketing_conformance::case::Outcome;
use ticketing_conformance::select::Selection;
use ticketing_conformance::transcript::Direction;

use crate::fault::Fault;
use crate::run_suite;
use crate::support::check_all;

/// Runs `sequences/base` against each mutant, and checks the most requests in the failure's transcript.
fn assert_shrunk(mutants: &[(Fault, usize)]) {
    check_all(mutants, |&(fault, max_requests)| {
        let selection = Selection { prefixes: vec!["sequences/base".to_owned()], ..Selection::default() };
        let report = run_suite(Some(fault), selection);
        let case = &report.cases[0];
        let requests = case.transcript.iter().filter(|line| line.direction == Direction::Sent).count();
        let seed = format!("seed {}", report.seed);
        let is_reported = matches!(&case.outcome, Outcome::Failed(failure) if failure.got.contains(&seed));
        (!is_reported || requests > max_requests).then(|| format!("{fault:?}, {requests} requests\n{report}"))
    });
}

#[test]
fn failures_are_shrunk() {
    assert_shrunk(&[
        (Fault::ReleasesWithoutToken, 16),
        (Fault::ServesLastFirst, 16),
        (Fault::ReleasesTwice, 16),
    ]);
}

#[test]
#[ignore = "waits for leases to expire in every replay"]
fn timing_failures_are_detected() {
    check_all(&[Fault::ExpiresEarly, Fault::ExpiresLate, Fault::TimesOutEarly], |&fault| {
        let selection = Selection { prefixes: vec!["sequences/base".to_owned()], ..Selection::default() };
        let report = run_suite(Some(fault), selection);
        (!report.cases[0].is_failed()).then(|| format!("{fault:?}\n{report}"))
    });
}
