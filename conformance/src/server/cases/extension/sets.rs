//! Key sets (`XS`).

use std::thread;
use std::time::{Duration, Instant};

use super::acquires::hold;
use crate::case::{Case, Verdict};
use crate::server::context::CaseContext;
use crate::server::extended::Acquire;
use crate::wire::Reply;

pub(in super::super) const CASES: &[Case<CaseContext>] = &[
    Case::new(
        "extension/key-set",
        &["XA-8", "XS-1", "XS-3"],
        "A set takes all its keys or none, and any one of them releases it.",
        key_set,
    ),
    Case::new(
        "extension/set-covers-every-key",
        &["XS-1", "XS-2", "XS-3"],
        "Each of the 16 keys of the largest set blocks it, is reserved and held by it, and releases it.",
        set_covers_every_key,
    ),
    Case::new(
        "extension/set-order",
        &["XF-1", "XS-1"],
        "The keys of a set are ordered as unsigned bytes, and a prefix comes first.",
        set_order,
    ),
    Case::new(
        "extension/set-reserves-keys",
        &["XS-2"],
        "A free key is reserved for a waiting set. It passes to the next waiter when the set is cancelled, \
         withdrawn, timed out or disconnected.",
        set_reserves_keys,
    ),
    Case::new(
        "extension/set-has-one-lease",
        &["XS-3", "XR-1"],
        "A renewal through one key extends the whole set, which then expires as a whole. A base release of one \
         key gets `N`.",
        set_has_one_lease,
    ),
];

fn key_set(context: &mut CaseContext) -> Verdict {
    let (mut peer, held, token) = hold(context)?;
    let set = context.request_set(&["a", "k"], 60);
    peer.acquire(&context.request_set(&["a", "k"], 0))?.is(b'T', &[])?;
    context.expect_free(&set.keys[0], "a failed set holds no key")?;
    let (waiter, _) = peer.acquire(&set)?.queued()?;
    peer.release(token, held.key())?;
    let token = peer.reply(waiter)?.token()?;
    set.keys.iter().try_for_each(|key| context.expect_held(key, "the set holds every key"))?;
    peer.release(token, &set.keys[1])?;
    set.keys.iter().try_for_each(|key| context.expect_free(key, "the whole set was released"))
}

fn set_covers_every_key(context: &mut CaseContext) -> Verdict {
    const NAMES: [&str; 16] =
        ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l", "m", "n", "o", "p"];
    let mut peer = context.extended()?;
    for (index, name) in NAMES.into_iter().enumerate() {
        let held = context.request(name, 0);
        let held_token = peer.acquire(&held)?.token()?;
        peer.acquire(&context.request_set(&NAMES, 0))?.is(b'T', &[])?;

        // The release of another key makes the server examine the waiting set again.
        let other_name = NAMES[(index + 1) % NAMES.len()];
        let other = context.request(other_name, 0);
        let other_token = peer.acquire(&other)?.token()?;
        let (set, _) = peer.acquire(&context.request_set(&NAMES, 60))?.queued()?;
        peer.release(other_token, other.key())?;
        peer.acquire(&context.request(other_name, 0))?.is(b'T', &[])?;
        peer.ping()?;
        peer.release(held_token, held.key())?;
        let set_token = peer.reply(set)?.token()?;

        let (next, _) = peer.acquire(&context.request(other_name, 60))?.queued()?;
        peer.release(set_token, held.key())?;
        let next_token = peer.reply(next)?.token()?;
        peer.release(next_token, other.key())?;
    }
    Ok(())
}

fn set_order(context: &mut CaseContext) -> Verdict {
    let mut peer = context.extended()?;
    for [low, high] in [["Z", "a"], ["a", "aa"], ["aa", "b"], ["z", "é"], ["\u{ff5e}", "\u{10000}"]] {
        peer.acquire(&context.request_set(&[high, low], 0))?.is(b'E', b"bad_keys")?;
        let set = context.request_set(&[low, high], 0);
        let token = peer.acquire(&set)?.token()?;
        peer.release(token, set.key())?;
    }
    Ok(())
}

fn set_reserves_keys(context: &mut CaseContext) -> Verdict {
    let (mut peer, held, token) = hold(context)?;
    for way in ["cancel", "withdraw", "timeout", "disconnect"] {
        let mut leaver = context.extended()?;
        let set = context.request_set(&["a", "k"], if way == "timeout" { 2 } else { 60 });
        let start = Instant::now();
        let (id, _) = leaver.acquire(&set)?.queued()?;
        let tried = peer.acquire(&context.request_set(&["a", "b"], 0))?;
        let next = peer.acquire(&context.request("a", 60))?;
        let reserved = tried.is(b'T', &[]).and_then(|()| next.queued());
        let (next, _) = context.checked_within(start, Duration::from_secs(set.wait.into()), reserved)?;
        match way {
            "cancel" => leaver.cancel(&set)?.is(b'C', &[1])?,
            "withdraw" => leaver.withdraw(&set, id, 0)?.is(b'C', &[1])?,
            "timeout" => leaver.reply(id)?.is(b'T', &[])?,
            _ => drop(leaver),
        }
        let left = Instant::now();
        let token = peer.reply(next)?.token()?;
        context.not_overdue(left, Duration::ZERO)?;
        peer.release(token, set.key())?;
    }
    peer.release(token, held.key())
}

fn set_has_one_lease(context: &mut CaseContext) -> Verdict {
    const LEASE: Duration = Duration::from_secs(2);
    let mut peer = context.extended()?;
    let mut base = context.peer()?;
    let set = Acquire { lease: 2, ..context.request_set(&["a", "b", "c"], 0) };
    let start = Instant::now();
    let token = peer.acquire(&set)?.token()?;
    base.release(token, set.key())?;
    base.expect(&Reply::NotHeld { token, key: set.key().to_vec() })?;
    thread::sleep(Duration::from_millis(500));
    let renewed = Instant::now();
    let renewal = peer.renew(&Acquire { keys: vec![context.key("b")], ..set.clone() }, token, 3)?;
    context.checked_within(start, LEASE, renewal.is(b'K', &[]))?;
    let mut waiters = Vec::new();
    for name in ["a", "b", "c"] {
        let mut waiter = context.peer()?;
        waiter.acquire(60, 60, 1, &context.key(name))?;
        waiters.push(waiter);
    }
    for (waiter, key) in waiters.iter_mut().zip(&set.keys) {
        let token = waiter.expect_grant(1, key)?;
        context.expect_on_time("the next grant", renewed, Duration::from_secs(3), waiter.received_at())?;
        waiter.unlock(token, key)?;
    }
    Ok(())
}
