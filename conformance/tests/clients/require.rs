//! Tests of how the suite reads a shim's response to `require`.

use std::assert_matches;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use ticketing_conformance::Feature;
use ticketing_conformance::case::Outcome;
use ticketing_conformance::client::{Launch, Suite};
use ticketing_conformance::select::Selection;

use crate::fault::Fault;
use crate::shim;
use crate::support::seed;

/// Returns a suite that runs one case.
fn suite(case: &str, launch: impl Launch + 'static) -> Suite {
    let selection = Selection { prefixes: vec![case.to_owned()], ..Selection::default() };
    Suite::new(launch).seed(seed()).timeout(Duration::from_secs(1)).select(selection)
}

/// Returns a launcher whose client with this number has `fault`. The first client is for the setup.
fn launcher(number: usize, fault: Fault, others: Fault) -> impl Launch {
    let launched = AtomicUsize::new(0);
    move || shim::launch(if launched.fetch_add(1, Ordering::Relaxed) == number { fault } else { others })
}

#[test]
fn a_thread_that_exits_does_not_support_the_feature() {
    let report = suite("client/extension/base-server", || shim::launch(Fault::None)).run();
    assert_matches!(report.cases[0].outcome, Outcome::NotRun(_), "{report}");
}

#[test]
fn a_late_response_is_retried() {
    let launch = launcher(1, Fault::IgnoresRequire, Fault::None);
    let report = suite("client/extension/base-server", launch).run();
    assert_ne!(report.cases[0].retries().count(), 0, "{report}");
}

#[test]
fn a_late_check_of_a_required_feature_is_retried() {
    let launch = launcher(2, Fault::IgnoresRequire, Fault::ClaimsEveryFeature);
    let report = suite("client/certainty/busy", launch).require([Feature::Extension]).run();
    assert_eq!(report.exit_code(), 0, "{report}");
}
