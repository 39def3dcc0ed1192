//! Allocation and memory use tests, measured by a per-thread counting allocator.

#[path = "../support/certificates.rs"]
#[expect(dead_code, unreachable_pub, reason = "shared with other test binaries")]
mod certificates;
#[path = "../support/counting.rs"]
#[expect(dead_code, reason = "shared with other test binaries")]
mod counting;
#[path = "../support/extended.rs"]
#[expect(dead_code, reason = "shared with other test binaries")]
mod extended;
mod lock;
#[path = "../tls/rig.rs"]
#[expect(dead_code, reason = "shared with other test binaries")]
mod rig;
mod server;
mod tls;
mod wire;
