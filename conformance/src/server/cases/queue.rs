//! Queue order, and the removal of waiters.

use std::thread::sleep;
use std::time::{Duration, Instant};

use super::super::context::CaseContext;
use super::super::peer::{Peer, Received};
use crate::case::{Case, Stop, Verdict};
use crate::wire::{self, Reply};

pub(super) const CASES: &[Case<CaseContext>] = &[
    Case::new(
        "queue/first-come-first-served",
        &["OP-9", "OP-3"],
        "A key's queue is served in order of arrival.",
        fifo,
    ),
    Case::new(
        "queue/one-connection-in-order",
        &["OP-8", "OP-9"],
        "Waiters that share a connection are served in order of arrival.",
        one_connection_in_order,
    ),
    Case::new(
        "queue/no-overtaking",
        &["OP-9", "OP-8"],
        "A holder that releases and reacquires in one write joins the back of the queue.",
        no_overtaking,
    ),
    Case::new(
        "queue/no-overtaking-at-expiry",
        &["OP-9", "OP-6"],
        "A new acquire never overtakes a waiter, even at the instant a lease expires.",
        no_overtaking_at_expiry,
    ),
    Case::new(
        "queue/half-closed-waiter-leaves",
        &["OP-7", "TR-10"],
        "A waiter that half-closes is dequeued immediately without a reply, and the server then closes.",
        half_closed_waiter_leaves,
    ),
    Case::new(
        "queue/closed-waiter-leaves",
        &["OP-7", "TR-10"],
        "A waiter whose connection is closed leaves its queue.",
        closed_waiter_leaves,
    ),
    Case::new(
        "queue/reset-waiter-leaves",
        &["OP-7"],
        "A waiter whose connection is reset is dequeued and does not consume a grant.",
        reset_waiter_leaves,
    ),
    Case::new(
        "queue/middle-leaves",
        &["OP-7", "OP-9"],
        "When waiters leave the middle of a queue, the others keep their order and none is granted early.",
        middle_leaves,
    ),
    Case::new(
        "queue/timed-out-waiter-leaves",
        &["OP-3", "OP-4", "OP-9"],
        "When the first waiter times out, the second one is served next.",
        timed_out_waiter_leaves,
    ),
    Case::new(
        "queue/each-wait-by-itself",
        &["OP-3", "OP-7"],
        "Each waiter gets `T` at its own deadline, regardless of other waiters leaving.",
        each_wait_by_itself,
    )
    .slow(),
    Case::new(
        "queue/long-queue",
        &["OP-3", "OP-9"],
        "A queue of 100 waiters is served in order.",
        long_queue,
    ),
];

/// Opens a connection and queues an acquire on it.
fn waiter(context: &mut CaseContext, wait: u8, owner: u64, key: &[u8]) -> Result<Peer, Stop> {
    let mut peer = context.peer()?;
    enqueue(context, &mut peer, wait, owner, key)?;
    Ok(peer)
}

/// Queues an acquire. It shares a write with its sentinel, so that even a short wait cannot expire between
/// them.
fn enqueue(context: &CaseContext, peer: &mut Peer, wait: u8, owner: u64, key: &[u8]) -> Verdict {
    let sentinel = context.key("queued");
    peer.send(&[wire::acquire(wait, 60, owner, key), wire::release(1, &sentinel)].concat())?;
    peer.expect(&Reply::NotHeld { token: 1, key: sentinel })
}

/// Releases a hold and queues an acquire of its key in one write. The `R` does not prove that the server has
/// read the acquire, so a sentinel follows.
fn release_and_requeue(
    context: &CaseContext,
    peer: &mut Peer,
    token: u64,
    owner: u64,
    key: &[u8],
) -> Verdict {
    peer.send(&[wire::release(token, key), wire::acquire(60, 60, owner, key)].concat())?;
    peer.expect(&Reply::Released { token, key: key.to_vec() })?;
    peer.sentinel(&context.key("queued"))
}

/// Checks that the peers are granted in order, releasing each grant.
fn expect_grants_in_order(peers: &mut [Peer], owner: impl Fn(usize) -> u64, key: &[u8]) -> Verdict {
    for (index, peer) in peers.iter_mut().enumerate() {
        let token = peer.expect_grant(owner(index), key)?;
        peer.unlock(token, key)?;
    }
    Ok(())
}

