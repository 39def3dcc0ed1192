//! The periodic sweep, which removes expired holds and frees memory.

use super::Table;
use crate::limits::EXPIRY_SWEEP;
use crate::lock::Journal;
use crate::lock::index::SHARDS;
use crate::time::Instant;

/// The state of the sweep (`EX-1`, `EX-2`).
#[derive(Clone, Copy, Debug)]
pub(super) enum Sweep {
    /// There is nothing to reclaim.
    Off,
    /// The next sweep starts at this time.
    At(Instant),
    /// A sweep is in progress, and continues with this shard.
    In { shard: usize },
}

impl<J: Journal> Table<J> {
    /// Starts a sweep if one is due, or takes its next step. A sweep waits until all overdue holds and idle
    /// entries are gone, and then shrinks the indexes.
    pub(super) fn sweep_step(&mut self, now: Instant) {
        let from = match self.sweep {
            Sweep::In { shard } => shard,
            Sweep::At(then) if then <= now => 0,
            Sweep::At(_) | Sweep::Off => return,
        };
        if self.bound.is_review_due(now) {
            self.bound.review(now, self.longest_remaining(now));
        }
        self.sweep = if self.leases.idle_len() > 0 || self.leases.deadlines().first_due(now).is_some() {
            Sweep::In { shard: 0 }
        } else if let Some(shard) = (from..SHARDS).find(|&shard| self.shrink(shard)) {
            Sweep::In { shard: shard + 1 }
        } else {
            if let Some(connections) = &mut self.connections {
                connections.shrink(self.leases.holds.entries.chunks());
            }
            let is_at_rest =
                self.leases.holds.is_small() && self.waiting.is_small() && self.bound.is_minimal();
            if is_at_rest { Sweep::Off } else { Sweep::At(now + EXPIRY_SWEEP) }
        };
    }

    fn shrink(&mut self, shard: usize) -> bool {
        self.leases.holds.shrink(shard) | self.waiting.shrink(shard)
    }
}
