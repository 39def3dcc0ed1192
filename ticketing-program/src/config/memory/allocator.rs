//! The binaries' allocator, which counts the heap in use.

use std::alloc::{GlobalAlloc, Layout, System};

use ticketing_host::server::memory::count;

/// The distance between the addresses that are sampled. It is the page size times the golden ratio, so that the
/// samples are spread evenly over the offsets in a page.
const STRIDE: usize = 6627;
/// An allocator's typical header and padding.
const OVERHEAD: usize = 16;

/// The system's allocator, with an approximate count of the bytes in use.
#[derive(Debug)]
pub struct CountingAllocator;

/// Returns [`STRIDE`] bytes for each sampled address in a block.
///
/// Most blocks have none, so threads rarely contend for the counter. A block weighs the same when it is freed, so the
/// count cannot drift.
#[inline]
const fn weight(address: usize, size: usize) -> isize {
    let end = address % STRIDE + size + OVERHEAD;
    if end < STRIDE || address == 0 { 0 } else { (end - end % STRIDE).cast_signed() }
}

// SAFETY: Every method passes its arguments to `System` and returns its result, and counting does not allocate.
#[expect(unsafe_code, reason = "the trait is unsafe")]
unsafe impl GlobalAlloc for CountingAllocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: The caller upholds the same contract.
        let block = unsafe { System.alloc(layout) };
        count(weight(block.addr(), layout.size()));
        block
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: The caller upholds the same contract.
        let block = unsafe { System.alloc_zeroed(layout) };
        count(weight(block.addr(), layout.size()));
        block
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        count(-weight(block.addr(), layout.size()));
        // SAFETY: The caller upholds the same contract.
        unsafe { System.dealloc(block, layout) }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: The caller upholds the same contract.
        let moved = unsafe { System.realloc(block, layout, size) };
        if !moved.is_null() {
            count(weight(moved.addr(), size) - weight(block.addr(), layout.size()));
        }
        moved
    }
}

/// Returns glibc's free pages to the OS. Other allocators do that by themselves.
pub(super) fn trim() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    #[expect(unsafe_code, reason = "the standard library has no such call")]
    // SAFETY: The call takes no pointer, and changes only free blocks, under the allocator's locks.
    unsafe {
        libc::malloc_trim(0);
    }
}

/// Makes all threads share one of glibc's arenas. Each further arena would keep free memory that the count omits and
/// other threads cannot use, and would reserve 64 MiB of addresses.
pub(super) fn use_one_arena() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    #[expect(unsafe_code, reason = "glibc reads its environment variable for this before the program starts")]
    // SAFETY: The call takes no pointer, and only stores a parameter under the allocator's lock.
    unsafe {
        libc::mallopt(libc::M_ARENA_MAX, 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_weights_of_many_blocks_add_up_to_their_size() {
        const BLOCKS: usize = 20_000;
        for (size, distance) in [(16, 32), (48, 128), (100, 4096), (65_536, 69_632)] {
            let total: usize = (1..=BLOCKS).map(|index| weight(index * distance, size).cast_unsigned()).sum();
            let exact = BLOCKS * (size + OVERHEAD);
            assert!(total.abs_diff(exact) < exact / 50, "{total} instead of {exact}");
        }
    }

    #[test]
    fn a_failed_allocation_weighs_nothing() {
        assert_eq!(weight(0, 1 << 30), 0);
    }
}
