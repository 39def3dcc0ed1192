//! Shortens a failing sequence by replaying parts of it on fresh keys.

use std::ops::Range;
use std::thread;
use std::time::Instant;

use super::session::{Counterexample, Session};
use super::step::Step;
use crate::case::Stop;
use crate::server::context::CaseContext;

/// The number of replays that run concurrently. Those with pauses mostly sleep.
const CONCURRENCY: usize = 8;

pub(super) struct Shrinker<'a> {
    pub(super) context: &'a CaseContext,
    pub(super) deadline: Instant,
    /// How many more sequences may be replayed.
    pub(super) replays: usize,
    /// The shortest failure so far.
    pub(super) best: Box<Counterexample>,
    /// Whether any replay has failed.
    pub(super) has_recurred: bool,
}

impl Shrinker<'_> {
    /// Returns the shortest failure found, which is the original one if no replay fails, and a remark
    /// if it may not be minimal.
    pub(super) fn shrink(mut self) -> (Box<Counterexample>, Option<&'static str>) {
        let replays = self.replays;
        self.keep_suspects();
        let mut size = self.best.steps.len().div_ceil(CONCURRENCY);
        while self.replays > 0 && Instant::now() < self.deadline {
            let before = self.best.steps.len();
            self.remove_chunks(size);
            if size == 1 && self.best.steps.len() == before {
                break;
            }
            size = size.div_ceil(2).min(self.best.steps.len().div_ceil(CONCURRENCY));
        }
        let remark = if !self.has_recurred && self.replays < replays {
            Some("no replay reproduced the failure")
        } else if Instant::now() >= self.deadline {
            Some("shrinking stopped at its time limit")
        } else {
            (self.replays == 0).then_some("shrinking stopped at its limit of replays")
        };
        (self.best, remark)
    }

    /// Tries to remove the pauses, the early steps, and those that do not concern the suspects.
    fn keep_suspects(&mut self) {
        let Counterexample { steps, suspects, .. } = &*self.best;
        let is_suspect = |step: &Step| match step {
            Step::Send { op, .. } => op.names().all(|name| suspects.contains(&name)),
            Step::Pause(_) => true,
        };
        let related: Vec<_> = steps.iter().copied().filter(is_suspect).collect();
        let named = related.iter().copied().filter(|step| match step {
            Step::Send { op, .. } => op.names().next().is_some() || Some(step) == steps.last(),
            Step::Pause(_) => true,
        });
        let suffix = |len| steps[steps.len().saturating_sub(len)..].to_vec();
        let mut candidates = vec![named.collect(), related, steps.clone(), suffix(15), suffix(40)];
        for index in 0..3 {
            let hurried = candidates[index].iter().copied().filter(|step| !matches!(step, Step::Pause(_)));
            candidates.push(hurried.collect());
        }
        candidates.dedup();
        self.try_all(candidates);
    }

    /// Tries to remove each run of `size` steps, from the last to the first.
    fn remove_chunks(&mut self, size: usize) {
        let starts: Vec<_> = (0..self.best.steps.len()).step_by(size.max(1)).collect();
        for starts in starts.rchunks(CONCURRENCY) {
            let steps = self.best.steps.clone();
            let mut chunks: Vec<_> = starts.iter().map(|&start| start..start + size).collect();
            let candidates = chunks.chunks(1).map(|chunk| without(&steps, chunk)).collect();
            let mut failed = self.try_all(candidates).into_iter();
            chunks.retain(|_| failed.next() == Some(true));
            // Chunks that can be removed separately can often be removed together.
            self.try_all((2..=chunks.len()).map(|count| without(&steps, &chunks[..count])).collect());
        }
    }

    /// Replays the candidates, keeps the shortest failure, and returns which ones failed.
    fn try_all(&mut self, mut candidates: Vec<Vec<Step>>) -> Vec<bool> {
        candidates.truncate(if Instant::now() < self.deadline { self.replays } else { 0 });
        self.replays -= candidates.len();
        let results: Vec<_> = thread::scope(|scope| {
            let replays: Vec<_> = candidates.iter().map(|steps| scope.spawn(|| self.replay(steps))).collect();
            replays.into_iter().map(|replay| replay.join().expect("a replay does not panic")).collect()
        });
        let failed = results.iter().map(Option::is_some).collect();
        self.has_recurred |= results.iter().any(Option::is_some);
        let shortest = results.into_iter().flatten().min_by_key(|result| result.steps.len());
        if let Some(shortest) = shortest.filter(|it| it.steps.len() < self.best.steps.len()) {
            self.best = shortest;
        }
        failed
    }

    fn replay(&self, steps: &[Step]) -> Option<Box<Counterexample>> {
        let mut steps = steps.iter().copied().skip_while(|step| matches!(step, Step::Pause(_)));
        let mut session = Session::new(self.context, self.best.selections, self.deadline);
        // The original has waited the whole timeout, which would leave time for few replays.
        if self.best.has_timed_out {
            session.timeout = session.timeout.min(self.context.settings().tolerance);
        }
        let result = session.run(|_| steps.next()).err()?;
        matches!(result.stop, Stop::Failed(_)).then_some(result)
    }
}

fn without(steps: &[Step], chunks: &[Range<usize>]) -> Vec<Step> {
    let kept =
        steps.iter().enumerate().filter(|(index, _)| !chunks.iter().any(|chunk| chunk.contains(index)));
    kept.map(|(_, step)| *step).collect()
}
