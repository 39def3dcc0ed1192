//! Runs batches of seeds and reports failures.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::ops::{ControlFlow, Range};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use super::app::OUTCOMES;
use super::marks::MARKS;
use super::oracle::{Violation, Watch};
use super::plan::{Fault, MIN_CLIENTS, MIN_FAULTS, MIN_OPERATIONS, Plan};
use super::run::{Report, run};
use super::shrink::shrink;
use super::world::Transport;

/// The maximum number of runs spent on shrinking a failing plan.
const SHRINKING_TRIES: usize = 600;

pub(crate) type Tally = BTreeMap<&'static str, u64>;

/// Runs a plan, and reports a panic as a violation.
pub(crate) fn run_catching_panics(plan: &Plan, transport: &Transport, watch: Watch) -> Report {
    catch_unwind(AssertUnwindSafe(|| run(plan, transport.clone(), watch))).unwrap_or_else(|panic| {
        let texts = (panic.downcast_ref::<String>().cloned(), panic.downcast_ref::<&str>().copied());
        let what = texts.0.unwrap_or_else(|| texts.1.unwrap_or("a panic without a text").into());
        Report {
            violation: Some(Violation { at: plan.setting.end, invariant: "no panic", what }),
            tally: Tally::new(),
            trace: String::new(),
        }
    })
}

/// Runs the seeds in parallel, in any order, until `see` returns `Break`.
pub(crate) fn run_each(
    seeds: Range<u64>,
    transport: &Transport,
    watch: Watch,
    see: impl Fn(&Plan, Report) -> ControlFlow<()> + Sync,
) {
    let next = AtomicU64::new(seeds.start);
    let work = || {
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if !seeds.contains(&seed) {
                return;
            }
            let plan = Plan::over(seed, transport);
            if see(&plan, run_catching_panics(&plan, transport, watch)).is_break() {
                next.store(seeds.end, Ordering::Relaxed);
            }
        }
    };
    thread::scope(|scope| {
        let threads = thread::available_parallelism().map_or(1, usize::from);
        (0..threads).for_each(|_| _ = scope.spawn(work));
    });
}

/// Runs all the seeds and returns how often each outcome and fault occurred.
///
/// # Panics
/// Panics on the first violation, printing the shrunk plan and the command that reproduces it.
pub(crate) fn run_all(seeds: Range<u64>, transport: &Transport) -> Tally {
    let results = Mutex::new((Tally::new(), None));
    run_each(seeds, transport, Watch::default(), |plan, Report { violation, tally, .. }| {
        let failure = match violation {
            Some(violation) => Some(describe(plan, &violation, transport)),
            None => activity_shortfall(plan, &tally)
                .map(|what| format!("seed {} has too little activity: {what}", plan.seed)),
        };
        let mut results = results.lock().expect("not poisoned");
        for (what, count) in tally {
            *results.0.entry(what).or_default() += count;
        }
        let Some(failure) = failure else { return ControlFlow::Continue(()) };
        results.1.get_or_insert(failure);
        ControlFlow::Break(())
    });
    let (tally, failure) = results.into_inner().expect("not poisoned");
    if let Some(failure) = failure {
        panic!("{failure}");
    }
    tally
}

/// Asserts that every outcome, fault kind and coverage mark occurred.
pub(crate) fn assert_coverage(tally: &Tally) {
    let kinds = OUTCOMES.iter().chain(&Fault::KINDS).chain(&MARKS);
    let missing: Vec<_> = kinds.filter(|kind| !tally.contains_key(**kind)).collect();
    assert!(missing.is_empty(), "these never occurred: {missing:?}, in {tally:#?}");
}

/// Describes the shortfall if a run has too few clients, operations or faults.
fn activity_shortfall(plan: &Plan, tally: &Tally) -> Option<String> {
    let of = |kinds: &[&str]| kinds.iter().filter_map(|kind| tally.get(kind)).sum::<u64>() as usize;
    let counts = [plan.setting.clients.len(), of(&["operations"]), of(&Fault::KINDS)];
    let least = [MIN_CLIENTS, MIN_OPERATIONS, MIN_FAULTS];
    let is_rich = counts.iter().zip(&least).all(|(count, least)| count >= least);
    (!is_rich).then(|| format!("clients, operations, faults: {counts:?}, at least {least:?}"))
}

/// Formats a violation with its shrunk plan and the command that reproduces it.
fn describe(plan: &Plan, violation: &Violation, transport: &Transport) -> String {
    let fails = |smaller: &Plan| {
        run_catching_panics(smaller, transport, Watch::default())
            .violation
            .is_some_and(|found| found.invariant == violation.invariant)
    };
    let kept = shrink(plan, SHRINKING_TRIES, fails);
    let smallest = plan.only(&kept);
    let found = run_catching_panics(&smallest, transport, Watch::default()).violation;
    let mut text = format!("seed {} violated an invariant: {violation:#?}\n", plan.seed);
    writeln!(text, "{} of its {} actions are enough:", kept.len(), plan.actions.len()).expect("a string");
    for (number, (at, action)) in kept.iter().zip(&smallest.actions) {
        writeln!(text, "{number:>5} {:>12.6} {action:?}", at.as_secs_f64()).expect("a string");
    }
    let only = kept.iter().map(usize::to_string).collect::<Vec<_>>().join(",");
    let (seed, tls) = (plan.seed, if transport.is_tls() { "SIM_TLS=1 " } else { "" });
    let cluster = if transport.is_clustered { "SIM_CLUSTER=1 " } else { "" };
    let extended = if transport.is_extended { "SIM_EXTENDED=1 " } else { "" };
    write!(
        text,
        "they lead to: {found:#?}\nagain, with a trace:\n\
         {tls}{cluster}{extended}SIM_SEED={seed} SIM_ONLY={only} cargo test -p ticketing-proto --test sim -- --nocapture chosen_seed"
    )
    .expect("a string");
    text
}
