//! Mutants of the extended protocol, which the simulation's extended runs must detect.

use crate::planting::{Bug, bug, edit};

/// These are numbered after `BUGS` and `REPLICATED`.
pub const EXTENDED: &[Bug] = &[
    bug(
        "XA-5: the server revokes an undelivered grant that another copy has found",
        20,
        &[edit(
            "lock/table/release.rs",
            "self.leases.is_revocable(hold)",
            "(PLANTED || self.leases.is_revocable(hold))",
        )],
    ),
    bug(
        "XA-5: the client releases a duplicate grant of its own ticket",
        20,
        &[
            edit("client/acquires/replies.rs", "if is_the_ticket {", "if is_the_ticket && !PLANTED {"),
            edit(
                "client/state.rs",
                "self.tickets.find_watched(&key, token).is_some()",
                "self.tickets.find_watched(&key, token).is_some() && !PLANTED",
            ),
        ],
    ),
    bug(
        "XA-4: the client reports a definite failure although a copy was lost",
        50,
        &[edit(
            "client/acquires/replies.rs",
            "copies.is_in_doubt |= send_outcome.may_be_executed();",
            "copies.is_in_doubt |= send_outcome.may_be_executed() && !PLANTED;",
        )],
    ),
    bug(
        "XA-4: a cancel does not finish the request id",
        20,
        &[edit(
            "lock/table/release.rs",
            "self.finish(request, Status::Finished, true)",
            "if PLANTED { Status::Finished } else { self.finish(request, Status::Finished, true) }",
        )],
    ),
    bug(
        "XA-4: the end of a resumed hold does not finish the request id",
        20,
        &[edit(
            "lock/table/release.rs",
            "self.finished.insert(extension.request);",
            "if !PLANTED { self.finished.insert(extension.request); }",
        )],
    ),
    bug(
        "XA-6: validity counts from the receipt of the grant",
        20,
        &[edit(
            "client/acquire.rs",
            "(sent_at + less_drift(queued + lease))",
            "(if PLANTED { now } else { sent_at } + less_drift(queued + lease))",
        )],
    ),
    bug(
        "XR-1: a renewal shortens a hold",
        20,
        &[edit("lock/leases.rs", "if deadline > previous {", "if deadline > previous || PLANTED {")],
    ),
    bug(
        "XR-1: a renewal of a hold that has ended is confirmed",
        20,
        &[edit(
            "lock/table/renew.rs",
            "self.statistics.renewals_refused += 1;",
            "self.statistics.renewals_refused += 1;
            if PLANTED {
                return Status::Renewed;
            }",
        )],
    ),
    bug(
        "XR-4: validity counts from the receipt of the confirmation",
        20,
        &[edit(
            "client/calls.rs",
            "ValidUntil(sent_at +",
            "ValidUntil(if PLANTED { now } else { sent_at } +",
        )],
    ),
    bug(
        "XR-4: a late confirmation revives an expired ticket",
        200,
        &[edit(
            "client/tickets.rs",
            "self.expire(now, id, calls, links);
        if matches!",
            "if !PLANTED {
            self.expire(now, id, calls, links);
        }
        if matches!",
        )],
    ),
    bug(
        "SH-2: a grant ignores the limits of the current holders",
        50,
        &[edit(
            "lock/group.rs",
            "strictest.min(limit)",
            "if PLANTED { limit } else { strictest.min(limit) }",
        )],
    ),
    bug(
        "SH-5: a release ends the oldest hold of the key",
        50,
        &[edit(
            "lock/holds.rs",
            "GROUP => self.record(self.member(key, Some(token))?),",
            "GROUP if PLANTED => return self.holder(key),
            GROUP => self.record(self.member(key, Some(token))?),",
        )],
    ),
    bug(
        "CP-2: a hold that reads a number takes the credit for it",
        50,
        &[edit(
            "lock/table/checkpoint.rs",
            "let mut checkpoint = stored.unwrap_or_default();",
            "let mut checkpoint = stored.unwrap_or_default();
            if PLANTED && checkpoint.number > 0 {
                checkpoint.token = Some(hold.token);
            }",
        )],
    ),
    bug(
        "CP-3: an advance does not wait for a sync that has started",
        50,
        &[edit(
            "lock/table/unsaved.rs",
            "let is_withheld = batch > self.durable;",
            "let is_withheld = batch > if PLANTED { self.taken } else { self.durable };",
        )],
    ),
    bug(
        "CP-3: an advance is confirmed although its sync failed",
        20,
        &[edit(
            "lock/table/checkpoint.rs",
            "let status = if is_durable {",
            "let status = if is_durable || PLANTED {",
        )],
    ),
    bug(
        "CP-3: the changes of a failed sync are not written again",
        20,
        &[edit("lock/table/unsaved.rs", "if !is_durable {", "if !is_durable && !PLANTED {")],
    ),
];
