//! When a ticket ends, and when the work of a scoped call must stop so that it has ended by then.

use core::time::Duration;

use super::error::Loss;
use crate::time::Instant;

/// What an adapter needs to report the end of a ticket without consulting the broker.
#[derive(Clone, Copy, Debug)]
pub struct Deadlines {
    /// Whether the base protocol granted the ticket, which then can only expire.
    pub is_base: bool,
    /// The end of the maximum hold time.
    pub(super) limit: Option<Instant>,
    /// Only the ticket of a scoped call has one.
    pub(super) grace: Option<Grace>,
}

/// The last part of a ticket's validity, in which its work stops. See [`LockOptions::grace`](super::LockOptions::grace).
#[derive(Clone, Copy, Debug)]
pub(super) struct Grace {
    pub(super) length: Duration,
    pub(super) starts_at: Instant,
}

impl Deadlines {
    /// Returns when the work must be signalled, or `None` for a plain ticket.
    #[must_use]
    pub fn signal_at(&self) -> Option<Instant> {
        Some(self.grace?.starts_at)
    }

    /// Returns why a ticket is lost when `valid_until` has passed.
    #[must_use]
    pub fn loss_at(&self, valid_until: Instant) -> Loss {
        if self.limit == Some(valid_until) { Loss::MaxHold } else { Loss::Expired }
    }

    /// Applies a confirmed renewal. A grace that has started is final.
    pub fn handle_renewal(&mut self, now: Instant, valid_until: Instant) {
        if self.signal_at().is_some_and(|signal_at| now < signal_at) {
            self.postpone_signal(valid_until);
        }
    }

    /// Moves the signal to the grace before `valid_until`, if that is later. The maximum hold has no grace.
    pub(super) fn postpone_signal(&mut self, valid_until: Instant) {
        let Some(grace) = &mut self.grace else { return };
        let length = if self.limit == Some(valid_until) { Duration::ZERO } else { grace.length };
        let start = Instant::from_origin(valid_until.since_origin().saturating_sub(length));
        grace.starts_at = grace.starts_at.max(start);
    }
}
