//! Passes acquires to the extension, and takes back their results.

use alloc::sync::Arc;

use super::{Acquires, Unwanted, unsent_error};
use crate::client::acquire::{Acquire, Extras, Grant, State, Terms};
use crate::client::error::AcquireError;
use crate::client::links::Links;
use crate::id::{ConnectionId, Owner, Token};
use crate::key::Key;
use crate::time::Instant;

/// A message to the extension about one acquire.
#[derive(Debug)]
pub(in crate::client) enum Handoff {
    Begin {
        terms: Terms,
        deadline: Instant,
        link: usize,
    },
    /// The caller cancelled the acquire, or cannot use its grant.
    Abandon,
    Ticket {
        grant: Grant,
        from: ConnectionId,
        extras: Option<Arc<Extras>>,
    },
}

impl Acquires {
    pub(in crate::client) fn has_handoffs(&self) -> bool {
        !self.handoffs.is_empty()
    }

    pub(in crate::client) fn poll_handoff(&mut self) -> Option<(Owner, Handoff)> {
        self.handoffs.pop_front()
    }

    /// Passes an acquire to the extension if `link` or the acquire calls for that. Returns whether it did.
    pub(super) fn hand_off(&mut self, owner: Owner, link: usize, links: &Links) -> bool {
        let is_extended = |it: &&mut Acquire| links.is_extended(link) || it.terms.requires_extension();
        let Some(acquire) = self.requests.get_mut(&owner).filter(is_extended) else { return false };
        acquire.is_resumable = true;
        let begin = Handoff::Begin { terms: acquire.terms.clone(), deadline: acquire.deadline, link };
        self.handoffs.push_back((owner, begin));
        self.resumable += 1;
        self.enter(owner, State::Resumable);
        true
    }

    /// Takes back an acquire that no server has executed, because only the base protocol is available.
    pub(in crate::client) fn fall_back(&mut self, owner: Owner) {
        let Some(acquire) = self.requests.get_mut(&owner) else { return };
        acquire.is_resumable = false;
        if acquire.terms.requires_extension() {
            self.fail(owner, AcquireError::Unsupported);
        } else {
            self.enter(owner, State::Pending);
        }
    }

    pub(in crate::client) fn grant(&mut self, owner: Owner, grant: Grant, from: ConnectionId) {
        self.move_on(owner, State::Granted { grant, from });
    }

    /// Fails an acquire that holds nothing at its deadline, after `pauses` consecutive redirects.
    pub(in crate::client) fn time_out(&mut self, owner: Owner, pauses: u32, links: &Links) {
        let Some(acquire) = self.requests.get_mut(&owner) else { return };
        acquire.pauses = pauses;
        let error = unsent_error(acquire, links);
        self.fail(owner, error);
    }

    /// Releases a grant that no acquire wants (`CR-3`).
    pub(in crate::client) fn release_stray(&mut self, key: Key, token: Token, from: Option<ConnectionId>) {
        self.unwanted.push_back(Unwanted { key, token, from });
    }

    /// Gives up a grant that does not become a ticket.
    pub(super) fn reject(&mut self, owner: Owner, is_resumable: bool, grant: Grant, from: ConnectionId) {
        if is_resumable {
            self.unwanted_count += 1;
            self.handoffs.push_back((owner, Handoff::Abandon));
        } else {
            self.release_stray(grant.key, grant.token, Some(from));
        }
    }

    pub(in crate::client) fn has_base_ticket(&self, key: &Key, token: Token) -> bool {
        self.tickets.get(&token).is_some_and(|ticket| ticket.key == *key)
    }

    /// Returns a base ticket for the extension to watch. Each ticket is returned only once.
    pub(in crate::client) fn watch(&mut self, key: &Key, token: Token) -> Option<(Owner, Grant)> {
        let ticket = self.tickets.get_mut(&token).filter(|ticket| ticket.key == *key)?;
        Some((ticket.unwatched.take()?, Grant { key: key.clone(), token, valid_until: ticket.valid_until }))
    }
}
