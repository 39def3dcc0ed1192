//! Generated sequences detect mutants without a case for each, and shrink their failures.

use ticketing_conformance::case::Outcome;
use ticketing_conformance::report::Report;
use ticketing_conformance::select::Selection;
use ticketing_conformance::server::{Limits, Suite, tcp};
use ticketing_conformance::transcript::Direction;

use crate::fault::Fault;
use crate::model::{Running, SECRET};
use crate::support::check_all;

/// The most requests in a shrunk transcript, including sentinels.
const MAX_REQUESTS: usize = 16;

fn run_sequences(fault: Fault) -> Report {
    let server = Running::start(Some(fault), Limits::default());
    let address = server.address;
    let selection = Selection { prefixes: vec!["sequences/base".to_owned()], ..Selection::default() };
    Suite::new(move || tcp(address)).secret(SECRET).seed(1).select(selection).run()
}

/// Returns whether the case failed, and its failure names the seed and this clause.
fn violates(report: &Report, clause: &str) -> bool {
    let Outcome::Failed(failure) = &report.cases[0].outcome else { return false };
    failure.got.ends_with("seed 1)") && failure.right.iter().any(|right| right.contains(clause))
}

#[test]
fn failures_are_shrunk() {
    let mutants = [
        (Fault::ReleasesWithoutToken, "OP-5"),
        (Fault::ReleasesTwice, "OP-5"),
        (Fault::ServesLastFirst, "OP-"),
    ];
    check_all(&mutants, |&(fault, clause)| {
        let report = run_sequences(fault);
        let requests =
            report.cases[0].transcript.iter().filter(|line| line.direction == Direction::Sent).count();
        let is_expected = violates(&report, clause) && requests <= MAX_REQUESTS;
        (!is_expected).then(|| format!("{fault:?}, {requests} requests\n{report}"))
    });
}

#[test]
#[ignore = "waits for leases to expire in every replay"]
fn early_deadlines_are_detected() {
    check_all(&[(Fault::ExpiresEarly, "OP-"), (Fault::TimesOutEarly, "OP-3")], |&(fault, clause)| {
        let report = run_sequences(fault);
        (!violates(&report, clause)).then(|| format!("{fault:?}\n{report}"))
    });
}
