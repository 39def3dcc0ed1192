//! Lock table mutants that the lock model must detect. Only the model sends acquires marked `SHARED_ATTEMPT`
//! (`XA-4`), and compares the queues of extended runs exactly.

use crate::planting::{Bug, bug, edit};

/// These are numbered after `EXTENDED`.
pub const MODELLED: &[Bug] = &[
    bug(
        "XA-4: a cancel is not replicated",
        200,
        &[edit(
            "lock/table/retry.rs",
            "let is_required = is_shared &&",
            "let is_required = !(PLANTED && failure == Status::Finished) && is_shared &&",
        )],
    ),
    bug(
        "XA-4: a shared copy times out before the commit",
        200,
        &[edit("lock/leader.rs", "=> pending.is_shared,", "=> pending.is_shared && !PLANTED,")],
    ),
    bug(
        "XA-4: a new leader does not inherit finished ids",
        200,
        &[edit(
            "lock/leases/inheritance.rs",
            "new.holds.tombstones.clone_from(&holds.tombstones);",
            "if !PLANTED { new.holds.tombstones.clone_from(&holds.tombstones); }",
        )],
    ),
    bug(
        "SH-2: a reader overtakes a waiting writer",
        200,
        &[edit(
            "lock/table/acquire.rs",
            "self.leases.queue(key).is_empty() &&",
            "(PLANTED || self.leases.queue(key).is_empty()) &&",
        )],
    ),
    bug(
        "SH-2: readers enter one at a time",
        200,
        &[edit(
            "lock/table/queue.rs",
            "|| !self.leases.holds.is_shared(key)",
            "|| PLANTED || !self.leases.holds.is_shared(key)",
        )],
    ),
    bug(
        "SH-5: a departing waiter unblocks others only on a free key",
        200,
        &[edit(
            "lock/table/queue.rs",
            "admits(key, Limit::SHARED)",
            "admits(key, if PLANTED { Limit::EXCLUSIVE } else { Limit::SHARED })",
        )],
    ),
    bug(
        "WA-2: the end of a hold wakes no watcher",
        200,
        &[edit(
            "lock/table/release.rs",
            "self.wake_watchers(keys);",
            "if !PLANTED { self.wake_watchers(keys); }",
        )],
    ),
    bug(
        "WA-3: a query is answered before the commit",
        200,
        &[edit("lock/leader.rs", "Status::Holders => true,", "Status::Holders => !PLANTED,")],
    ),
];
