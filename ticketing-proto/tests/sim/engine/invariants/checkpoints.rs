//! Only a live hold advances a checkpoint, and only one hold records each number (CP-2). A caller sees only
//! durable numbers (CP-3), and none below one that was seen before it asked, so a recorded number never runs again.
//! A confirmed failure is durable, and no hold counts twice (JB-6, JB-13).

use std::collections::BTreeMap;

use ticketing_proto::id::Token;

use super::{Invariant, Verdict, must};
use crate::engine::facts::{CallNo, Event, Facts};
use crate::engine::wire::Key;

#[derive(Default)]
pub(crate) struct Checkpoints {
    /// The highest number of each key that any caller has seen.
    seen: BTreeMap<Key, u64>,
    /// That number at the start of each call's latest advance.
    floors: BTreeMap<CallNo, u64>,
    recorders: BTreeMap<(Key, u64), Option<Token>>,
    /// The token and count of each key's latest confirmed failure.
    failures: BTreeMap<Key, (Token, u32)>,
}

impl Invariant for Checkpoints {
    fn name(&self) -> &'static str {
        "checkpoints"
    }

    fn check(&mut self, facts: &Facts, event: &Event) -> Verdict {
        match *event {
            Event::HoldAdvanced { token, ref holders } => {
                must!(*holders == [token], "{token} advanced while its key was held by {holders:?}");
            }
            Event::Advancing { call } => {
                self.floors.insert(call, self.seen.get(&facts.calls[call].key).copied().unwrap_or(0));
            }
            Event::Advanced { call, asked, ref checkpoint, ref durable } => {
                let (key, number) = (&facts.calls[call].key, checkpoint.number);
                let is_durable = durable.as_ref().is_some_and(|durable| durable.number >= number);
                must!(is_durable, "call {call} saw {checkpoint:?}, but only {durable:?} is durable");
                let least = asked.max(self.floors[&call]);
                must!(number >= least, "call {call} saw {checkpoint:?} instead of at least {least}");
                let first = *self.recorders.entry((key.clone(), number)).or_insert(checkpoint.token);
                must!(first == checkpoint.token, "{first:?} had already recorded {checkpoint:?}");
                let seen = self.seen.entry(key.clone()).or_default();
                *seen = number.max(*seen);
            }
            Event::FailureReported { call, token, asked, ref checkpoint, ref durable }
                if checkpoint.number < asked =>
            {
                let failure = checkpoint.failure.as_deref().filter(|it| it.token == Some(token));
                must!(failure.is_some() && checkpoint.due > 0, "call {call} failed, but saw {checkpoint:?}");
                let count = failure.map_or(0, |failure| failure.count.get());
                let is_durable = durable.as_ref().is_some_and(|it| {
                    it.number > checkpoint.number
                        || it.failure.as_ref().is_some_and(|it| it.count.get() >= count)
                });
                must!(is_durable, "call {call} saw {checkpoint:?}, but only {durable:?} is durable");
                let previous = self.failures.insert(facts.calls[call].key.clone(), (token, count));
                if let Some((earlier, earlier_count)) = previous.filter(|&(earlier, _)| earlier < token) {
                    let most = u64::from(earlier_count) + token.value() - earlier.value();
                    must!(u64::from(count) <= most, "{checkpoint:?} counts more failures than holds");
                }
            }
            _ => {}
        }
        Ok(())
    }
}
