//! The mutants. In an edit, `PLANTED` is true while that mutant is enabled.

use crate::core_mutants::{BUGS, REPLICATED};
use crate::planting::{Edit, edit};

const SEEDS: &str = "many_seeds";
const HTTP_SEEDS: &str = "http::many_seeds";
const SHARING_SEEDS: &str = "sharing::many_seeds";
const CHECKPOINT_SEEDS: &str = "checkpoints::many_seeds";
const RESTARTS: &str = "scenarios::leases_expire_on_time_while_a_node_restarts_every_2_s";
const UNKNOWN_OUTCOME: &str = "scenarios::an_acquire_that_outlasts_its_leader_is_indeterminate";
const RENEWED: &str = "extension::a_new_leader_times_each_lease_from_its_last_renewal";

#[derive(Clone, Copy)]
pub(super) struct Mutant {
    pub(super) name: &'static str,
    /// The test that must fail.
    pub(super) test: &'static str,
    pub(super) package: &'static str,
    pub(super) edits: &'static [Edit],
}

pub(super) fn all() -> Vec<Mutant> {
    // Random faults rarely leave an outcome unknown to a client of the base protocol.
    let (unknown_outcome, others) = REPLICATED.split_first().unwrap();
    let unknown_outcome = in_core(unknown_outcome.name, UNKNOWN_OUTCOME, unknown_outcome.edits);
    // The core's first mutant expires a hold by key instead of by token.
    let others = others.iter().chain(&BUGS[..1]).map(|bug| in_core(bug.name, SEEDS, bug.edits));
    CLUSTER.iter().copied().chain([unknown_outcome]).chain(others).collect()
}

const fn mutant(name: &'static str, test: &'static str, edits: &'static [Edit]) -> Mutant {
    Mutant { name, test, package: "ticketing-cluster", edits }
}

const fn in_core(name: &'static str, test: &'static str, edits: &'static [Edit]) -> Mutant {
    Mutant { name, test, package: "ticketing-proto", edits }
}

const fn in_gateway(name: &'static str, test: &'static str, edits: &'static [Edit]) -> Mutant {
    Mutant { name, test, package: "ticketing-http", edits }
}

