//! Cases that take a minute, to test long waits, leases and idle periods.

use std::thread::sleep;
use std::time::{Duration, Instant};

use super::super::bench::Bench;
use crate::case::{Case, Verdict};
use crate::wire::Reply;

/// Long enough to trigger any 60 s timeout.
const LONG: Duration = Duration::from_secs(65);

pub(super) const CASES: &[Case<Bench>] = &[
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

fn quiet_connections(bench: &mut Bench) -> Verdict {
    let [mut fresh, mut used] = [bench.peer()?, bench.peer()?];
    used.sentinel(&bench.key("before"))?;
    sleep(LONG);
    fresh.sentinel(&bench.key("fresh"))?;
    used.sentinel(&bench.key("used"))
}

fn longest_wait_and_lease(bench: &mut Bench) -> Verdict {
    let [mut holder, mut waiter] = [bench.peer()?, bench.peer()?];
    let key = bench.key("k");
    let token = holder.take(250, 1, &key)?;
    waiter.acquire(255, 250, 2, &key)?;
    waiter.sentinel(&bench.key("queued"))?;
    sleep(LONG);
    holder.give_back(token, &key)?;
    let token = waiter.granted(2, &key)?;
    waiter.give_back(token, &key)
}

const MINUTE: Duration = Duration::from_secs(60);

fn lease_of_a_minute(bench: &mut Bench) -> Verdict {
    let [mut holder, mut waiter] = [bench.peer()?, bench.peer()?];
    let key = bench.key("k");
    let start = Instant::now();
    holder.take(60, 1, &key)?;
    waiter.acquire(255, 60, 2, &key)?;
    waiter.sentinel(&bench.key("queued"))?;
    let patience = MINUTE + bench.settings().timeout;
    let token = waiter.granted_within(patience, 2, &key)?;
    bench.in_time("the waiter's grant", start, MINUTE, waiter.heard_at())?;
    waiter.give_back(token, &key)
}

fn wait_of_a_minute(bench: &mut Bench) -> Verdict {
    let [mut holder, mut waiter] = [bench.peer()?, bench.peer()?];
    let key = bench.key("k");
    let token = holder.take(250, 1, &key)?;
    let start = Instant::now();
    waiter.acquire(60, 60, 2, &key)?;
    let patience = MINUTE + bench.settings().timeout;
    waiter.expect_within(patience, &Reply::TimedOut { owner: 2, key: key.clone() })?;
    bench.in_time("`T`", start, MINUTE, waiter.heard_at())?;
    bench.peer()?.give_back(token, &key)
}
