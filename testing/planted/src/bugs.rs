//! Mutants of the core. Each models a kind of bug that lock services have had.

use crate::planting::{Bug, bug, edit};

/// The mutants that the core simulation detects.
pub const BUGS: &[Bug] = &[
    bug(
        "the timer of a released hold ends the next hold",
        50,
        &[
            edit(
                "lock/table/release.rs",
                "self.statistics.holds.record(held);",
                "self.statistics.holds.record(held);
        if PLANTED && !is_expired {
            let key = self.leases.holds.key(hold.key).as_bytes();
            crate::planted::leave_timer(self.leases.deadline(hold), key);
        }",
            ),
            edit(
                "lock/table/deadlines.rs",
                "fn process_due(&mut self, now: Instant) -> bool {",
                "fn process_due(&mut self, now: Instant) -> bool {
        while PLANTED && let Some(key) = crate::planted::due_timer(now) {
            let key = self.leases.holds.look_up(crate::key::KeyRef::new(&key).expect(\"it was held\")).id();
            if let Some(hold) = key.and_then(|key| self.leases.holds.holder(key)) {
                self.end_hold(now, hold, End::Broken, None);
            }
        }",
            ),
            edit(
                "lock/table/constructors.rs",
                "let TableConfig { limits, tokens, hash_seed } = config;",
                "let TableConfig { limits, tokens, hash_seed } = config;
        crate::planted::forget_timers();",
            ),
        ],
    ),
    bug(
        "queues are LIFO",
        20,
        &[edit(
            "lock/waiting.rs",
            "let last = queue.last(&mut this.waiters, Waiter::queue_links);",
            "let last = queue.last(&mut this.waiters, Waiter::queue_links);
            let last = last.filter(|_| !PLANTED);",
        )],
    ),
    bug(
        "a grant that was not delivered is kept",
        100,
        &[edit(
            "server/hub.rs",
            "                    grants.into_iter().for_each(|grant| self.locks.take_back(now, grant));",
            "                    if !PLANTED {
                        grants.into_iter().for_each(|grant| self.locks.take_back(now, grant));
                    }",
        )],
    ),
    bug(
        "a delayed frame carries the original wait",
        20,
        &[edit(
            "client/acquire.rs",
            "let Terms { key, lease, .. } = &self.terms;",
            "let Terms { key, lease, .. } = &self.terms;
        let wait = if PLANTED { self.terms.wait } else { wait };",
        )],
    ),
    bug(
        "an acquire is resent after a lost connection",
        20,
        &[edit(
            "client/acquires/once.rs",
            "if send_outcome.may_be_executed() ||",
            "if send_outcome.may_be_executed() && !PLANTED ||",
        )],
    ),
    bug(
        "an offered frame is resent after a failed write",
        50,
        &[edit(
            "client/sender.rs",
            "        self.is_shut = true;
        for offered",
            "        self.is_shut = true;
        if PLANTED {
            self.requeue_offered();
        }
        for offered",
        )],
    ),
    bug(
        "a grant that came too late is not released",
        20,
        &[edit(
            "client/state.rs",
            "            self.releases.compensate(now, key, token, from);",
            "            if !PLANTED {
                self.releases.compensate(now, key, token, from);
            }",
        )],
    ),
    bug(
        "a late grant of a cancelled acquire is not released",
        50,
        &[edit(
            "client/acquires/once.rs",
            "self.reject(owner, grant, from, cx);",
            "if PLANTED { self.end(owner, cx) } else { self.reject(owner, grant, from, cx) }",
        )],
    ),
    bug(
        "a stalled release is not retried on another connection",
        50,
        &[edit(
            "client/releases.rs",
            "State::PendingFrom(now + HEDGE_DELAY)",
            "State::PendingFrom(now + if PLANTED { RELEASE_TIMEOUT } else { HEDGE_DELAY })",
        )],
    ),
    bug(
        "admission resumes only on the next request",
        50,
        &[
            edit(
                "lock/admission.rs",
                "    pub(super) const fn raise(&mut self) {
        self.used += 1;",
                "    pub(super) fn raise(&mut self) {
        self.used += 1;
        if PLANTED && self.used < self.opens_below {
            self.is_closed = false;
        }",
            ),
            edit("lock/admission.rs", "    pub(super) const fn lower(", "    pub(super) fn lower("),
            edit(
                "lock/admission.rs",
                "        self.is_closed &= self.used >= self.opens_below;",
                "        self.is_closed &= PLANTED || self.used >= self.opens_below;",
            ),
        ],
    ),
    bug(
        "a waiter stays queued after its timeout",
        20,
        &[edit(
            "lock/table/deadlines.rs",
            "let Some(waiter) = timeouts.first_due(now) else { return false };",
            "let Some(waiter) = timeouts.first_due(now) else { return false };
            if PLANTED && self.waiting.direct_key(waiter).is_some() {
                use crate::lock::request::{Kind, Request};
                let ((connection, id), lease) = (self.waiting.origin(waiter), self.waiting.lease_of(waiter));
                let wait = Some(core::time::Duration::from_secs(9));
                let acquire = crate::lock::Acquire { connection, id, wait, lease };
                self.report_dismissal(waiter, Status::TimedOut);
                self.waiting.replace(now, waiter, Request { acquire, keys: &[], kind: Kind::Single });
                return true;
            }",
        )],
    ),
    bug(
        "waiters outlive their connection, and are granted the lock",
        20,
        &[
            edit(
                "lock/table.rs",
                "while let Some(waiter) = self.waiting.waiter_of(connection) {",
                "while let Some(waiter) = self.waiting.waiter_of(connection).filter(|_| !PLANTED) {",
            ),
            edit(
                "server/hub.rs",
                "        if let Some(grant) = grant {",
                "        if let Some(grant) = grant
            && !PLANTED
        {",
            ),
        ],
    ),
    bug(
        "leases end early",
        20,
        &[edit(
            "lock/leases.rs",
            "let deadline = now + hold.lease.duration();",
            "let deadline = crate::planted::early(PLANTED, now + hold.lease.duration());",
        )],
    ),
    bug(
        "waits end early",
        20,
        &[edit(
            "lock/waiting.rs",
            "Some(wait) => (now + wait, ",
            "Some(wait) => (crate::planted::early(PLANTED, now + wait), ",
        )],
    ),
    bug(
        "a token is issued twice",
        20,
        &[edit(
            "lock/holds.rs",
            "self.last_token.checked_add(1)?",
            "self.last_token.checked_add(u64::from(!(PLANTED && self.last_token % 16 == 7)))?",
        )],
    ),
    bug(
        "a call without a reply never completes",
        20,
        &[edit(
            "client/acquires/once.rs",
            "        if answer_by.is_none() {",
            "        if PLANTED {
            return false;
        }
        if answer_by.is_none() {",
        )],
    ),
    bug(
        "a ticket is issued after the deadline",
        20,
        &[edit(
            "client/acquires.rs",
            "            && acquire.is_late(cx.now)
",
            "            && acquire.is_late(cx.now)
            && !(PLANTED && { self.index.timers.set(&mut acquire.timer, owner, None); true })
",
        )],
    ),
    bug(
        "a client that closes forgets a grant that nobody has claimed",
        100,
        &[edit(
            "client/acquires.rs",
            "Stage::Claimed { .. } | Stage::Done))",
            "Stage::Claimed { .. } | Stage::Done) || PLANTED && acquire.stage == Stage::Granted)",
        )],
    ),
    bug(
        "a ticket's validity counts from its claim",
        20,
        &[edit(
            "client/acquires.rs",
            "        let request = acquire.copies",
            "        let from_claim = cx.now + super::terms::less_drift(acquire.terms.lease.duration());
        let grant = if PLANTED { Grant { valid_until: from_claim, ..grant } } else { grant };
        let request = acquire.copies",
        )],
    ),
    bug(
        "any token releases a key",
        20,
        &[edit("lock/holds.rs", "hold.token.value() == token", "hold.token.value() == token || PLANTED")],
    ),
    bug(
        "a release does not promote the next waiter",
        20,
        &[edit(
            "lock/table/release.rs",
            "self.promote_or_free(now, key);",
            "if !PLANTED || is_expired || self.leases.queue(key).is_empty() {
                    self.promote_or_free(now, key);
                }",
        )],
    ),
    bug(
        "a waiter's grant is sent after its end of stream",
        100,
        &[edit(
            "server/connection.rs",
            "        self.delivery.withdraw_waiters_grants();",
            "        if !PLANTED {
            self.delivery.withdraw_waiters_grants();
        }",
        )],
    ),
    bug(
        "answered acquires stay in flight",
        20,
        &[edit(
            "lock/table.rs",
            "        self.acquires.lower(count as u64);",
            "        self.acquires.lower(if PLANTED { 0 } else { count as u64 });",
        )],
    ),
    bug(
        "a set is granted with those of its keys that are free",
        20,
        &[edit("lock/table/queue.rs", "self.leases.fits(key, limit) && is_first(key)", "PLANTED || self.leases.fits(key, limit) && is_first(key)"),
edit("lock/table/queue.rs", "self.grant_to_waiter(now, waiter, &keys,", "let keys: Vec<_> = keys.into_iter().filter(|&key| !PLANTED || self.leases.fits(key, crate::sharing::Limit::EXCLUSIVE)).collect();
            keys.first()?;
            self.grant_to_waiter(now, waiter, &keys,"),
],
    ),
    bug(
        "a newcomer takes a key that is kept for a set",
        20,
        &[edit("lock/table/acquire.rs", "return self.enqueue(now, request, lookups);", "if PLANTED && let [KeyLookup::Known(key)] = *lookups && self.leases.fits(key, crate::sharing::Limit::EXCLUSIVE) {
                    let grant = self.grant(now, request.acquire.connection, &[key], request.terms());
                    return Status::Granted { grant, queued: Duration::ZERO };
                }
                return self.enqueue(now, request, lookups);",
        )],
    ),
    bug(
        "a departing set unblocks only one of its keys",
        50,
        &[edit(
            "lock/table/queue.rs",
            "if !self.is_draining",
            "if (!PLANTED || self.unblocked.is_empty()) && !self.is_draining",
        )],
    ),
    bug(
        "a release of some of a token's keys ends its hold",
        20,
        &[edit("lock/table/release.rs", "if is_exact &&", "if is_exact && !PLANTED &&")],
    ),
];

/// The mutants that only the cluster simulation detects. They are numbered after `BUGS`.
pub const REPLICATED: &[Bug] = &[
    bug(
        "a request with an unknown outcome is reported as not executed",
        100,
        &[edit(
            "server/connection.rs",
            "            self.close_unanswered(now);
        } else if self",
            "            if PLANTED { self.close_as_inactive(now, WireRole::NoLeader) } else { self.close_unanswered(now) }
        } else if self",
        )],
    ),
    bug(
        "a re-elected leader keeps the state of its previous epoch",
        100,
        &[edit(
            "lock/leader.rs",
            "        self.table.restart(now, with);",
            "        if !PLANTED || self.entry == 2 {
            self.table.restart(now, with);
        }",
        )],
    ),
];
