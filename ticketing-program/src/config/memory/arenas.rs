//! Keeps glibc's allocator from using up a small address space.

use rustix::process::{Resource, getrlimit};

use super::AMPLE;

/// Makes all threads share one arena if `ulimit -v` is low. Each further arena would reserve 64 MiB, and a thread that
/// cannot get one maps a page for every allocation.
#[expect(unsafe_code, reason = "glibc reads its environment variable for this before the program starts")]
pub(super) fn fit_to_address_space() {
    if getrlimit(Resource::As).current.is_some_and(|limit| limit < AMPLE) {
        // SAFETY: The call takes no pointer, and only stores a parameter under the allocator's lock.
        unsafe { libc::mallopt(libc::M_ARENA_MAX, 1) };
    }
}
