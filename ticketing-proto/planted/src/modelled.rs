//! Mutants of the lock table that need shared copies, which only the lock model sends.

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
];
