//! An acquire completes by its deadline plus grace (CA-1, CA-4, CA-12), a release within 5 s (CR-1), and a
//! server-side waiter by the end of its wait (OP-3).

use std::time::Duration;

use super::{Invariant, Verdict, must};
use crate::engine::facts::{Cause, Event, Facts};

const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);
/// A fast clock skips some readings, so a timer may fire one nanosecond late.
const CLOCK_STEP: Duration = Duration::from_nanos(1);

pub(crate) struct Deadlines;

impl Invariant for Deadlines {
    fn name(&self) -> &'static str {
        "deadlines"
    }

    fn check(&mut self, facts: &Facts, event: &Event) -> Verdict {
        match event {
            Event::ClientTurnEnds { process, now, calls, .. } => {
                for &call in calls {
                    let call = &facts.calls[call];
                    let has_time = call.is_over || call.is_cancelled || *now < call.deadline + call.grace;
                    must!(has_time, "process {process} has no outcome at {now:?} for {call:?}");
                }
            }
            Event::ReleaseEnded { call, now, called, resumed, .. } => {
                must!(
                    *now <= (*called + RELEASE_TIMEOUT + CLOCK_STEP).max(*resumed),
                    "{:?} was released at {called:?}, told at {now:?}",
                    facts.calls[*call]
                );
            }
            Event::TurnEnds { cause: Cause::Due, .. } => {
                for request in facts.waiting.values().flatten().map(|&request| &facts.requests[request]) {
                    let due = request.received + Duration::from_secs(request.wait.into());
                    must!(facts.now < due, "{request:?} still waits at {:?}", facts.now);
                }
            }
            _ => {}
        }
        Ok(())
    }
}
