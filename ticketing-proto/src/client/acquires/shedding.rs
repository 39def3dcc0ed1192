//! Fails the acquires that a backlog keeps from being answered in time.
//!
//! Otherwise each acquire would be sent just before its deadline, and every grant would come too late.

use super::{Acquires, Context};
use crate::client::acquire::Stage;
use crate::client::copies::{Ending, SentCopy};
use crate::client::error::AcquireError;
use crate::client::lanes::{Item, Lane};
use crate::client::links::Links;
use crate::id::Owner;

impl Acquires {
    #[inline]
    pub(in crate::client) fn shed_late(&mut self, cx: &mut Context<'_>) {
        for link in 0..cx.links.len() {
            while let Some((Item::Copy(number), latency)) = cx.links.oldest_held_back(link, Lane::Acquires)
                && let Some(&owner) = self.index.copies.get(&number)
                && let Some(acquire) = self.requests.get(&owner)
                && acquire.stage == Stage::CopySent(number)
                && acquire.is_late(cx.now + latency.min(acquire.max_reply_time()))
            {
                self.shed(owner, cx);
            }
        }
    }

    /// Returns whether an acquire's latest copy is unsent, because the window of its connection is full.
    pub(super) fn is_held_back(&self, owner: Owner, links: &mut Links) -> bool {
        self.latest_copy(owner)
            .is_some_and(|copy| links.sender(copy.link).holds_back(Item::Copy(copy.number)))
    }

    /// Returns whether an acquire's latest copy is unsent, because its connection is overloaded.
    pub(in crate::client) fn is_excess(&self, owner: Owner, links: &mut Links) -> bool {
        self.latest_copy(owner).is_some_and(|copy| links.sender(copy.link).is_excess(Item::Copy(copy.number)))
    }

    fn latest_copy(&self, owner: Owner) -> Option<&SentCopy> {
        self.requests.get(&owner)?.copies.as_ref()?.sent.last()
    }

    pub(super) fn shed(&mut self, owner: Owner, cx: &mut Context<'_>) {
        let Some(acquire) = self.requests.get(&owner) else { return };
        // `Busy` would claim that the copies of other gateways hold nothing either.
        let error = if acquire.is_shared() { AcquireError::ClientCapacity } else { AcquireError::Busy };
        self.give_up(owner, Ending::Fail(error), cx);
    }
}
