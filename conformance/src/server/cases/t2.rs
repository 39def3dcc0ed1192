//! The T2 text protocol of `WIRES.md`.

use std::thread;
use std::time::{Duration, Instant};

use super::super::context::CaseContext;
use super::super::peer::Peer;
use super::super::wires::Wire;
use crate::case::{Case, Stop, Verdict};
use crate::transcript::readable;
use crate::wire::{Reply, acquire_t2, release};

pub(super) const CASES: &[Case<CaseContext>] = &[
    Case::new(
        "t2/wrong-response",
        &["W2-6"],
        "The server closes silently after a wrong response, because an error makes T2 clients reconnect \
         without backoff.",
        wrong_response,
    ),
    Case::new(
        "t2/grant-and-release",
        &["W2-1"],
        "Wait and lease are 16-bit fields that may contain `0a`. Every owner is echoed, including 0.",
        grant_and_release,
    ),
    Case::new(
        "t2/wait-ends",
        &["W2-1"],
        "A waiter gets `T` when its wait expires and no earlier.",
        wait_ends,
    ),
    Case::new("t2/endless-wait", &["W2-2"], "A wait of 0 queues until it is granted.", endless_wait),
    Case::new(
        "t2/lease-is-not-shortened",
        &["W2-3"],
        "A 257 s lease is either granted in full or rejected immediately with `T`.",
        lease_is_not_shortened,
    ),
    Case::new(
        "t2/each-request-is-answered",
        &["W2-5"],
        "An invalid acquire gets `T`, an invalid release gets `N`, and the connection stays open.",
        each_request_is_answered,
    ),
    Case::new(
        "t2/same-acquire-that-waits",
        &["W2-4"],
        "A waiting acquire repeated on another connection takes over the queue position, and the original \
         gets `B`.",
        same_acquire_that_waits,
    ),
    Case::new(
        "t2/same-acquire-that-holds",
        &["W2-4"],
        "A repeat of a granted acquire gets `B` while the original connection is open. After that, it gets \
         a new token ahead of all waiters.",
        same_acquire_that_holds,
    ),
    Case::new(
        "t2/token-is-good-elsewhere",
        &["WV-1"],
        "A lock granted over T2 is also held, and can be released, over the protocol of SPEC.md.",
        token_is_good_elsewhere,
    ),
];

fn acquire(peer: &mut Peer, wait: u16, lease: u16, owner: u64, key: &[u8]) -> Verdict {
    let description = format!("acquire {}: wait {wait} s, lease {lease} s, owner {owner}", readable(key));
    peer.send_described(&acquire_t2(wait, lease, owner, key), &description)
}

/// Acquires a key, waiting indefinitely, and returns the token.
fn lock(peer: &mut Peer, owner: u64, key: &[u8]) -> Result<u64, Stop> {
    acquire(peer, 0, 60, owner, key)?;
    peer.expect_grant(owner, key)
}

fn wrong_response(context: &mut CaseContext) -> Verdict {
    if context.settings().secret.is_empty() {
        return Err(Stop::not_run("requires a server with a secret (--secret-file)"));
    }
    let mut peer = context.connect_over(Wire::T2)?;
    peer.challenge()?;
    peer.send_described(&[&[b'A'; 43][..], b"\n"].concat(), "a wrong response")?;
    peer.expect_closed()
}

fn grant_and_release(context: &mut CaseContext) -> Verdict {
    let key = context.key("k");
    let mut peer = context.t2()?;
    for owner in [0x0a0a_0a0a_0a0a_0a0a, 0] {
        acquire(&mut peer, 0x0a0a, 10, owner, &key)?;
        let token = peer.expect_grant(owner, &key)?;
        peer.unlock(token, &key)?;
        peer.release(token, &key)?;
        peer.expect(&Reply::NotHeld { token, key: key.clone() })?;
    }
    Ok(())
}

fn wait_ends(context: &mut CaseContext) -> Verdict {
    let key = context.key("k");
    let [mut holder, mut peer] = [context.t2()?, context.t2()?];
    lock(&mut holder, 1, &key)?;
    let start = Instant::now();
    acquire(&mut peer, 1, 60, 2, &key)?;
    peer.expect(&Reply::TimedOut { owner: 2, key })?;
    context.expect_on_time("`T`", start, Duration::from_secs(1), peer.received_at())
}

fn endless_wait(context: &mut CaseContext) -> Verdict {
    let key = context.key("k");
    let [mut holder, mut peer] = [context.t2()?, context.t2()?];
    let token = lock(&mut holder, 1, &key)?;
    acquire(&mut peer, 0, 60, 2, &key)?;
    peer.sentinel(&context.key("queued"))?;
    holder.unlock(token, &key)?;
    let token = peer.expect_grant(2, &key)?;
    peer.unlock(token, &key)
}

