//! Generated sequences of operations, checked against a model of the specification.
//!
//! A [`Session`] sends the steps that a [`Generator`] chooses and records a [trace]. It then [searches](search)
//! for an order of requests, expiries and timeouts in which the [model] gives exactly the recorded replies.

mod connection;
mod generate;
mod model;
mod record;
mod search;
mod session;
mod shrink;
mod situation;
mod step;
#[cfg(test)]
mod tests;
mod trace;

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use super::context::CaseContext;
use crate::case::{Case, Failure, Stop, Verdict};
use crate::wire::extended::{CHECKPOINTS, EXTENSION, JOBS, SHARING};
use generate::Generator;
use session::{Counterexample, Session};
use shrink::Shrinker;
use situation::Coverage;

/// How long a case generates steps at most.
const GENERATION_TIME: Duration = Duration::from_secs(18);
/// How long a case runs at most, including the shrinking of a failure.
const CASE_TIME: Duration = Duration::from_secs(40);

pub(super) const CASES: &[Case<CaseContext>] = &[
    Case::new(
        "sequences/base",
        &["FI-6", "OP-1", "OP-2", "OP-3", "OP-4", "OP-5", "OP-6", "OP-7", "OP-8", "OP-9"],
        "Generated sequences of acquires, releases, disconnects and expiries get only replies that the \
         model allows.",
        |context| {
            Campaign { features: 0, untimed: 15, timed_workers: 2, timed: 2, replays: 400 }.run(context)
        },
    )
    .slow(),
    Case::new(
        "sequences/extension",
        &[
            "XF-2", "XA-1", "XA-2", "XA-3", "XA-4", "XA-5", "XA-6", "XA-7", "XA-8", "XS-1", "XS-2", "XS-3",
            "XR-1",
        ],
        "Generated sequences with copies, renewals, cancels, withdrawals and key sets get only replies \
         that the model allows.",
        |context| {
            Campaign { features: EXTENSION, untimed: 50, timed_workers: 5, timed: 2, replays: 400 }
                .run(context)
        },
    )
    .slow(),
    Case::new(
        "sequences/sharing",
        &[
            "SH-2", "SH-3", "SH-4", "SH-5", "SH-6", "SH-9", "SH-12", "SH-13", "WA-1", "WA-2", "WA-5", "WA-6",
            "WA-7",
        ],
        "Generated sequences with limits, queries and watches get only replies that the model allows.",
        |context| {
            Campaign { features: EXTENSION | SHARING, untimed: 50, timed_workers: 4, timed: 2, replays: 400 }
                .run(context)
        },
    )
    .slow(),
    Case::new(
        "sequences/checkpoints",
        &["CP-1", "CP-2", "CP-8", "JB-15"],
        "Generated sequences with advances, and with reports if the server offers jobs, get only replies \
         that the model allows.",
        checkpoints,
    )
    .slow(),
];

/// Each sequence and each replay leaves a checkpoint, so there are few.
fn checkpoints(context: &mut CaseContext) -> Verdict {
    let offered = [SHARING, JOBS].into_iter().filter(|&feature| context.settings().offers(feature));
    let features = offered.fold(EXTENSION | CHECKPOINTS, |features, feature| features | feature);
    Campaign { features, untimed: 4, timed_workers: 1, timed: 1, replays: 40 }.run(context)
}

/// The sequences of one case.
struct Campaign {
    features: u16,
    /// The number of sequences without pauses. They run one at a time, which bounds the load.
    untimed: usize,
    /// The number of sequences with pauses that run concurrently.
    timed_workers: usize,
    /// The number of sequences for each of those workers.
    timed: usize,
    /// The most replays for shrinking a failure.
    replays: usize,
}

impl Campaign {
    fn run(&self, context: &CaseContext) -> Verdict {
        let start = Instant::now();
        let has_stopped = AtomicBool::new(false);
        let grants = AtomicUsize::new(0);
        let is_running = || !has_stopped.load(Ordering::Relaxed) && start.elapsed() < GENERATION_TIME;
        let work = |worker: usize| {
            let settings = context.settings();
            // A retry runs the same sequences, so it cannot hide a lease that always ends late.
            let mut seeds =
                fastrand::Rng::with_seed(settings.seed ^ (u64::from(self.features) << 8 | worker as u64));
            let mut coverage = Coverage::default();
            for _ in 0..if worker == 0 { self.untimed } else { self.timed } {
                let mut generator =
                    Generator::new(seeds.u64(..), self.features, worker > 0, settings.tolerance);
                let session = Session::new(context, generator.selections, start + CASE_TIME);
                match session
                    .run(|session| is_running().then(|| generator.next(session, &mut coverage)).flatten())
                {
                    Ok(count) => grants.fetch_add(count, Ordering::Relaxed),
                    Err(counterexample) => {
                        has_stopped.store(true, Ordering::Relaxed);
                        return Some(counterexample);
                    }
                };
            }
            None
        };
        let worst = thread::scope(|scope| {
            let workers: Vec<_> =
                (0..=self.timed_workers).map(|worker| scope.spawn(move || work(worker))).collect();
            let results = workers.into_iter().filter_map(|it| it.join().expect("a sequence does not panic"));
            results.min_by_key(|counterexample| priority(&counterexample.stop))
        });
        match worst {
            Some(counterexample) => Err(self.report(context, counterexample, start + CASE_TIME)),
            None if grants.into_inner() == 0 => {
                Err(Stop::disturbed("no acquire was granted", "a server with room"))
            }
            None => Ok(()),
        }
    }

    /// Shrinks a failure, and makes its transcript that of the case.
    fn report(&self, context: &CaseContext, mut best: Box<Counterexample>, deadline: Instant) -> Stop {
        let steps = best.steps.len();
        let mut remark = None;
        // Lateness is retried instead, so that no replay can observe a violation that is then discarded.
        if matches!(best.stop, Stop::Failed(_)) {
            let shrinker = Shrinker { context, deadline, replays: self.replays, best, has_recurred: false };
            (best, remark) = shrinker.shrink();
        }
        context.transcript().replace_with(&best.transcript);
        let seed = context.settings().seed;
        let remark = remark.map_or_default(|remark| format!("; {remark}"));
        let summary = format!("{} of {steps} generated steps, seed {seed}{remark}", best.steps.len());
        if let Stop::Failed(failure) | Stop::Late(failure) = &mut best.stop {
            failure.got = format!("{} (after {summary})", failure.got);
        }
        best.stop
    }
}

/// Orders the results of concurrent sequences, so that a retry never erases a violation.
const fn priority(stop: &Stop) -> u8 {
    match stop {
        Stop::Failed(_) => 0,
        Stop::NotRun(_) => 1,
        Stop::Late(_) => 2,
        Stop::Disturbed(_) => 3,
    }
}

fn violation(got: &str, clause: &str, expected: &str) -> Stop {
    Stop::Failed(Failure { got: got.to_owned(), right: vec![format!("{expected} ({clause})")] })
}
