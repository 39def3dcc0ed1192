//! The switch for the active mutant, and helpers for some mutants.

use std::cell::RefCell;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use crate::time::Instant;

const NONE: usize = usize::MAX;

static PLANTED: AtomicUsize = AtomicUsize::new(NONE);

/// Activates the mutant with this number on all threads, or none.
pub fn plant(bug: Option<usize>) {
    PLANTED.store(bug.unwrap_or(NONE), Ordering::Relaxed);
}

/// Returns whether this mutant is active.
#[must_use]
pub fn is(bug: usize) -> bool {
    PLANTED.load(Ordering::Relaxed) == bug
}

/// Returns `deadline`, or 20 ms before it.
pub(crate) fn early(is_early: bool, deadline: Instant) -> Instant {
    let earlier = deadline.since_origin().saturating_sub(Duration::from_millis(20));
    if is_early { Instant::from_origin(earlier) } else { deadline }
}

thread_local! {
    /// Released keys, with the deadlines of their holds.
    static LEFT_TIMERS: RefCell<Vec<(Instant, Vec<u8>)>> = const { RefCell::new(Vec::new()) };
}

/// Starts a timer that is never cancelled.
pub(crate) fn leave_timer(deadline: Instant, key: &[u8]) {
    LEFT_TIMERS.with_borrow_mut(|timers| timers.push((deadline, key.to_vec())));
}

/// Removes a due timer and returns its key.
pub(crate) fn due_timer(now: Instant) -> Option<Vec<u8>> {
    LEFT_TIMERS.with_borrow_mut(|timers| {
        let due = timers.iter().position(|&(deadline, _)| deadline <= now)?;
        Some(timers.swap_remove(due).1)
    })
}

/// Clears the timers when a server starts.
pub(crate) fn forget_timers() {
    LEFT_TIMERS.with_borrow_mut(Vec::clear);
}
