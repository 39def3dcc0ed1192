//! Lease expiry.

use std::thread::sleep;
use std::time::{Duration, Instant};

use super::super::context::CaseContext;
use super::super::peer::{Peer, Received};
use crate::case::{Case, Stop, Verdict};
use crate::transcript::readable;
use crate::wire::Reply;

/// The interval between probes of a key that should become free.
const POLL: Duration = Duration::from_millis(100);

pub(super) const CASES: &[Case<CaseContext>] = &[
    Case::new(
        "leases/end-for-waiters",
        &["OP-6", "EX-2", "OP-1"],
        "The first waiter is granted when the lease expires, neither earlier nor at a later sweep.",
        end_for_waiters,
    )
    .slow(),
    Case::new(
        "leases/end-when-touched",
        &["OP-6", "EX-2"],
        "A key is held until its lease expires and free afterwards, regardless of sweeps.",
        end_when_touched,
    )
    .slow(),
    Case::new(
        "leases/run-from-the-grant",
        &["OP-1", "OP-6"],
        "A waiter's lease starts at the grant, not at the request.",
        run_from_the_grant,
    )
    .slow(),
    Case::new(
        "leases/no-renewal",
        &["FI-3", "OP-6"],
        "Another acquire with the holder's owner does not renew the lease.",
        no_renewal,
    )
    .slow(),
    Case::new(
        "leases/release-too-late",
        &["OP-5", "OP-6"],
        "A release after lease expiry gets `N` and does not affect the next hold.",
        release_too_late,
    ),
    Case::new(
        "leases/earlier-deadline-is-forgotten",
        &["OP-6", "OP-5"],
        "The deadline of a released hold does not expire a later hold on the same key.",
        earlier_deadline_is_forgotten,
    )
    .slow(),
    Case::new(
        "leases/outlive-their-connection",
        &["OP-7"],
        "A delivered grant outlives its connection and lasts until release or lease expiry.",
        outlive_their_connection,
    ),
    Case::new(
        "leases/not-ended-by-a-close",
        &["OP-6", "OP-7"],
        "If the holder disconnects, the next waiter is granted when the lease expires and no earlier.",
        not_ended_by_a_close,
    )
    .slow(),
    Case::new(
        "leases/end-together-with-a-wait",
        &["OP-3", "OP-4", "OP-6"],
        "If a lease and a wait expire together, the waiter gets exactly one reply. If the reply is `T`, \
         the key is free.",
        end_together_with_a_wait,
    ),
];

/// The number of holds with staggered deadlines, enough to cover every phase of a 5 s sweep.
const PHASES: u64 = 4;

/// T13
fn end_for_waiters(context: &mut CaseContext) -> Verdict {
    const LEASE: Duration = Duration::from_secs(2);
    let mut rows = Vec::new();
    for phase in 0..PHASES {
        let key = context.key(&phase.to_string());
        let [mut holder, mut waiter] = [context.peer()?, context.peer()?];
        let start = Instant::now();
        holder.lock(2, 1, &key)?;
        waiter.acquire(30, 30, 2, &key)?;
        rows.push((holder, waiter, key, start));
        sleep(Duration::from_millis(1250));
    }
    for (_holder, mut waiter, key, start) in rows {
        let token = waiter.expect_grant(2, &key)?;
        context.expect_on_time("the waiter's grant", start, LEASE, waiter.received_at())?;
        waiter.unlock(token, &key)?;
    }
    Ok(())
}

fn end_when_touched(context: &mut CaseContext) -> Verdict {
    const LEASE: Duration = Duration::from_secs(2);
    let mut holder = context.peer()?;
    let mut prober = context.peer()?;
    let mut held = Vec::new();
    for phase in 0..PHASES {
        let key = context.key(&phase.to_string());
        let start = Instant::now();
        holder.lock(2, 1, &key)?;
        held.push((key, start));
        let until = Instant::now() + Duration::from_millis(1250);
        while Instant::now() < until {
            probe_all(context, &mut prober, &mut held, LEASE)?;
            sleep(POLL);
        }
    }
    while !held.is_empty() {
        probe_all(context, &mut prober, &mut held, LEASE)?;
        sleep(POLL);
    }
    Ok(())
}

/// Probes each key in `held`. Checks the expiry time of those that are free, and removes them from the list.
fn probe_all(
    context: &mut CaseContext,
    prober: &mut Peer,
    held: &mut Vec<(Vec<u8>, Instant)>,
    lease: Duration,
) -> Verdict {
    let mut kept = Vec::new();
    for (key, start) in held.drain(..) {
        if try_lock(prober, &key)? {
            context.expect_on_time("the lease's expiry", start, lease, prober.received_at())?;
        } else {
            context.not_overdue(start, lease)?;
            kept.push((key, start));
        }
    }
    *held = kept;
    Ok(())
}

/// Acquires `key` with wait 0 and releases it again. Returns whether it was granted.
fn try_lock(peer: &mut Peer, key: &[u8]) -> Result<bool, Stop> {
    peer.acquire(0, 60, 9, key)?;
    match peer.recv("A or T for owner 9")? {
        Received::Reply(Reply::Acquired { token, owner: 9, key: name }) if name == key => {
            let at = peer.received_at();
            peer.unlock(token, key)?;
            peer.set_received_at(at);
            Ok(true)
        }
        Received::Reply(Reply::TimedOut { owner: 9, key: name }) if name == key => Ok(false),
        other => Err(Stop::failed(other.to_string(), "A or T for owner 9")),
    }
}

