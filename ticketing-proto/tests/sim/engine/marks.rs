//! Coverage marks: the difficult situations that a batch of seeds must reach at least once.

use super::facts::{Cause, Event, Facts, Request};
use super::wire::Frame;

pub(crate) const MARKS: [&str; 8] = [
    "a cancelled acquire was granted",
    "a grant was revoked at EOF",
    "an undelivered grant was revoked",
    "a key was reserved for a multi-key waiter",
    "a set was granted after a wait",
    "an acquire was sent again after a redirect",
    "a lease expired and a waiter was granted",
    "a waiter timed out",
];

/// Returns the coverage mark that `event` demonstrates, if any.
pub(super) fn mark(facts: &Facts, event: &Event) -> Option<&'static str> {
    let [cancelled, end_of_stream, undelivered, kept, set, redirect, lease, wait] = MARKS;
    match event {
        Event::ClientReceived { process, frame: Frame::Acquired { owner, .. }, .. } => {
            facts.call_of(*process, *owner)?.is_cancelled.then_some(cancelled)
        }
        Event::Withdrawn { link, frame: Frame::Acquired { .. } } => {
            Some(if facts.ended.contains(link) { end_of_stream } else { undelivered })
        }
        Event::Begun { process, frame: Frame::Acquire { owner, .. }, .. } => {
            facts.call_of(*process, *owner)?.begun.is_some().then_some(redirect)
        }
        Event::TurnEnds { cause: Cause::Due, .. } if facts.keys_kept() > 0 => Some(kept),
        Event::Shown { link, frame: Frame::Acquired { owner, .. }, .. }
            if facts.asked_by(*link, *owner).is_some_and(|request| {
                let Request { keys, turn, .. } = &facts.requests[request];
                keys.len() > 1 && *turn < facts.turn
            }) =>
        {
            Some(set)
        }
        Event::Shown { frame: Frame::Acquired { key, .. }, .. } => {
            (!facts.holds.get(key)?.is_over).then_some(lease)
        }
        Event::Shown { link, frame: Frame::TimedOut { owner, .. }, .. } => {
            (facts.requests[facts.asked_by(*link, *owner)?].wait > 0).then_some(wait)
        }
        _ => None,
    }
}
