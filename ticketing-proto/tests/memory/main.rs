//! Allocation and memory use tests, measured by a per-thread counting allocator.

mod lock;
mod server;
mod tls;
mod wire;

use ticketing_test_support::counting::Counting;

#[global_allocator]
static ALLOCATOR: Counting = Counting;
