//! The releases that come after a closed broker has stopped sending, and which the standby therefore sends (`CC-6`).

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::mem;

use crate::client::event::TicketId;
use crate::client::{ReleaseError, Released};
use crate::key::Key;

/// A client's late releases, from the end of their tickets until their callers have the results.
#[derive(Default, Debug)]
pub struct LateReleases {
    /// The releases that the standby has yet to begin.
    unsent: Vec<(TicketId, Key)>,
    /// The releases that have not ended.
    pending: BTreeSet<TicketId>,
    /// The releases that a caller waits for, and their results.
    awaited: BTreeMap<TicketId, Option<Result<Released, ReleaseError>>>,
}

impl LateReleases {
    /// Returns whether every release has ended.
    #[must_use]
    pub fn have_ended(&self) -> bool {
        self.pending.is_empty()
    }

    /// Returns the result of a release that a caller waits for, once it has ended.
    #[must_use]
    pub fn result(&self, id: TicketId) -> Option<Result<Released, ReleaseError>> {
        *self.awaited.get(&id)?
    }

    /// Drops the result of a release, which continues if it has none yet.
    pub fn forget(&mut self, id: TicketId) {
        self.awaited.remove(&id);
    }

    pub(super) fn add(&mut self, id: TicketId, key: Key, is_awaited: bool) {
        // A ticket can end while a release by its key and token is pending.
        if self.pending.insert(id) {
            self.unsent.push((id, key));
        }
        if is_awaited {
            self.awaited.insert(id, None);
        }
    }

    pub(super) fn take_unsent(&mut self) -> Vec<(TicketId, Key)> {
        mem::take(&mut self.unsent)
    }

    pub(super) fn end(&mut self, id: TicketId, result: Result<Released, ReleaseError>) {
        self.pending.remove(&id);
        if let Some(awaited) = self.awaited.get_mut(&id) {
            *awaited = Some(result);
        }
    }
}