fn fifo(context: &mut CaseContext) -> Verdict {
    let key = context.key("k");
    let mut holder = context.peer()?;
    let token = holder.lock(60, 1, &key)?;
    let mut waiters = Vec::new();
    for owner in 2..7 {
        waiters.push(waiter(context, 60, owner, &key)?);
    }
    holder.unlock(token, &key)?;
    expect_grants_in_order(&mut waiters, |index| index as u64 + 2, &key)
}

fn one_connection_in_order(context: &mut CaseContext) -> Verdict {
    let key = context.key("k");
    let [mut holder, mut peer] = [context.peer()?, context.peer()?];
    let token = holder.lock(60, 1, &key)?;
    let frames: Vec<u8> = (2..7).flat_map(|owner| wire::acquire(60, 60, owner, &key)).collect();
    peer.send(&frames)?;
    peer.sentinel(&context.key("queued"))?;
    holder.unlock(token, &key)?;
    for owner in 2..7 {
        let token = peer.expect_grant(owner, &key)?;
        peer.unlock(token, &key)?;
    }
    Ok(())
}

/// L18
fn no_overtaking(context: &mut CaseContext) -> Verdict {
    let key = context.key("k");
    let mut first = context.peer()?;
    let mut token = first.lock(60, 1, &key)?;
    let mut second = waiter(context, 60, 2, &key)?;
    for _ in 0..3 {
        release_and_requeue(context, &mut first, token, 1, &key)?;
        let other = second.expect_grant(2, &key)?;
        release_and_requeue(context, &mut second, other, 2, &key)?;
        token = first.expect_grant(1, &key)?;
    }
    first.unlock(token, &key)?;
    let token = second.expect_grant(2, &key)?;
    second.unlock(token, &key)
}

fn no_overtaking_at_expiry(context: &mut CaseContext) -> Verdict {
    let key = context.key("k");
    let [mut holder, mut queued, mut intruder] = [context.peer()?, context.peer()?, context.peer()?];
    let start = Instant::now();
    holder.lock(2, 1, &key)?;
    let queueing = enqueue(context, &mut queued, 60, 2, &key);
    context.not_later_than(start, Duration::from_millis(1900))?;
    queueing?;
    // Keep trying to acquire the key from before the expiry until after it.
    while start.elapsed() < Duration::from_millis(2500) {
        intruder.acquire(0, 60, 3, &key)?;
        match intruder.recv("T")? {
            Received::Reply(Reply::TimedOut { owner: 3, .. }) => {}
            other => return Err(Stop::failed(other.to_string(), "T, because the key has a waiter")),
        }
    }
    let token = queued.expect_grant(2, &key)?;
    queued.unlock(token, &key)
}

/// F20
fn half_closed_waiter_leaves(context: &mut CaseContext) -> Verdict {
    let key = context.key("k");
    let mut holder = context.peer()?;
    let token = holder.lock(60, 1, &key)?;
    let mut leaver = waiter(context, 60, 2, &key)?;
    leaver.half_close()?;
    leaver.expect_closed()?;
    // Repeat with the EOF immediately after the acquire.
    let mut leaver = context.peer()?;
    leaver.acquire(60, 60, 3, &key)?;
    leaver.half_close()?;
    leaver.expect_closed()?;
    let mut next = waiter(context, 60, 4, &key)?;
    holder.unlock(token, &key)?;
    let token = next.expect_grant(4, &key)?;
    next.unlock(token, &key)
}

/// L01
fn closed_waiter_leaves(context: &mut CaseContext) -> Verdict {
    disconnected_waiters_are_skipped(context, |leaver| {
        drop(leaver);
        Ok(())
    })
}

/// L01
fn reset_waiter_leaves(context: &mut CaseContext) -> Verdict {
    disconnected_waiters_are_skipped(context, Peer::reset)
}

