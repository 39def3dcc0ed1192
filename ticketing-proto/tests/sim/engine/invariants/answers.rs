//! The server replies at most once to each acquire, and never without a request (OP-4, RD-1). `T` means that
//! the wait expired (OP-3) or, for a zero wait, that the key is held or reserved (OP-2).

use std::time::Duration;

use super::{Invariant, Verdict, must};
use crate::engine::facts::{Event, Facts, LinkNo, Request};
use crate::engine::wire::{Frame, Key};

#[derive(Default)]
pub(crate) struct Answers {
    /// The keys of zero-wait acquires refused in this turn that only a grant in the same turn can explain.
    doubtful: Vec<Key>,
}

impl Invariant for Answers {
    fn name(&self) -> &'static str {
        "answers"
    }

    fn check(&mut self, facts: &Facts, event: &Event) -> Verdict {
        match event {
            _ if !facts.sees_requests => {}
            Event::TurnEnds { .. } => {
                must!(self.doubtful.is_empty(), "T was sent for free keys: {:?}", self.doubtful);
            }
            Event::Started { .. } => self.doubtful.clear(),
            Event::Shown { link, frame, .. } => match frame {
                Frame::Acquired { owner, key, .. } => {
                    request(facts, *link, *owner, key)?;
                    self.doubtful.retain(|doubtful| doubtful != key);
                }
                Frame::Busy { owner, key } => _ = request(facts, *link, *owner, key)?,
                Frame::TimedOut { owner, key } => {
                    let request = request(facts, *link, *owner, key)?;
                    let due = request.received + Duration::from_secs(request.wait.into());
                    must!(due <= facts.now, "{request:?} got T at {:?}", facts.now);
                    let was_held = |key| {
                        facts.holds.get(key).is_some_and(|hold| {
                            facts.now < hold.until && (!hold.is_over || facts.is_released_now(hold.token))
                        })
                    };
                    // The key is reserved if an earlier request heads its queue.
                    let is_kept =
                        |key| facts.waiting[key][0] < facts.asked_by(*link, *owner).expect("it is known");
                    if request.wait == 0 && !request.keys.iter().any(|key| was_held(key) || is_kept(key)) {
                        self.doubtful.push(key.clone());
                    }
                }
                _ => {}
            },
            _ => {}
        }
        Ok(())
    }
}

fn request<'a>(facts: &'a Facts, link: LinkNo, owner: u64, key: &Key) -> Result<&'a Request, String> {
    let request = facts.asked_by(link, owner).map(|request| &facts.requests[request]);
    request.filter(|request| request.keys[0] == *key).ok_or_else(|| {
        format!("an answer for owner {owner} and {key} on link {link}, where {request:?} is unanswered")
    })
}
