use core::time::Duration;

use super::collections::RisingSet;
use crate::time::Instant;

/// A deadline that is this overdue shows that the client was not running.
const PAUSE: Duration = Duration::from_millis(500);
/// The time that a request gets after such a pause.
const RESUME_TIME: Duration = Duration::from_secs(1);

/// Allows a request one new deadline, if the old one passed while the client was not running. The request may then
/// be unsent, or its reply unread, through no fault of the server.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct PauseTolerance(pub(super) bool);

impl PauseTolerance {
    /// Returns the deadline that replaces `deadline`, if any.
    pub(super) fn apply(&mut self, now: Instant, deadline: Instant) -> Option<Instant> {
        let is_excused = self.0 && deadline + PAUSE <= now;
        self.0 &= !is_excused;
        is_excused.then(|| now + RESUME_TIME)
    }
}

/// The deadlines of one component, at most one per key. Ordered by time, then by key.
#[derive(Debug)]
pub(super) struct Timers<K>(RisingSet<(Instant, K)>);

impl<K> Default for Timers<K> {
    fn default() -> Self {
        Self(RisingSet::default())
    }
}

impl<K: Copy + Ord> Timers<K> {
    /// Sets or clears the deadline of `key`. `slot` stores the key's current deadline.
    #[inline]
    pub(super) fn set(&mut self, slot: &mut Option<Instant>, key: K, at: Option<Instant>) {
        if *slot == at {
            return;
        }
        if let Some(old) = slot.take() {
            self.0.remove((old, key));
        }
        if let Some(new) = at {
            self.0.insert((new, key));
        }
        *slot = at;
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    #[inline]
    pub(super) fn first(&self) -> Option<(Instant, K)> {
        self.0.first()
    }
}

/// Returns the timer that is due first, or `first` if both are due at the same time.
#[inline]
pub(super) fn earlier<T>(first: Option<(Instant, T)>, second: Option<(Instant, T)>) -> Option<(Instant, T)> {
    match (&first, &second) {
        (Some((first_at, _)), Some((second_at, _))) if second_at < first_at => second,
        _ => first.or(second),
    }
}
