//! Finds a ticket by its token.

use alloc::vec::Vec;

use super::collections::IdMap;
use super::event::TicketId;
use crate::id::{Owner, Token};

/// A map with one value per ticket. Several tickets share a token only if a restarted server has repeated it.
#[derive(Debug)]
pub(super) struct TicketMap<T> {
    /// Each list is in ascending order, and is not empty.
    by_token: IdMap<Token, Vec<(Owner, T)>>,
    len: usize,
}

impl<T> Default for TicketMap<T> {
    fn default() -> Self {
        Self { by_token: IdMap::default(), len: 0 }
    }
}

impl<T> TicketMap<T> {
    pub(super) const fn len(&self) -> usize {
        self.len
    }

    /// Returns the tickets with this token, newest first.
    #[inline]
    pub(super) fn with_token(&self, token: Token) -> impl DoubleEndedIterator<Item = (TicketId, &T)> {
        let tickets = self.by_token.get(&token).map_or(&[][..], Vec::as_slice);
        tickets.iter().rev().map(move |(owner, ticket)| ((token, *owner), ticket))
    }

    pub(super) fn get(&self, id: &TicketId) -> Option<&T> {
        Some(self.with_token(id.0).find(|(other, _)| other == id)?.1)
    }

    pub(super) fn get_mut(&mut self, &(token, owner): &TicketId) -> Option<&mut T> {
        Some(&mut self.by_token.get_mut(&token)?.iter_mut().find(|(other, _)| *other == owner)?.1)
    }

    /// Adds a ticket that is not present.
    #[inline]
    pub(super) fn insert(&mut self, (token, owner): TicketId, ticket: T) {
        let tickets = self.by_token.get_or_default(token);
        tickets.reserve_exact(1);
        tickets.insert(tickets.partition_point(|(other, _)| *other < owner), (owner, ticket));
        self.len += 1;
    }

    #[inline]
    pub(super) fn remove(&mut self, &(token, owner): &TicketId) -> Option<T> {
        let mut tickets = self.by_token.remove(&token)?;
        let removed = tickets.iter().position(|(other, _)| *other == owner).map(|at| tickets.remove(at).1);
        if !tickets.is_empty() {
            self.by_token.insert(token, tickets);
        }
        self.len -= usize::from(removed.is_some());
        removed
    }

    /// Returns the tickets that match, in ascending order.
    pub(super) fn select(&self, filter: impl Fn(&T) -> bool) -> Vec<TicketId> {
        let tokens = self.by_token.select(|tickets| tickets.iter().any(|(_, ticket)| filter(ticket)));
        let tickets = tokens.into_iter().flat_map(|token| self.with_token(token).rev());
        tickets.filter(|(_, ticket)| filter(ticket)).map(|(id, _)| id).collect()
    }
}
