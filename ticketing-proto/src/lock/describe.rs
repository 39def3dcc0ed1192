//! Describes a key's holders and queue, for queries, timeouts and the admin API (`SH-13`, `WA-1`).

use alloc::vec::Vec;
use core::time::Duration;

use super::journal::Journal;
use super::leases::Leases;
use super::record::{KeyId, Record};
use super::waiting::Waiting;
use crate::key::{Key, KeyRef};
use crate::sharing::{Blocker, Holder, KeyState};
use crate::time::Instant;

/// The most holders that a query lists. A frame has room for no more.
const MAX_LISTED: usize = 104;

/// A read-only view of the table.
pub(super) struct Describer<'a, J> {
    pub(super) now: Instant,
    pub(super) leases: &'a Leases<J>,
    pub(super) waiting: &'a Waiting,
}

impl<J: Journal> Describer<'_, J> {
    pub(super) fn holder(&self, hold: Record) -> Holder {
        let holds = &self.leases.holds;
        let (slot, limit) = holds.share(hold);
        Holder {
            token: hold.token,
            slot,
            limit,
            age: Duration::from_nanos(self.leases.held_for(self.now, hold)),
            renews: holds.renewal(hold).is_some(),
            label: holds.label(hold).cloned().unwrap_or_default(),
        }
    }

    pub(super) fn key_state(&self, key: KeyRef<'_>) -> KeyState {
        let holds = &self.leases.holds;
        let Some(key) = holds.look_up(key).id() else { return KeyState::default() };
        KeyState {
            version: holds.version(key),
            holders: holds.holders(key).take(MAX_LISTED).map(|hold| self.holder(hold)).collect(),
            holder_count: holds.holder_count(key),
            waiting: self.leases.queue(key).len(),
            needs: self.needs(key),
        }
    }

    /// Returns the other keys that the first waiter for `key` is waiting for.
    pub(super) fn needs(&self, key: KeyId) -> Vec<Key> {
        let needs = self.head(key).into_iter().flat_map(|head| {
            self.waiting.keys_of(head).filter(move |&other| other != key && self.blocks(other, Some(head)))
        });
        needs.map(|other| self.leases.holds.key(other).clone()).collect()
    }

    /// Returns the reason why an acquire of `keys` is not granted. `waiter` is the acquire, if it is queued.
    pub(super) fn blocker(&self, keys: impl Iterator<Item = KeyId>, waiter: Option<u32>) -> Option<Blocker> {
        let holds = &self.leases.holds;
        let key = keys.min_by_key(|&key| (!holds.is_held(key), !self.blocks(key, waiter)))?;
        let is_kept = |head| Some(head) != waiter && self.waiting.keys_of(head).nth(1).is_some();
        Some(Blocker {
            key: holds.key(key).clone(),
            holder_count: holds.holder_count(key),
            waiting: self.leases.queue(key).len() - u32::from(waiter.is_some()),
            reserved: !holds.is_held(key) && self.head(key).is_some_and(is_kept),
            holder: holds.blocking_holder(key).map(|hold| self.holder(hold)),
        })
    }

    fn head(&self, key: KeyId) -> Option<u32> {
        self.waiting.in_queue(self.leases.queue(key).first()).next()
    }

    /// Returns whether `key` is held, or has a waiter ahead of `waiter`.
    fn blocks(&self, key: KeyId, waiter: Option<u32>) -> bool {
        self.leases.holds.is_held(key) || self.head(key).is_some_and(|head| Some(head) != waiter)
    }
}
