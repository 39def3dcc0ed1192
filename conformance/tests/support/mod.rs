//! The seed of the tests, and concurrent runs of a mutant matrix.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use std::{iter, thread};

/// Returns the seed of a run: `CONFORMANCE_SEED` if it is set, and otherwise a fixed one.
pub(crate) fn seed() -> u64 {
    let given = std::env::var("CONFORMANCE_SEED");
    given.map_or(1_234_567_890_123_456_789, |seed| seed.parse().expect("CONFORMANCE_SEED is a u64"))
}

/// Checks all entries concurrently and panics with every mismatch that `check` returns.
pub(crate) fn check_all<T: Sync>(entries: &[T], check: impl Fn(&T) -> Option<String> + Sync) {
    check_staggered(entries, entries.len(), Duration::ZERO, check);
}

/// Like [`check_all`], on `workers` threads that start `interval` apart.
///
/// A full suite run starts with a burst of threads and connections and then mostly sleeps. Staggering keeps
/// these bursts from coinciding, which would make timing checks inconclusive.
pub(crate) fn check_staggered<T: Sync>(
    entries: &[T],
    workers: usize,
    interval: Duration,
    check: impl Fn(&T) -> Option<String> + Sync,
) {
    assert!(!entries.is_empty(), "the matrix is empty");
    let next = AtomicUsize::new(0);
    let work = || -> Vec<String> {
        iter::from_fn(|| entries.get(next.fetch_add(1, Ordering::Relaxed))).filter_map(&check).collect()
    };
    let mismatches: Vec<_> = thread::scope(|scope| {
        let mut threads = Vec::new();
        for _ in 0..workers {
            threads.push(scope.spawn(work));
            thread::sleep(interval);
        }
        threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
    });
    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
}