/// 257 is encoded as `01 01`, so a server that reads only one byte grants a 1 s lease.
fn lease_is_not_shortened(context: &mut CaseContext) -> Verdict {
    let key = context.key("k");
    let [mut holder, mut peer] = [context.t2()?, context.t2()?];
    acquire(&mut holder, 1, 257, 1, &key)?;
    let expected = "A, or T";
    let token = match holder.recv(expected)? {
        super::Received::Reply(Reply::Acquired { token, owner: 1, .. }) => token,
        super::Received::Reply(Reply::TimedOut { owner: 1, .. }) => return Ok(()),
        other => return Err(Stop::failed(other.to_string(), expected)),
    };
    acquire(&mut peer, 2, 60, 2, &key)?;
    peer.expect(&Reply::TimedOut { owner: 2, key: key.clone() })?;
    holder.unlock(token, &key)
}

fn each_request_is_answered(context: &mut CaseContext) -> Verdict {
    let mut peer = context.t2()?;
    for (lease, key) in [(60, &b"with space"[..]), (60, b""), (0, &context.key("k"))] {
        acquire(&mut peer, 0, lease, 1, key)?;
        peer.expect(&Reply::TimedOut { owner: 1, key: key.to_vec() })?;
    }
    peer.send(&release(7, b"with space"))?;
    peer.expect(&Reply::NotHeld { token: 7, key: b"with space".to_vec() })?;
    peer.sentinel(&context.key("still-open"))
}

fn same_acquire_that_waits(context: &mut CaseContext) -> Verdict {
    let key = context.key("k");
    let [mut holder, mut lost, mut next, mut again] =
        [context.t2()?, context.t2()?, context.t2()?, context.t2()?];
    let owner = context.owner();
    let token = lock(&mut holder, 1, &key)?;
    acquire(&mut lost, 0, 60, owner, &key)?;
    lost.sentinel(&context.key("queued"))?;
    acquire(&mut next, 0, 60, 3, &key)?;
    next.sentinel(&context.key("queued"))?;
    acquire(&mut again, 0, 60, owner, &key)?;
    again.sentinel(&context.key("queued"))?;
    holder.unlock(token, &key)?;
    let token = again.expect_grant(owner, &key)?;
    again.unlock(token, &key)?;
    let token = next.expect_grant(3, &key)?;
    next.unlock(token, &key)?;
    lost.expect(&Reply::Busy { owner, key })
}

fn same_acquire_that_holds(context: &mut CaseContext) -> Verdict {
    let key = context.key("k");
    let [mut lost, mut next, mut again] = [context.t2()?, context.t2()?, context.t2()?];
    let owner = context.owner();
    let old = lock(&mut lost, owner, &key)?;
    acquire(&mut next, 0, 60, 3, &key)?;
    next.sentinel(&context.key("queued"))?;
    acquire(&mut again, 0, 60, owner, &key)?;
    again.expect(&Reply::Busy { owner, key: key.clone() })?;
    lost.half_close()?;
    lost.expect_closed()?;
    let start = Instant::now();
    let token = loop {
        acquire(&mut again, 0, 60, owner, &key)?;
        let expected = "A, or B until the server detects the disconnect";
        match again.recv(expected)? {
            super::Received::Reply(Reply::Acquired { token, .. }) => break token,
            super::Received::Reply(Reply::Busy { .. }) => context.not_overdue(start, Duration::ZERO)?,
            other => return Err(Stop::failed(other.to_string(), expected)),
        }
        thread::sleep(Duration::from_millis(10));
    };
    if token <= old {
        return Err(Stop::failed(format!("token {token} after {old}"), "a new token"));
    }
    again.release(old, &key)?;
    again.expect(&Reply::NotHeld { token: old, key: key.clone() })?;
    next.sentinel(&context.key("not-granted-yet"))?;
    again.unlock(token, &key)?;
    let token = next.expect_grant(3, &key)?;
    next.unlock(token, &key)
}

fn token_is_good_elsewhere(context: &mut CaseContext) -> Verdict {
    let key = context.key("k");
    let [mut peer, mut other] = [context.t2()?, context.peer()?];
    let token = lock(&mut peer, 1, &key)?;
    other.acquire(0, 5, 2, &key)?;
    other.expect(&Reply::TimedOut { owner: 2, key: key.clone() })?;
    other.unlock(token, &key)?;
    let next = other.lock(60, 2, &key)?;
    if next <= token {
        return Err(Stop::failed(
            format!("token {next} after {token}"),
            "tokens increase across all protocol variants",
        ));
    }
    peer.unlock(next, &key)
}
