//! Finds a ticket by its token.

use alloc::vec::Vec;
use core::hash::BuildHasher as _;

use hashbrown::{DefaultHashBuilder, HashTable};

use super::collections::is_sparse;
use super::event::TicketId;
use crate::id::Token;

/// A map with one value per ticket. Several tickets share a token only if a restarted server has repeated it.
#[derive(Debug)]
pub(super) struct TicketMap<T> {
    /// Hashed by the token alone.
    table: HashTable<(TicketId, T)>,
    hasher: DefaultHashBuilder,
}

impl<T> Default for TicketMap<T> {
    fn default() -> Self {
        Self { table: HashTable::new(), hasher: DefaultHashBuilder::default() }
    }
}

impl<T> TicketMap<T> {
    pub(super) fn len(&self) -> usize {
        self.table.len()
    }

    /// Returns the tickets in no particular order.
    pub(super) fn values(&self) -> impl Iterator<Item = &T> {
        self.table.iter().map(|(_, ticket)| ticket)
    }

    /// Returns the newest ticket that has this token and matches.
    pub(super) fn newest(&self, token: Token, filter: impl Fn(&T) -> bool) -> Option<(TicketId, &T)> {
        let mut newest: Option<(TicketId, &T)> = None;
        for (id, ticket) in self.table.iter_hash(self.hasher.hash_one(token)) {
            if id.0 == token && filter(ticket) && newest.is_none_or(|(other, _)| other < *id) {
                newest = Some((*id, ticket));
            }
        }
        newest
    }

    pub(super) fn get(&self, id: &TicketId) -> Option<&T> {
        Some(&self.table.find(self.hasher.hash_one(id.0), |(other, _)| other == id)?.1)
    }

    pub(super) fn get_mut(&mut self, id: &TicketId) -> Option<&mut T> {
        Some(&mut self.table.find_mut(self.hasher.hash_one(id.0), |(other, _)| other == id)?.1)
    }

    /// Adds a ticket that is not present.
    pub(super) fn insert(&mut self, id: TicketId, ticket: T) -> &mut T {
        let hash = |(token, _): TicketId| self.hasher.hash_one(token);
        &mut self.table.insert_unique(hash(id), (id, ticket), |(id, _)| hash(*id)).into_mut().1
    }

    pub(super) fn remove(&mut self, id: &TicketId) -> Option<T> {
        let hash = |(token, _): TicketId| self.hasher.hash_one(token);
        if is_sparse(self.table.len(), self.table.capacity()) {
            self.table.shrink_to(2 * self.table.len(), |(id, _)| hash(*id));
        }
        let entry = self.table.find_entry(hash(*id), |(other, _)| other == id).ok()?;
        let ((_, ticket), _) = entry.remove();
        Some(ticket)
    }

    /// Returns the tickets that match, in ascending order.
    pub(super) fn select(&self, filter: impl Fn(&T) -> bool) -> Vec<TicketId> {
        let mut ids: Vec<_> =
            self.table.iter().filter(|(_, ticket)| filter(ticket)).map(|(id, _)| *id).collect();
        ids.sort_unstable();
        ids
    }
}
