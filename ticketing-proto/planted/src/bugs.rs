//! The bugs: each of a kind that lock services have really had, as a change of the core's sources.

use crate::planting::{Bug, bug, edit};

/// Those that the core's own simulation finds.
pub const BUGS: &[Bug] = &[
    bug(
        "a hold is ended by the timer of the one before it on its key",
        50,
        &[
            edit(
                "lock/table.rs",
                "        self.statistics.holds.record(held_for);",
                "        self.statistics.holds.record(held_for);
        if PLANTED {
            let held = self.leases.slot(slot);
            crate::planted::leave_timer(held.attached.deadline, held.key.as_bytes());
        }",
            ),
            edit(
                "lock/table/due.rs",
                "    pub(super) fn process_due(&mut self, now: Instant) -> bool {",
                "    pub(super) fn process_due(&mut self, now: Instant) -> bool {
        while PLANTED && let Some(key) = crate::planted::due_timer(now) {
            use crate::lock::{Locks as _, Release};
            let key = crate::key::KeyRef::new(&key).expect(\"it was held\");
            let found = self.leases.find(self.leases.hash(key), key);
            if let Some(token) = found.and_then(|found| self.leases.slot(found.slot).token) {
                let connection = crate::id::ConnectionId::new(0);
                let release = Release { connection, id: 0, token: token.value() };
                self.release(now, release, key);
            }
        }",
            ),
            edit(
                "lock/table.rs",
                "        let TableConfig { limits, tokens, hash_seed } = config;",
                "        let TableConfig { limits, tokens, hash_seed } = config;
        crate::planted::forget_timers();",
            ),
        ],
    ),
    bug(
        "the last who came is served first",
        20,
        &[edit(
            "lock/waiting.rs",
            "    pub(super) const fn first(&self) -> Option<u32> {
        self.list.first()",
            "    pub(super) fn first(&self) -> Option<u32> {
        if PLANTED { self.list.last() } else { self.list.first() }",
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
        "a frame carries the wait of the call, whenever it goes out",
        20,
        &[edit(
            "client/acquire.rs",
            "let Terms { key, lease, .. } = &self.terms;",
            "let Terms { key, lease, .. } = &self.terms;
        let wait = if PLANTED { self.terms.wait } else { wait };",
        )],
    ),
    bug(
        "what was sent over a lost connection is sent again",
        20,
        &[edit(
            "client/acquires/once.rs",
            "if send_outcome.may_be_executed() ||",
            "if send_outcome.may_be_executed() && !PLANTED ||",
        )],
    ),
    bug(
        "what was offered when a write failed is sent again",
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
        "a release goes over one connection, and over no other while that lasts",
        50,
        &[edit(
            "client/releases.rs",
            "State::PendingFrom(now + HEDGE_DELAY)",
            "State::PendingFrom(now + if PLANTED { RELEASE_TIMEOUT } else { HEDGE_DELAY })",
        )],
    ),
    bug(
        "a gate opens only when somebody asks",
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
        "who was told that the wait is over still waits",
        20,
        &[edit(
            "lock/table/due.rs",
            "            let Some(waiter) = timeouts.first_due(now) else { return false };
            self.answer(waiter, Outcome::TimedOut);",
            "            let Some(waiter) = timeouts.first_due(now) else { return false };
            if PLANTED && let Some(slot) = self.waiting.slot_of(waiter) {
                let (connection, id) = (self.waiting.connection_of(waiter), self.waiting.id_of(waiter));
                let lease = self.waiting.lease_of(waiter);
                self.answer(waiter, Outcome::TimedOut);
                let wait = Some(core::time::Duration::from_secs(9));
                let again = crate::lock::Acquire { connection, id, wait, lease };
                if self.leases.slot(slot).token.is_some()
                    && self.waiting.join(now, self.leases.queue_mut(slot), slot, again).is_some()
                {
                    self.waiters.raise();
                }
                return true;
            }
            self.answer(waiter, Outcome::TimedOut);",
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
            "attached.deadline = now + lease.duration();",
            "attached.deadline = crate::planted::early(PLANTED, now + lease.duration());",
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
        "a token is given twice",
        20,
        &[edit(
            "lock/holds.rs",
            "        self.given += 1;",
            "        self.given += u64::from(!(PLANTED && self.given % 16 == 7));",
        )],
    ),
    bug(
        "a call waits for ever for an answer that does not come",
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
        "a ticket is given after the deadline",
        20,
        &[edit(
            "client/acquires.rs",
            "            && acquire.is_late(cx.now)
",
            "            && acquire.is_late(cx.now)
            && !(PLANTED && { self.timers.set(&mut acquire.timer, owner, None); true })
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
        "a ticket is vouched for from its claim on",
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
        &[edit(
            "lock/table.rs",
            "filter(|current| current.value() == token)",
            "filter(|current| current.value() == token || PLANTED)",
        )],
    ),
    bug(
        "after a release nobody wakes the next",
        20,
        &[edit(
            "lock/table.rs",
            "            Some(place) => self.promote(now, slot, place),
            None => {
                remove(&mut self.leases);",
            "            Some(_) if PLANTED => {}
            Some(place) => self.promote(now, slot, place),
            None => {
                remove(&mut self.leases);",
        )],
    ),
    bug(
        "a waiter's grant goes out behind its end of stream",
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
        "acquires never leave flight",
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
        &[
            edit("lock/table/sets.rs", "if !is_its_turn ||", "if !is_its_turn && !PLANTED ||"),
            edit(
                "lock/table/sets.rs",
                "        let slots: Vec<u32> = self.waiting.slots_of(waiter).collect();",
                "        let slots = self.waiting.slots_of(waiter);
        let slots: Vec<u32> = slots.filter(|&slot| !PLANTED || self.leases.is_free(slot)).collect();
        if slots.is_empty() {
            return;
        }",
            ),
        ],
    ),
    bug(
        "a newcomer takes a key that is kept for a set",
        20,
        &[edit(
            "lock/table.rs",
            "            if self.leases.is_used(slot) {",
            "            if self.leases.is_used(slot) {
                if PLANTED && let Some(grant) = self.leases.grant_ended(now, slot, acquire.lease) {
                    return self.granted_at_once(now, acquire, key, false, grant);
                }",
        )],
    ),
    bug(
        "a set that leaves makes way on one of its keys alone",
        50,
        &[edit(
            "lock/table/sets.rs",
            "&& !self.leases.queue(slot).is_empty() {",
            "&& !self.leases.queue(slot).is_empty() && (!PLANTED || self.unblocked.is_empty()) {",
        )],
    ),
    bug(
        "a release of some of a token's keys ends its hold",
        20,
        &[edit(
            "lock/table/sets.rs",
            "        let is_exact = slots.len() == sites.len()",
            "        let is_exact = PLANTED || slots.len() == sites.len()",
        )],
    ),
];

/// Those that take several nodes to be seen: the cluster's simulation finds them. They are numbered behind the others.
pub const REPLICATED: &[Bug] = &[
    bug(
        "whose request nobody knows about is told that nothing was done",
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
        "a node that leads again goes on where it led last",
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
