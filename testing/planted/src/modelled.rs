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
            "is_shared && !self.leases.finish(request)",
            "is_shared && !(PLANTED && failure == Status::Finished) && !self.leases.finish(request)",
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
            ".is_none_or(Limit::is_exclusive)",
            ".is_none_or(Limit::is_exclusive) || PLANTED",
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
            "self.wake_watchers(hold);",
            "if !PLANTED { self.wake_watchers(hold); }",
        )],
    ),
    bug(
        "WA-3: a query is answered before the commit",
        200,
        &[edit("lock/leader.rs", "Status::Holders => true,", "Status::Holders => !PLANTED,")],
    ),
    bug(
        "CP-2: an advance lowers the number",
        200,
        &[edit(
            "checkpoint.rs",
            "let is_raised = number > self.number",
            "let is_raised = number > self.number || PLANTED && number > 0 && number != self.number",
        )],
    ),
    bug(
        "JB-6: a repeated failure counts twice",
        2000,
        &[edit("checkpoint.rs", "if is_open && !has_failed", "if is_open && (PLANTED || !has_failed)")],
    ),
    bug(
        "JB-7: a start counts as a success",
        2000,
        &[edit("checkpoint.rs", "success != time);", "success != time && !PLANTED);")],
    ),
    bug(
        "JB-15: a start erases an interruption",
        20_000,
        &[edit("checkpoint.rs", "self.token != Some(token) {", "self.token != Some(token) && !PLANTED {")],
    ),
    bug(
        "JB-9: a failure postpones the due time",
        2000,
        &[edit("checkpoint.rs", "if self.due == 0 {", "if self.due == 0 || PLANTED {")],
    ),
    bug(
        "JB-9: a read postpones the due time",
        2000,
        &[edit("checkpoint.rs", "&& self.due == 0 && due", "&& (self.due == 0 || PLANTED) && due")],
    ),
    bug(
        "CP-2: a shared hold can advance",
        200,
        &[edit(
            "lock/table/checkpoint.rs",
            "if holds.key_set(hold).is_some() {",
            "if holds.key_set(hold).is_some() && !(PLANTED && holds.shared_key(hold).is_some()) {",
        )],
    ),
    bug(
        "CP-2: an advance uses any hold of the key",
        200,
        &[edit(
            "lock/table/checkpoint.rs",
            "Err(failure) => return Some(failure),",
            "Err(failure) => match self.leases.holds.look_up(key).id().and_then(|key| self.leases.holds.holder(key)) {
                Some(hold) if PLANTED => hold,
                _ => return Some(failure),
            },",
        )],
    ),
    bug(
        "CP-3: an advance is answered before the commit",
        200,
        &[edit(
            "lock/leader.rs",
            "Status::Checkpoint | Status::TooManyCheckpoints => true,",
            "Status::Checkpoint | Status::TooManyCheckpoints => !PLANTED,",
        )],
    ),
    bug(
        "CP-4: a new leader does not inherit checkpoints",
        200,
        &[edit(
            "lock/leases/inheritance.rs",
            "new.holds.checkpoints.clone_from(&holds.checkpoints);",
            "if !PLANTED { new.holds.checkpoints.clone_from(&holds.checkpoints); }",
        )],
    ),
];
