//! Mutation tests of the HTTP client cases. The correct model passes every case, and every case detects a
//! mutant.

mod batch;
mod calls;
mod fault;
mod once;
mod shim;
mod ticket;
mod transport;

use std::sync::PoisonError;
use std::time::Duration;

use fault::{FAULTS, Fault};
use ticketing_conformance::case::Level;
use ticketing_conformance::client::{self, Suite};
use ticketing_conformance::select::Selection;

use crate::support::{check_all, check_staggered, seed};
use crate::{MACHINE, check_suite};

fn check(fault: Fault, failing: &[&str]) -> Option<String> {
    let prefixes = failing.iter().map(|&id| id.to_owned()).collect();
    let suite = || Suite::http(move || shim::launch(fault)).seed(seed());
    check_suite(&format!("{fault:?}"), suite, failing, Selection { prefixes, ..Selection::default() })
}

#[test]
fn a_correct_client_passes_every_case() {
    // The model has a thread for each call, and the fault cases make hundreds.
    let _machine = MACHINE.lock().unwrap_or_else(PoisonError::into_inner);
    for fault in [Fault::None, Fault::Batches] {
        check_all(&[fault], |&fault| check(fault, &[]));
    }
}

#[test]
#[ignore = "runs the MUST cases against each legal choice"]
fn legal_choices_pass_every_must_case() {
    let _machine = MACHINE.lock().unwrap_or_else(PoisonError::into_inner);
    let must = client::http_cases().into_iter().filter(|case| case.level == Level::Must);
    let selection =
        Selection { prefixes: must.map(|case| case.id.to_owned()).collect(), ..Selection::default() };
    for fault in [Fault::OmitsThePosition, Fault::IgnoresWaited, Fault::KeepsAMargin, Fault::RenewsNearTheEnd]
    {
        let suite = || Suite::http(move || shim::launch(fault)).seed(seed());
        check_all(&[fault], |fault| check_suite(&format!("{fault:?}"), suite, &[], selection.clone()));
    }
}

#[test]
fn every_case_has_a_mutant() {
    for case in client::http_cases() {
        assert!(FAULTS.iter().any(|(_, cases)| cases.contains(&case.id)), "{}", case.id);
    }
}

#[test]
#[ignore = "waits for many cases to time out"]
fn each_mutant_fails_its_cases() {
    let _machine = MACHINE.lock().unwrap_or_else(PoisonError::into_inner);
    check_staggered(FAULTS, 16, Duration::from_millis(100), |&(fault, cases)| check(fault, cases));
}
