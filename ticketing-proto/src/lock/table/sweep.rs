//! What a table gives back when it is no longer needed.

use super::Table;
use crate::limits::EXPIRY_SWEEP;
use crate::lock::Journal;
use crate::lock::index::SHARDS;
use crate::time::Instant;

/// Where the sweep stands (`EX-1`, `EX-2`).
#[derive(Clone, Copy, Debug)]
pub(super) enum Sweep {
    /// There is nothing to reclaim.
    Off,
    /// The next one starts then.
    At(Instant),
    /// It goes on with this shard.
    In { shard: usize },
}

impl<J: Journal> Table<J> {
    /// Starts a sweep when it is time, or takes its next step: first all is ended and reclaimed that is due,
    /// then what has become too big is given back.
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
