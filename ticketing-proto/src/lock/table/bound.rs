//! The persisted bound on lease durations, from which a restarted server derives its quarantine (`FI-8`).

use alloc::collections::VecDeque;
use core::mem::take;
use core::time::Duration;

use crate::limits::LeaseSecs;
use crate::lock::encoding::rounded_up;
use crate::lock::results::Reply;
use crate::time::Instant;

/// The bound is lowered after this long without a lease that needs it.
const REVIEW_INTERVAL: Duration = Duration::from_mins(5);

/// The longest lease that may be confirmed to a client, and the replies that wait for a higher bound. All
/// leases are in seconds.
///
/// The bound rises only for a lease longer than those of the last minutes, so grants rarely wait for the
/// disk.
#[derive(Debug)]
pub(super) struct LeaseBound {
    /// The longest lease confirmed since the last review.
    recent: u16,
    /// The longest lease that may be confirmed.
    limit: u16,
    /// The value on disk, which is at least `limit`.
    persisted: u16,
    withheld: VecDeque<(LeaseSecs, Reply)>,
    /// The longest lease that was refused after a failed write, or 0. The write is retried even without
    /// further requests, so that the server's status shows when storage has recovered.
    refused: u16,
    /// `None` if nothing is persisted.
    next_review: Option<Instant>,
    /// The time by which all holds from before the restart have expired.
    pub(super) earlier_until: Instant,
    /// Whether the latest attempt to reserve tokens failed.
    pub(super) is_unreserved: bool,
}

impl LeaseBound {
    /// The state of a server that persists nothing.
    pub(super) const UNLIMITED: Self = Self {
        recent: u16::MAX,
        limit: u16::MAX,
        persisted: u16::MAX,
        withheld: VecDeque::new(),
        refused: 0,
        next_review: None,
        earlier_until: Instant::ORIGIN,
        is_unreserved: false,
    };

    /// Starts from the bound that the previous run persisted.
    pub(super) fn new(now: Instant, earlier: Duration) -> Self {
        Self {
            recent: 0,
            limit: secs_up(earlier),
            persisted: secs_up(earlier),
            next_review: Some(now + earlier.max(REVIEW_INTERVAL)),
            earlier_until: now + earlier,
            ..Self::UNLIMITED
        }
    }

    /// Returns whether `lease` may be confirmed now, and if so counts it as recently used.
    #[inline]
    pub(super) fn covers(&mut self, lease: LeaseSecs) -> bool {
        let is_covered = lease.secs() <= self.limit;
        if is_covered {
            self.recent = self.recent.max(lease.secs());
        }
        is_covered
    }

    /// Keeps a confirmation until `lease` is persisted (`XR-2`).
    #[cold]
    pub(super) fn withhold(&mut self, lease: LeaseSecs, reply: Reply) {
        self.withheld.push_back((lease, reply));
    }

    pub(super) fn persisted(&self) -> Duration {
        Duration::from_secs(self.persisted.into())
    }

    pub(super) fn withheld_len(&self) -> usize {
        self.withheld.len()
    }

    /// Returns the bound to persist next, if it needs to change.
    pub(super) fn to_persist(&self) -> Option<Duration> {
        let longer = self.withheld.iter().map(|(lease, _)| lease.secs()).chain([self.refused]).max();
        let lower = (self.limit < self.persisted).then_some(self.limit);
        longer.filter(|&longer| longer > 0).or(lower).map(|secs| Duration::from_secs(secs.into()))
    }

    /// Returns whether [`to_persist`](Self::to_persist) has a value.
    #[inline]
    pub(super) fn needs_write(&self) -> bool {
        self.limit < self.persisted || !self.withheld.is_empty() || self.is_failing()
    }

    /// Returns whether a higher bound could not be written.
    pub(super) const fn is_failing(&self) -> bool {
        self.refused > 0
    }

    /// Returns whether `lease` must be refused until a write succeeds.
    #[inline]
    pub(super) const fn refuses(&self, lease: LeaseSecs) -> bool {
        self.is_failing() && lease.secs() > self.limit
    }

    /// Sets the value on disk, and takes the withheld replies that it covers.
    pub(super) fn set_persisted(&mut self, bound: Duration) -> VecDeque<(LeaseSecs, Reply)> {
        self.limit = secs_up(bound);
        self.persisted = secs_up(bound);
        if self.refused <= self.persisted {
            self.refused = 0;
        }
        let covered;
        (covered, self.withheld) =
            take(&mut self.withheld).into_iter().partition(|it| it.0.secs() <= self.limit);
        covered
    }

    /// Takes the oldest withheld reply after a failed write.
    pub(super) fn refuse_next(&mut self) -> Option<Reply> {
        let (lease, reply) = self.withheld.pop_front()?;
        self.refused = self.refused.max(lease.secs());
        Some(reply)
    }

    pub(super) fn is_review_due(&self, now: Instant) -> bool {
        self.next_review.is_some_and(|at| at <= now) && !self.needs_write()
    }

    /// Lowers the limit to cover only the recent leases and the longest `remaining` one.
    pub(super) fn review(&mut self, now: Instant, remaining: Duration) {
        self.limit = self.limit.min(self.recent.max(secs_up(remaining)));
        self.recent = 0;
        self.next_review = Some(now + REVIEW_INTERVAL);
    }

    /// Returns whether no review could lower the bound.
    pub(super) const fn is_minimal(&self) -> bool {
        self.next_review.is_none() || self.persisted == 0
    }
}

fn secs_up(span: Duration) -> u16 {
    rounded_up(span).map_or(0, LeaseSecs::secs)
}
