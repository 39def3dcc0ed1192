//! Each key's queue is FIFO (OP-9): no request, including a multi-key one, is granted ahead of an earlier
//! waiter.

use super::{Invariant, Verdict, must};
use crate::engine::facts::{Event, Facts, State};
use crate::engine::wire::Frame;

pub(crate) struct Fifo;

impl Invariant for Fifo {
    fn name(&self) -> &'static str {
        "FIFO"
    }

    fn check(&mut self, facts: &Facts, event: &Event) -> Verdict {
        let Event::Shown { link, frame: Frame::Acquired { owner, token, .. }, .. } = event else {
            return Ok(());
        };
        let Some(granted) = facts.asked_by(*link, *owner) else { return Ok(()) };
        // This turn's timeouts have already been applied to `facts`.
        let queues = facts.requests[granted].keys.iter().filter_map(|key| facts.waiting.get(key));
        let earlier = queues.flatten().find(|&&waiting| waiting < granted);
        if let Some(&earlier) = earlier {
            let (earlier, granted) = (&facts.requests[earlier], &facts.requests[granted]);
            must!(earlier.state != State::Waiting, "{token} went to {granted:?}, before {earlier:?}");
        }
        Ok(())
    }
}
