//! The core simulation detects each of its mutants within the listed number of seeds.

extern crate ticketing_planted as ticketing_proto;

#[path = "../../../ticketing-proto/tests/sim/engine/mod.rs"]
#[expect(dead_code, unused_imports, reason = "the tests of the core use all of it")]
mod engine;
#[path = "../../../ticketing-proto/tests/sim/holders/mod.rs"]
mod holders;
#[path = "../../support/src/scopes/mod.rs"]
mod scopes;

use std::ops::ControlFlow;
use std::panic;
use std::sync::Mutex;

use engine::batch::run_each;
use engine::{Transport, Watch};
use ticketing_planted::MISMATCHES;
use ticketing_planted::bugs::{BUGS, REPLICATED};
use ticketing_planted::extended::EXTENDED;
use ticketing_planted::holders::HOLDERS;
use ticketing_planted::modelled::MODELLED;
use ticketing_planted::planted::plant;
use ticketing_planted::planting::Bug;
use ticketing_planted::scopes::SCOPES;

/// The number of seeds that must pass without a mutant.
const CONTROL_SEEDS: u64 = 100;

#[test]
fn every_mutant_matches_the_source() {
    assert!(MISMATCHES.is_empty(), "update the mutants in planted/src to match the core: {MISMATCHES:#?}");
}

/// Describes a violation in the first `seeds` seeds, if any. The server's counters are checked only at the
/// end of a run.
fn find(bug: Option<usize>, seeds: u64, transport: &Transport) -> Option<String> {
    let found = Mutex::new(None);
    plant(bug);
    let watch = Watch { is_traced: false, hides_counters: true };
    run_each(0..seeds, transport, watch, |plan, report| {
        let Some(violation) = report.violation else { return ControlFlow::Continue(()) };
        let text = format!("seed {}, {}: {}", plan.seed, violation.invariant, violation.what);
        *found.lock().expect("not poisoned") = Some(text);
        ControlFlow::Break(())
    });
    plant(None);
    found.into_inner().expect("not poisoned")
}

#[test]
#[ignore = "mutation testing: .ci/full mutants"]
fn the_simulation_detects_every_mutant() {
    assert!(BUGS.len() >= 12);
    // One test, because the active mutant is global.
    let first_extended = BUGS.len() + REPLICATED.len();
    let first_scoped = first_extended + EXTENDED.len() + MODELLED.len();
    find_in_holders(first_scoped + SCOPES.len());
    let extended = (first_scoped..).zip(SCOPES).chain((first_extended..).zip(EXTENDED));
    find_all(extended, &Transport { is_extended: true, ..Transport::default() });
    find_all(BUGS.iter().enumerate(), &Transport::default());
}

/// Requires each mutant to violate the invariant that its name begins with. It may violate others in other seeds.
fn find_in_holders(first: usize) {
    let mut missed = Vec::new();
    for (number, bug) in (first..).zip(HOLDERS) {
        let (invariant, _) = bug.name.split_once(':').expect("the name begins with an invariant");
        plant(Some(number));
        let seed =
            (0..bug.within).find(|&seed| holders::run(seed).is_err_and(|text| text.starts_with(invariant)));
        plant(None);
        println!("{}: seed {seed:?}", bug.name);
        missed.extend(seed.is_none().then_some(bug.name));
    }
    assert!(missed.is_empty(), "not detected: {missed:#?}");
    assert_eq!(
        (0..CONTROL_SEEDS).find_map(|seed| holders::run(seed).err()),
        None,
        "a violation without a mutant"
    );
}

fn find_all(bugs: impl Iterator<Item = (usize, &'static Bug)>, transport: &Transport) {
    // Some mutants panic, which the simulation reports as a violation.
    panic::set_hook(Box::new(|_| {}));
    let found = bugs.map(|(number, bug)| (bug, find(Some(number), bug.within, transport)));
    let found: Vec<(&Bug, _)> = found.collect();
    let none = find(None, CONTROL_SEEDS, transport);
    let _ = panic::take_hook();
    for (bug, found) in &found {
        println!("{}: {}", bug.name, found.as_deref().unwrap_or("not found"));
    }
    let missed: Vec<_> = found.iter().filter(|(_, found)| found.is_none()).map(|(bug, _)| bug.name).collect();
    assert!(missed.is_empty(), "not detected: {missed:#?}");
    assert_eq!(none, None, "a violation without a mutant");
}
