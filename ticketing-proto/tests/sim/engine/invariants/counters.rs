//! The server's counts of waiters, in-flight acquires and holds match the observed ones (AD-1, OP-7). An
//! expired hold may be counted until the table removes it. This detects waiters of closed connections and
//! grants that were never sent.

use super::{Invariant, Verdict, must};
use crate::engine::facts::{Event, Facts};

pub(crate) struct Counters;

impl Invariant for Counters {
    fn name(&self) -> &'static str {
        "counters"
    }

    fn check(&mut self, facts: &Facts, event: &Event) -> Verdict {
        let Event::TurnEnds { usage: Some(usage), .. } = event else { return Ok(()) };
        let waiters = facts.waiters();
        must!(usage.waiters.used == waiters as u64, "{} waiters, expected {waiters}", usage.waiters.used);
        let in_flight = facts.acquires_in_flight();
        must!(usage.acquires.used == in_flight, "{} in flight, expected {in_flight}", usage.acquires.used);
        let known = facts.holds.values().filter(|hold| !hold.is_over).count() as u64;
        // Keys reserved for a multi-key waiter also count.
        let kept = facts.keys_kept() as u64;
        let (held, valid, known) = (usage.keys.used, facts.keys_held() as u64 + kept, known + kept);
        must!((valid..=known).contains(&held), "{held} holds; of {known} known ones {valid} are valid");
        Ok(())
    }
}
