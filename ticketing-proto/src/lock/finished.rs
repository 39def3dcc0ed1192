//! The request ids that must not be granted again (`XA-4`).

use alloc::vec::Vec;

use super::index::{Found, Index, RequestHasher};
use crate::id::RequestId;

/// The number of finished request ids that a table remembers.
#[doc(hidden)]
pub const MAX_FINISHED: usize = 1 << 16;

/// The period for which a backend remembers all finished request ids (`XA-4`). Neither field ever decreases.
///
/// A server stores `mark` with each stamp that it issues. The stamp is stale once `floor` exceeds that value.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[non_exhaustive]
pub struct Horizon {
    /// The current point in the history of finished ids.
    pub mark: u64,
    /// The lowest mark since which no newly finished id was forgotten and the node has not become leader.
    pub floor: u64,
}

/// The most recently finished request ids.
#[derive(Debug)]
pub(super) struct Finished {
    ring: Vec<RequestId>,
    /// Where the next id goes in `ring`.
    next: usize,
    /// The latest occurrence of each id in `ring`.
    index: Index,
    hasher: RequestHasher,
    horizon: Horizon,
}

impl Finished {
    pub(super) fn new(seed: [u64; 2]) -> Self {
        let hasher = RequestHasher::new(seed);
        Self { ring: Vec::new(), next: 0, index: Index::new(), hasher, horizon: Horizon::default() }
    }

    pub(super) const fn horizon(&self) -> Horizon {
        self.horizon
    }

    #[inline]
    pub(super) fn contains(&self, request: RequestId) -> bool {
        !self.ring.is_empty() && self.find(request).is_some()
    }

    /// Records `request`. A known id is recorded again, because its copies may by now carry later stamps.
    pub(super) fn insert(&mut self, request: RequestId) {
        if let Some(found) = self.find(request) {
            self.index.remove(found);
        }
        self.horizon.mark += 1;
        match self.ring.get_mut(self.next) {
            Some(oldest) => {
                self.index.remove_index(self.hasher.hash(*oldest), self.next as u32);
                self.horizon.floor = self.horizon.floor.max(self.horizon.mark - MAX_FINISHED as u64);
                *oldest = request;
            }
            None => self.ring.push(request),
        }
        self.index.insert(self.hasher.hash(request), self.next as u32);
        self.next = (self.next + 1) % MAX_FINISHED;
    }

    /// Makes all earlier marks stale, because another leader may have finished ids in the meantime.
    pub(super) const fn invalidate_marks(&mut self) {
        self.horizon.mark += 1;
        self.horizon.floor = self.horizon.mark;
    }

    fn find(&self, request: RequestId) -> Option<Found> {
        self.index.find(self.hasher.hash(request), |at| self.ring[at as usize] == request)
    }
}