const CLUSTER: &[Mutant] = &[
    mutant(
        "the leader replies before the entry is committed",
        SEEDS,
        &[edit(
            "drive.rs",
            "window.proposed();",
            "window.proposed(); if PLANTED { server.handle_committed(); }",
        )],
    ),
    mutant(
        "each node decides by its own clock whether a lease has expired",
        SEEDS,
        &[edit(
            "state/replica.rs",
            "self.holds.apply_change(&command);",
            "if PLANTED {
                type Deadlines = std::collections::BTreeMap<(usize, u64), tokio::time::Instant>;
                static DEADLINES: std::sync::Mutex<Deadlines> = std::sync::Mutex::new(Deadlines::new());
                let (mut deadlines, now) = (DEADLINES.lock().unwrap(), tokio::time::Instant::now());
                let node = std::ptr::from_ref(self).addr();
                match &command {
                    lock::Change::Base(lock::Command::Grant { lease, .. }) => {
                        let deadline = now + std::time::Duration::from_secs(lease.secs().into());
                        deadlines.insert((node, self.holds.last_given() + 1), deadline);
                    }
                    lock::Change::Base(lock::Command::Expire { token, .. })
                        if deadlines.get(&(node, token.value())) > Some(&now) => continue,
                    _ => {}
                }
            }
            self.holds.apply_change(&command);",
        )],
    ),
    mutant(
        "the vote is not persisted",
        SEEDS,
        &[edit(
            "log/mod.rs",
            "self.write_through(|journal| journal.save_ballot",
            "if PLANTED { return Ok(()); } self.write_through(|journal| journal.save_ballot",
        )],
    ),
    mutant(
        "a snapshot with few holds loads as empty, token counter included",
        SEEDS,
        &[edit(
            "state/replica.rs",
            "let holds = Holds::read(holds, hash_seed)?;",
            "let holds = Holds::read(holds, hash_seed)?;
            let holds = if PLANTED && holds.len() <= 2 { Holds::new(first(1), hash_seed) } else { holds };",
        )],
    ),
    mutant(
        "the log is not synced on reopen",
        "scenarios::a_restarted_follower_acknowledges_only_synced_entries",
        &[edit("store/mod.rs", "opened.log.flush().await?;", "if !PLANTED { opened.log.flush().await?; }")],
    ),
    mutant(
        "a log that ends below its watermark is accepted",
        SEEDS,
        &[edit("opened.rs", "_ if end >= synced", "_ if PLANTED || end >= synced")],
    ),
    mutant(
        "the watermark is not raised",
        SEEDS,
        &[edit(
            "log/sync.rs",
            "watermark.raise(position)",
            "watermark.raise(if PLANTED { 0 } else { position })",
        )],
    ),
    mutant(
        "the hold ages of any one peer are trusted",
        "defects::a_bad_clock_on_another_member_does_not_shorten_a_lease",
        &[
            edit("node/monitor.rs", "if is_fresh && is_leader", "if is_fresh && (PLANTED || is_leader)"),
            edit("node/clock.rs", "!gain.is_zero() {", "!gain.is_zero() && !PLANTED {"),
        ],
    ),
    mutant(
        "a follower counts jumps and drift of its clock",
        SEEDS,
        &[
            edit("node/clock.rs", "if step > MAX_STEP", "if !PLANTED && step > MAX_STEP"),
            edit("node/clock.rs", "if is_leader &&", "if is_leader && !PLANTED &&"),
        ],
    ),
    mutant(
        "a follower counts what its clock gains on the leader's",
        "defects::a_fast_clock_before_a_node_becomes_the_leader_does_not_shorten_a_lease",
        &[edit("node/clock.rs", "discount(gain)", "discount(if PLANTED { Duration::ZERO } else { gain })")],
    ),
    mutant(
        "a stalled leader does not resign",
        SEEDS,
        &[edit(
            "node/stall/rule.rs",
            "self.stuck.is_over_limit(&self.limits)",
            "(!PLANTED && self.stuck.is_over_limit(&self.limits))",
        )],
    ),
    mutant(
        "the followers never suspect a leader",
        "bad_links::a_leader_on_a_lossy_link_is_replaced_and_no_hold_is_lost",
        &[edit("peer/suspicion.rs", "let is_suspect = ", "let is_suspect = !PLANTED && ")],
    ),
    mutant(
        "the voters keep appending a suspect's entries during an election",
        "bad_links::a_leader_that_keeps_appending_is_replaced_by_the_first_campaign",
        &[edit(
            "peer/suspicion.rs",
            "self.term.held_until.filter(|&until| ",
            "self.term.held_until.filter(|&until| !PLANTED && ",
        )],
    ),
    mutant(
        "a follower with a hung disk suspects the leader",
        "second_faults::three_nodes_with_a_distant_leader",
        &[edit(
            "peer/suspicion.rs",
            "sync_latency < self.slow_sync",
            "(PLANTED || sync_latency < self.slow_sync)",
        )],
    ),
    mutant(
        "a follower supports a candidate that has no quorum",
        "second_faults::followers_that_cannot_win_delay_no_commit",
        &[edit(
            "peer/suspicion.rs",
            "term.candidates.len() < needs",
            "(!PLANTED && term.candidates.len() < needs)",
        )],
    ),
    in_core(
        "a base grant is sent after its lease has expired",
        "scenarios::a_base_grant_that_expires_before_its_commit_is_busy",
        &[edit(
            "lock/table/persistence.rs",
            "_ => Answer { outcome: Outcome::Busy, ..answer },",
            "_ if PLANTED => answer, _ => Answer { outcome: Outcome::Busy, ..answer },",
        )],
    ),
    mutant(
        "one early commit doubles the time until a resignation",
        "defects::an_earlier_commit_does_not_delay_a_resignation",
        &[edit(
            "node/stall/rule.rs",
            "if !progress.has_committed {",
            "if !progress.has_committed
                && !(PLANTED && self.stuck.since_batch > self.stuck.since_commit + CHECK_INTERVAL) {",
        )],
    ),
    mutant(
        "the hold ages that a peer reported outlive its connection",
        "defects::successive_fast_clocks_do_not_confirm_each_other",
        &[
            edit("node/monitor.rs", "in peers.keys() {", "in peers.keys().filter(|_| !PLANTED) {"),
            edit(
                "node/monitor.rs",
                "if matches!(response, Ok(Err(_)))",
                "if !PLANTED && matches!(response, Ok(Err(_)))",
            ),
        ],
    ),
    mutant(
        "a node that has resigned campaigns first",
        "defects::three_of_five_nodes_serve_within_20_s_after_two_stalled_leaders",
        &[edit(
            "peer/resignation.rs",
            "until.elapsed() < DEFERENCE",
            "!PLANTED && until.elapsed() < DEFERENCE",
        )],
    ),
    mutant(
        "hold ages from peers are ignored",
        RESTARTS,
        &[edit(
            "state/ages.rs",
            "*self = Self::from_marks(",
            "if PLANTED { return; } *self = Self::from_marks(",
        )],
    ),
    mutant(
        "hold ages from peers are overestimated",
        RESTARTS,
        &[edit("state/ages.rs", "millis.into()", "u64::from(millis) + if PLANTED { 500 } else { 0 }")],
    ),
    in_core(
        "hold ages are capped at the leader's uptime",
        RESTARTS,
        &[edit(
            "lock/leases/inheritance.rs",
            "youngest.min(age(since))",
            "youngest.min(age(since)).min(if PLANTED { now.since_origin() } else { Duration::MAX })",
        )],
    ),
    in_core(
        "XR-3: a renewed lease is timed from its grant",
        RENEWED,
        &[edit(
            "lock/leases/inheritance.rs",
            "renewal(hold).unwrap_or(",
            "renewal(hold).filter(|_| !PLANTED).unwrap_or(",
        )],
    ),
    in_core(
        "XR-3: later tokens are assumed to have younger leases",
        RENEWED,
        &[edit(
            "lock/leases/inheritance.rs",
            "starts.sort_unstable();",
            "if !PLANTED { starts.sort_unstable(); }",
        )],
    ),
    in_core(
        "XR-3: an expiry ends a hold that was renewed since",
        "extension::an_expiry_has_no_effect_after_a_renewal",
        &[edit("lock/apply.rs", "latest == renewal", "latest == renewal || PLANTED && renewal.is_some()")],
    ),
    in_core(
        "XA-5: an undelivered grant is revoked after it was resumed",
        "extension::an_undelivered_grant_is_not_revoked_after_a_resume",
        &[edit(
            "lock/table/release.rs",
            "self.leases.is_revocable(hold)",
            "(PLANTED || self.leases.is_revocable(hold))",
        )],
    ),
    in_core(
        "XA-4: finished request ids are not replicated",
        HTTP_SEEDS,
        &[edit(
            "lock/table/retry.rs",
            "is_shared && !self.leases.finish(request)",
            "is_shared && !PLANTED && !self.leases.finish(request)",
        )],
    ),
    in_gateway(
        "the gateway counts a grant's validity from its response",
        HTTP_SEEDS,
        &[edit(
            "exchange.rs",
            "peer_time, grant.valid_until)",
            "peer_time, if PLANTED { grant.valid_until + now.saturating_since(self.arrival.at) } else { grant.valid_until })",
        )],
    ),
    in_gateway(
        "the gateway trusts its own clock for the time before a resend",
        "http::a_fast_clock_does_not_extend_the_deadline_of_a_resent_acquire",
        &[edit(
            "deadline.rs",
            "(None, None) => elapsed,",
            "_ if PLANTED => elapsed, (None, None) => elapsed,",
        )],
    ),
    in_core(
        "WA-3: a query shows uncommitted holds",
        SHARING_SEEDS,
        &[edit("lock/leader.rs", "Status::Holders => true,", "Status::Holders => !PLANTED,")],
    ),
    in_core(
        "WA-3: a deposed leader answers a query without a commit",
        "sharing::a_deposed_leader_shows_no_outdated_holder",
        &[edit(
            "lock/leader.rs",
            "let pending = Pending::new(caller, operation, status);",
            "if PLANTED && status == Status::Holders && self.entries_under_way() == 0 && !self.has_entry() {
                return Some(status);
            }
            let pending = Pending::new(caller, operation, status);",
        )],
    ),
    in_core(
        "CP-2: a read resets the number",
        CHECKPOINT_SEEDS,
        &[edit(
            "checkpoint.rs",
            "let is_raised = number > self.number;",
            "let is_raised = number > self.number || PLANTED;",
        )],
    ),
    in_core(
        "CP-3: an advance is answered before the commit",
        CHECKPOINT_SEEDS,
        &[edit(
            "lock/leader.rs",
            "Status::Checkpoint | Status::TooManyCheckpoints => true,",
            "Status::Checkpoint | Status::TooManyCheckpoints => !PLANTED,",
        )],
    ),
    mutant(
        "CP-4: the first leader ignores the checkpoints of other members",
        CHECKPOINT_SEEDS,
        &[edit(
            "node/bootstrap.rs",
            "seed::mark(&mut members);",
            "if !PLANTED { seed::mark(&mut members); }",
        )],
    ),
    in_core(
        "a gateway resends renewals without a limit, even those that no caller waits for",
        "overload::batched_renewals_recover_within_5_s_of_a_stall",
        &[
            edit("client/calls.rs", ".filter(|_| !is_displaced)", ".filter(|_| !is_displaced && !PLANTED)"),
            edit(
                "client/calls.rs",
                "if self.has_attempt_on(call, link) =>",
                "if self.has_attempt_on(call, link) && !PLANTED =>",
            ),
            edit(
                "client/links/routing.rs",
                "self.enable_windows(link);",
                "if !PLANTED { self.enable_windows(link); }",
            ),
            edit(
                "client/broker/gateway.rs",
                "calls.end(id, Err(CallError::Closed), links);",
                "if !PLANTED { calls.end(id, Err(CallError::Closed), links); }",
            ),
        ],
    ),
    mutant(
        "XA-7: queue positions ignore the leader epoch",
        "extension::twelve_waiters_keep_their_order_through_two_failovers",
        &[edit("drive.rs", "with_epoch(leadership.0)", "with_epoch(if PLANTED { 1 } else { leadership.0 })")],
    ),
];