/// Checks that disconnected waiters are skipped. The suite cannot observe when the server notices a
/// disconnect, and a grant before then counts as delivered. So it retries with longer pauses between
/// disconnect and release.
fn disconnected_waiters_are_skipped(context: &mut CaseContext, leave: fn(Peer) -> Verdict) -> Verdict {
    const PAUSES: [u64; 3] = [200, 1000, 2000];
    let mut last = Ok(());
    for pause in PAUSES {
        let key = context.key(&pause.to_string());
        let mut holder = context.peer()?;
        let token = holder.lock(60, 1, &key)?;
        let leavers = [waiter(context, 60, 2, &key)?, waiter(context, 60, 3, &key)?];
        let mut next = waiter(context, 60, 4, &key)?;
        leavers.into_iter().try_for_each(leave)?;
        sleep(Duration::from_millis(pause));
        holder.unlock(token, &key)?;
        let expected = "A for owner 4, now first in the queue";
        match next.recv_within(context.settings().tolerance, expected) {
            Ok(Received::Reply(Reply::Acquired { token, owner: 4, .. })) => return next.unlock(token, &key),
            Ok(other) => return Err(Stop::failed(other.to_string(), expected)),
            Err(stop) => last = Err(stop),
        }
    }
    last
}

/// L10
fn middle_leaves(context: &mut CaseContext) -> Verdict {
    let key = context.key("k");
    let mut holder = context.peer()?;
    let token = holder.lock(60, 1, &key)?;
    let mut waiters = Vec::new();
    for owner in 2..7 {
        waiters.push(waiter(context, 60, owner, &key)?);
    }
    for index in [1, 1] {
        let mut leaver = waiters.remove(index);
        leaver.half_close()?;
        leaver.expect_closed()?;
    }
    for waiter in &mut waiters {
        waiter.sentinel(&context.key("not-granted-yet"))?;
    }
    holder.unlock(token, &key)?;
    expect_grants_in_order(&mut waiters, |index| [2, 5, 6][index], &key)
}

fn timed_out_waiter_leaves(context: &mut CaseContext) -> Verdict {
    let key = context.key("k");
    let mut holder = context.peer()?;
    let token = holder.lock(60, 1, &key)?;
    let mut short = waiter(context, 1, 2, &key)?;
    let mut long = waiter(context, 60, 3, &key)?;
    short.expect(&Reply::TimedOut { owner: 2, key: key.clone() })?;
    long.sentinel(&context.key("not-granted-yet"))?;
    holder.unlock(token, &key)?;
    let token = long.expect_grant(3, &key)?;
    long.unlock(token, &key)?;
    short.sentinel(&context.key("nothing-more"))
}

/// T07
fn each_wait_by_itself(context: &mut CaseContext) -> Verdict {
    let key = context.key("k");
    let mut holder = context.peer()?;
    holder.lock(60, 1, &key)?;
    let mut waiters = Vec::new();
    for wait in [6, 1, 4, 2, 8] {
        let start = Instant::now();
        let staying = waiter(context, wait, 2, &key)?;
        let leaving = waiter(context, wait, 3, &key)?;
        waiters.push((staying, wait, start));
        drop(leaving);
    }
    waiters.sort_by_key(|&(_, wait, _)| wait);
    for (mut waiter, wait, start) in waiters {
        waiter.expect(&Reply::TimedOut { owner: 2, key: key.clone() })?;
        context.expect_on_time("`T`", start, Duration::from_secs(wait.into()), waiter.received_at())?;
    }
    Ok(())
}

/// L14
fn long_queue(context: &mut CaseContext) -> Verdict {
    const CONNECTIONS: usize = 10;
    const WAITERS: usize = 100;
    let key = context.key("k");
    let mut holder = context.peer()?;
    let token = holder.lock(250, 1, &key)?;
    let mut peers = Vec::new();
    for _ in 0..CONNECTIONS {
        peers.push(context.peer()?);
    }
    for index in 0..WAITERS {
        let peer = &mut peers[index % CONNECTIONS];
        peer.acquire(255, 60, index as u64 + 100, &key)?;
        peer.sentinel(&context.key("queued"))?;
    }
    holder.unlock(token, &key)?;
    for index in 0..WAITERS {
        let peer = &mut peers[index % CONNECTIONS];
        let token = peer.expect_grant(index as u64 + 100, &key)?;
        peer.unlock(token, &key)?;
    }
    Ok(())
}
