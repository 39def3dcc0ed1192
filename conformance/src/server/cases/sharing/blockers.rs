//! Timeouts that name their cause (`SH-13`). A server may send a plain `T` instead.

use super::steps::{enter, limited, release_all};
use crate::case::{Case, Verdict, expect_eq};
use crate::server::context::CaseContext;
use crate::server::extended::{Acquire, Reply};

pub(in super::super) const CASES: &[Case<CaseContext>] = &[
    Case::new(
        "sharing/blocker",
        &["SH-13"],
        "An explained timeout names the key, its counts, and the oldest hold whose limit admits no other, \
         or else the oldest hold.",
        blocker,
    ),
    Case::new(
        "sharing/blocker-of-a-set",
        &["SH-13"],
        "The explained timeout of a key set names its first held key, or else the first with a waiter. A \
         free key that a set waits for is reserved.",
        blocker_of_a_set,
    ),
    Case::new(
        "sharing/timeout-is-explained",
        &["SH-13"],
        "An immediate attempt, an expired wait and a withdrawn waiter get `D` instead of `T`.",
        timeout_is_explained,
    )
    .should(),
];

/// Checks that `reply` is a `T`, or a `D` with this key, these holds, waiters and flags, and this holder.
fn expect_cause(reply: &Reply, key: &[u8], counts: (u16, u32, u8), token: Option<u64>) -> Verdict {
    let Some(blocker) = reply.timeout()? else { return Ok(()) };
    expect_eq("the key", &&blocker.key[..], &key)?;
    expect_eq("the holds, waiters and flags", &(blocker.holds, blocker.waiters, blocker.flags), &counts)?;
    expect_eq("the holder's token", &blocker.holder.map(|holder| holder.token), &token)
}

fn blocker(context: &mut CaseContext) -> Verdict {
    let mut peer = context.sharing()?;
    let key = context.key("k");
    let first = enter(context, &mut peer, 5, 0)?;
    let oldest = enter(context, &mut peer, 5, 1)?;
    release_all(context, &mut peer, &[first])?;
    let newer = enter(context, &mut peer, 4, 0)?;
    expect_cause(&peer.acquire(&context.request("k", 0))?, &key, (2, 0, 0), Some(oldest))?;

    let strict = Acquire { label: b"strict".to_vec(), ..limited(context, 3, 0) };
    let strict = peer.acquire(&strict)?.token_in(2)?;
    let waiter = limited(context, 1, 60);
    let (id, _) = peer.acquire(&waiter)?.queued()?;
    let tried = peer.acquire(&limited(context, 5, 0))?;
    let (expiring, _) = peer.acquire(&limited(context, 5, 1))?.queued()?;
    let expired = peer.reply(expiring)?;
    peer.withdraw(&waiter, id, 0)?.is(b'C', &[1])?;
    for (reply, waiters) in [(tried, 1), (expired, 1), (peer.reply(id)?, 0)] {
        expect_cause(&reply, &key, (3, waiters, 0), Some(strict))?;
        if let Some(holder) = reply.timeout()?.and_then(|blocker| blocker.holder) {
            let got = (holder.slot, holder.limit, holder.flags, holder.label);
            expect_eq("the slot, limit, flags and label", &got, &(2, 3, 0, b"strict".to_vec()))?;
        }
    }
    release_all(context, &mut peer, &[oldest, newer, strict])
}

fn blocker_of_a_set(context: &mut CaseContext) -> Verdict {
    let mut peer = context.sharing()?;
    let [free, held, last] = ["b", "k", "z"].map(|name| context.key(name));
    let older = peer.acquire(&context.request("z", 0))?.token()?;
    let token = enter(context, &mut peer, 1, 0)?;
    let tried = peer.acquire(&context.request_set(&["b", "k", "z"], 0))?;
    expect_cause(&tried, &held, (1, 0, 0), Some(token))?;
    let set = context.request_set(&["b", "k"], 60);
    peer.acquire(&set)?.queued()?;
    expect_cause(&peer.acquire(&context.request("b", 0))?, &free, (0, 1, 1), None)?;
    expect_cause(&peer.acquire(&context.request_set(&["a", "b"], 0))?, &free, (0, 1, 1), None)?;
    expect_cause(&peer.acquire(&context.request_set(&["b", "k"], 0))?, &held, (1, 1, 0), Some(token))?;
    peer.cancel(&set)?.is(b'C', &[1])?;
    peer.release(older, &last)?;
    release_all(context, &mut peer, &[token])
}

fn timeout_is_explained(context: &mut CaseContext) -> Verdict {
    let mut peer = context.sharing()?;
    let token = enter(context, &mut peer, 1, 0)?;
    peer.acquire(&context.request("k", 0))?.blocker()?;
    let (expiring, _) = peer.acquire(&limited(context, 2, 1))?.queued()?;
    peer.reply(expiring)?.blocker()?;
    let request = limited(context, 2, 60);
    let (withdrawn, _) = peer.acquire(&request)?.queued()?;
    peer.withdraw(&request, withdrawn, 0)?.is(b'C', &[1])?;
    peer.reply(withdrawn)?.blocker()?;
    release_all(context, &mut peer, &[token])
}
