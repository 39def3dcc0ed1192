//! Wraps the system allocator with counters. Those of a thread are not affected by concurrent tests.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

thread_local! {
    static ALLOCATIONS: Cell<usize> = const { Cell::new(0) };
    static LIVE: Cell<isize> = const { Cell::new(0) };
}

static PROCESS_LIVE: AtomicUsize = AtomicUsize::new(0);
static PROCESS_PEAK: AtomicUsize = AtomicUsize::new(0);

/// The counters work only in a binary that declares this as its `#[global_allocator]`.
pub struct Counting;

// SAFETY: every call is forwarded unchanged to the system allocator.
unsafe impl GlobalAlloc for Counting {
    // Inlined, so that it is optimized with the core's tests.
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATIONS.set(ALLOCATIONS.get() + 1);
        LIVE.set(LIVE.get() + layout.size() as isize);
        let before = PROCESS_LIVE.fetch_add(layout.size(), Relaxed);
        PROCESS_PEAK.fetch_max(before.wrapping_add(layout.size()), Relaxed);
        // SAFETY: the caller upholds the contract of `alloc`.
        unsafe { System.alloc(layout) }
    }

    #[inline]
    unsafe fn dealloc(&self, memory: *mut u8, layout: Layout) {
        LIVE.set(LIVE.get() - layout.size() as isize);
        PROCESS_LIVE.fetch_sub(layout.size(), Relaxed);
        // SAFETY: the caller guarantees that `memory` came from `alloc` with this layout.
        unsafe { System.dealloc(memory, layout) }
    }
}

/// Returns the number of allocations by this thread.
pub fn allocations() -> usize {
    ALLOCATIONS.get()
}

/// Returns the bytes allocated minus the bytes freed by this thread. A thread can free another's memory, so
/// only differences are meaningful.
pub fn live_bytes() -> isize {
    LIVE.get()
}

/// Returns the bytes that all threads have allocated and not freed.
pub fn process_bytes() -> usize {
    PROCESS_LIVE.load(Relaxed)
}

/// Runs `work`, and returns the most bytes by which the heap of all threads grew meanwhile, and its result.
pub fn peak_during<R>(work: impl FnOnce() -> R) -> (usize, R) {
    let before = process_bytes();
    PROCESS_PEAK.store(before, Relaxed);
    let result = work();
    (PROCESS_PEAK.load(Relaxed) - before, result)
}

/// Checks memory usage against a recorded baseline. Update the baseline after an intended change.
///
/// # Panics
/// If `bytes` exceeds `recorded` by more than 10%.
pub fn assert_as_recorded(what: &str, bytes: f64, recorded: f64) {
    println!("{what}: {bytes:.1} bytes, baseline {recorded}");
    assert!(bytes <= recorded * 1.1, "{what}: {bytes:.1} bytes, more than 10% above {recorded}");
}
