//! No request waits for a free key: when a hold ends, the next waiter is granted immediately (OP-5, OP-6,
//! OP-7). A multi-key waiter is granted once all its keys are free, and reserves them until then.

use super::{Invariant, Verdict, must};
use crate::engine::facts::{Cause, Event, Facts};

pub(crate) struct Turns;

impl Invariant for Turns {
    fn name(&self) -> &'static str {
        "turns"
    }

    fn check(&mut self, facts: &Facts, event: &Event) -> Verdict {
        if let Event::TurnEnds { cause: Cause::Due, .. } = event {
            for &first in facts.waiting.values().filter_map(|queue| queue.first()) {
                let asked = &facts.requests[first];
                must!(!facts.is_grantable(first), "all is free at {:?}, and {asked:?} waits", facts.now);
            }
        }
        Ok(())
    }
}
