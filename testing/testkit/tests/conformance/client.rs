//! Runs the conformance suite against each adapter's client, with the shim on a thread of this process.

use ticketing_conformance::Feature;
use ticketing_conformance::case::Outcome;
use ticketing_conformance::client::{Shim, Suite};
use ticketing_conformance::report::{self, CaseReport};
use ticketing_conformance::select::Selection;
use ticketing_testkit::adapter::Adapter;
use ticketing_testkit::{on_each_adapter, process, shim};

on_each_adapter! {
    the_client_passes_the_quick_cases,
    #[ignore = "waits for 10 s protocol timeouts"]
    the_client_passes_every_case,
    #[ignore = "takes over a minute"]
    the_client_passes_the_long_cases,
}

/// The number of concurrent cases, excluding slow ones.
const CONCURRENCY: usize = 64;

fn the_client_passes_every_case(adapter: Adapter) {
    passes(adapter, Selection::default());
}

fn the_client_passes_the_quick_cases(adapter: Adapter) {
    passes(adapter, Selection { quick: true, ..Selection::default() });
}

fn the_client_passes_the_long_cases(adapter: Adapter) {
    passes(adapter, Selection { prefixes: vec!["client/slow/".into()], long: true, ..Selection::default() });
}

fn passes(adapter: Adapter, selection: Selection) {
    process::raise_open_file_limit();
    let launch = move || {
        Shim::on_thread(move |commands, answers| {
            shim::serve(adapter, commands, answers).expect("every command is supported");
        })
    };
    let suite = Suite::new(launch).strict(true).require([Feature::Extension, Feature::Sharing]);
    let report = suite.seed(crate::conformance::seed()).at_once(CONCURRENCY).select(selection).run();
    assert!(report.is_success(), "{}", report::text(&report));
    let has_passed = |case: &CaseReport| match &case.outcome {
        Outcome::Passed => true,
        // Only Linux lets the suite observe connection attempts to an unresponsive address.
        Outcome::NotRun(_) => {
            case.info.id == "client/connections/3-s-for-an-address" && !cfg!(target_os = "linux")
        }
        _ => false,
    };
    assert!(report.cases.iter().all(has_passed), "{}", report::text(&report));
}
