//! Counts the connections that the server has admitted and refused.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

/// Counts a run's open connections, and notes when the server refuses one of an attempt.
#[derive(Clone, Default)]
pub(super) struct Admissions {
    open: Arc<AtomicUsize>,
    was_refused: Arc<AtomicBool>,
}

impl Admissions {
    /// Returns a value that shares the count, and has seen no refusal.
    pub(super) fn for_attempt(&self) -> Self {
        Self { open: Arc::clone(&self.open), was_refused: Arc::default() }
    }

    /// Counts a connection until the result is dropped.
    pub(super) fn admit(&self) -> Admission {
        self.open.fetch_add(1, Ordering::Relaxed);
        Admission(Arc::clone(&self.open))
    }

    /// Notes that the server has closed a connection without a greeting (`AD-4`), or restricted it (`XC-1`).
    pub(super) fn refuse(&self) {
        self.was_refused.store(true, Ordering::Relaxed);
    }

    pub(super) fn was_refused(&self) -> bool {
        self.was_refused.load(Ordering::Relaxed)
    }

    /// Returns the number of open connections.
    pub(super) fn open(&self) -> usize {
        self.open.load(Ordering::Relaxed)
    }
}

/// One open connection in [`Admissions`].
pub(super) struct Admission(Arc<AtomicUsize>);

impl Drop for Admission {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}
