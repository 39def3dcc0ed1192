//! No hold ends early (OP-6): a key is granted again only after its hold was released, was revoked before
//! delivery, or expired.

use super::{Invariant, Verdict, must};
use crate::engine::facts::{Event, Facts};
use crate::engine::wire::Frame;

pub(crate) struct Expiry;

impl Invariant for Expiry {
    fn name(&self) -> &'static str {
        "expiry"
    }

    fn check(&mut self, facts: &Facts, event: &Event) -> Verdict {
        if let Event::Shown { link, frame: Frame::Acquired { token, owner, key }, .. } = event {
            let asked = facts.asked_by(*link, *owner).map(|request| &facts.requests[request].keys[..]);
            for key in asked.unwrap_or(std::slice::from_ref(key)) {
                let held = facts.held(key);
                must!(held.is_none(), "{key} is granted by {token} at {:?}, and it is {held:?}", facts.now);
            }
        }
        Ok(())
    }
}