fn run_from_the_grant(context: &mut CaseContext) -> Verdict {
    const LEASE: Duration = Duration::from_secs(4);
    let key = context.key("k");
    let [mut first, mut second, mut third] = [context.peer()?, context.peer()?, context.peer()?];
    let token = first.lock(60, 1, &key)?;
    second.acquire(60, 4, 2, &key)?;
    second.sentinel(&context.key("queued"))?;
    third.acquire(60, 60, 3, &key)?;
    third.sentinel(&context.key("queued"))?;
    sleep(Duration::from_secs(3));
    let released = Instant::now();
    first.unlock(token, &key)?;
    second.expect_grant(2, &key)?;
    let token = third.expect_grant(3, &key)?;
    context.expect_on_time("the next waiter's grant", released, LEASE, third.received_at())?;
    third.unlock(token, &key)
}

fn no_renewal(context: &mut CaseContext) -> Verdict {
    const LEASE: Duration = Duration::from_secs(6);
    let key = context.key("k");
    let [mut holder, mut waiter] = [context.peer()?, context.peer()?];
    let owner = context.owner();
    let start = Instant::now();
    holder.lock(6, owner, &key)?;
    sleep(Duration::from_secs(4));
    context.not_later_than(start, Duration::from_millis(5500))?;
    holder.acquire(0, 6, owner, &key)?;
    let answer = holder.expect(&Reply::TimedOut { owner, key: key.clone() });
    context.checked_within(start, Duration::from_millis(5900), answer)?;
    waiter.acquire(60, 60, owner, &key)?;
    let token = waiter.expect_grant(owner, &key)?;
    context.expect_on_time("the waiter's grant", start, LEASE, waiter.received_at())?;
    waiter.unlock(token, &key)
}

/// L06, L19
fn release_too_late(context: &mut CaseContext) -> Verdict {
    let key = context.key("k");
    let [mut holder, mut next] = [context.peer()?, context.peer()?];
    let old = holder.lock(3, 1, &key)?;
    next.acquire(30, 60, 1, &key)?;
    let new = next.expect_grant(1, &key)?;
    holder.release(old, &key)?;
    holder.expect(&Reply::NotHeld { token: old, key: key.clone() })?;
    context.expect_held(&key, "a late release does not end the next hold")?;
    next.unlock(new, &key)?;
    // Repeat with no waiter, so that nothing touches the key between expiry and release.
    let old = holder.lock(1, 1, &key)?;
    sleep(Duration::from_millis(1200));
    holder.release(old, &key)?;
    holder.expect(&Reply::NotHeld { token: old, key })
}

/// T14
fn earlier_deadline_is_forgotten(context: &mut CaseContext) -> Verdict {
    let key = context.key("k");
    let mut holder = context.peer()?;
    let start = Instant::now();
    let token = holder.lock(3, 1, &key)?;
    let released = holder.unlock(token, &key);
    context.checked_within(start, Duration::from_millis(2900), released)?;
    let token = holder.lock(60, 1, &key)?;
    // Wait past the first deadline and one 5 s sweep.
    sleep(Duration::from_secs(9));
    context.expect_held(&key, "only the current lease can expire the hold")?;
    holder.unlock(token, &key)
}

fn outlive_their_connection(context: &mut CaseContext) -> Verdict {
    let key = context.key("k");
    let mut holder = context.peer()?;
    let token = holder.lock(60, 1, &key)?;
    holder.half_close()?;
    holder.expect_closed()?;
    context.expect_held(&key, "a delivered grant outlives its connection")?;
    context.peer()?.unlock(token, &key)
}

fn not_ended_by_a_close(context: &mut CaseContext) -> Verdict {
    const LEASE: Duration = Duration::from_secs(5);
    let key = context.key("k");
    let [mut holder, mut waiter] = [context.peer()?, context.peer()?];
    let start = Instant::now();
    holder.lock(5, 1, &key)?;
    waiter.acquire(60, 60, 2, &key)?;
    waiter.sentinel(&context.key("queued"))?;
    drop(holder);
    let token = waiter.expect_grant(2, &key)?;
    context.expect_on_time("the waiter's grant", start, LEASE, waiter.received_at())?;
    waiter.unlock(token, &key)
}

/// T12
fn end_together_with_a_wait(context: &mut CaseContext) -> Verdict {
    const ROUNDS: usize = 20;
    let [mut holder, mut waiter] = [context.peer()?, context.peer()?];
    let keys: Vec<_> = (0..ROUNDS).map(|round| context.key(&round.to_string())).collect();
    for key in &keys {
        holder.lock(2, 1, key)?;
        waiter.acquire(2, 60, 2, key)?;
    }
    let mut answers: Vec<(Vec<u8>, Option<u64>)> = Vec::new();
    for _ in &keys {
        let (key, token) = match waiter.recv("A or T for each key")? {
            Received::Reply(Reply::Acquired { token, owner: 2, key }) => (key, Some(token)),
            Received::Reply(Reply::TimedOut { owner: 2, key }) => (key, None),
            other => return Err(Stop::failed(other.to_string(), "A or T for each key")),
        };
        if !keys.contains(&key) || answers.iter().any(|(known, _)| *known == key) {
            return Err(Stop::failed(
                format!("a second reply for {}", readable(&key)),
                "one A or one T for each key",
            ));
        }
        answers.push((key, token));
    }
    waiter.sentinel(&context.key("nothing-more"))?;
    for (key, token) in &answers {
        match token {
            Some(token) => waiter.unlock(*token, key)?,
            None => context.expect_free(key, "after `T` the key is free")?,
        }
    }
    Ok(())
}
