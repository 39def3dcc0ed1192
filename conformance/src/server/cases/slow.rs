//! Cases that take a minute, to test long waits, leases and idle periods.

use std::thread::sleep;
use std::time::{Duration, Instant};

use super::super::context::CaseContext;
use crate::case::{Case, Verdict};
use crate::wire::Reply;

/// Long enough to trigger any 60 s timeout.
const LONG: Duration = Duration::from_secs(65);

pub(super) const CASES: &[Case<CaseContext>] = &[
    Case::new(
        "slow/quiet-connections",
        &["TR-5"],
        "An authenticated connection stays open when idle for more than a minute, whether or not it has \
         sent requests.",
        quiet_connections,
    )
    .long(),
    Case::new(
        "slow/longest-wait-and-lease",
        &["FI-1", "FI-2", "OP-3", "OP-6", "TR-5"],
        "A 250 s lease and a 255 s wait remain active after more than a minute on idle connections.",
        longest_wait_and_lease,
    )
    .long(),
    Case::new(
        "slow/lease-of-a-minute",
        &["FI-2", "OP-6"],
        "A 60 s lease expires after 60 s.",
        lease_of_a_minute,
    )
    .long(),
    Case::new(
        "slow/wait-of-a-minute",
        &["FI-1", "OP-3"],
        "A 60 s wait expires after 60 s.",
        wait_of_a_minute,
    )
    .long(),
];

fn quiet_connections(context: &mut CaseContext) -> Verdict {
    let [mut fresh, mut used] = [context.peer()?, context.peer()?];
    used.sentinel(&context.key("before"))?;
    sleep(LONG);
    fresh.sentinel(&context.key("fresh"))?;
    used.sentinel(&context.key("used"))
}

fn longest_wait_and_lease(context: &mut CaseContext) -> Verdict {
    let [mut holder, mut waiter] = [context.peer()?, context.peer()?];
    let key = context.key("k");
    let token = holder.lock(250, 1, &key)?;
    waiter.acquire(255, 250, 2, &key)?;
    waiter.sentinel(&context.key("queued"))?;
    sleep(LONG);
    holder.unlock(token, &key)?;
    let token = waiter.expect_grant(2, &key)?;
    waiter.unlock(token, &key)
}

const MINUTE: Duration = Duration::from_secs(60);

fn lease_of_a_minute(context: &mut CaseContext) -> Verdict {
    let [mut holder, mut waiter] = [context.peer()?, context.peer()?];
    let key = context.key("k");
    let start = Instant::now();
    holder.lock(60, 1, &key)?;
    waiter.acquire(255, 60, 2, &key)?;
    waiter.sentinel(&context.key("queued"))?;
    let timeout = MINUTE + context.settings().timeout;
    let token = waiter.expect_grant_within(timeout, 2, &key)?;
    context.expect_on_time("the waiter's grant", start, MINUTE, waiter.received_at())?;
    waiter.unlock(token, &key)
}

fn wait_of_a_minute(context: &mut CaseContext) -> Verdict {
    let [mut holder, mut waiter] = [context.peer()?, context.peer()?];
    let key = context.key("k");
    let token = holder.lock(250, 1, &key)?;
    let start = Instant::now();
    waiter.acquire(60, 60, 2, &key)?;
    let timeout = MINUTE + context.settings().timeout;
    waiter.expect_within(timeout, &Reply::TimedOut { owner: 2, key: key.clone() })?;
    context.expect_on_time("`T`", start, MINUTE, waiter.received_at())?;
    context.peer()?.unlock(token, &key)
}
