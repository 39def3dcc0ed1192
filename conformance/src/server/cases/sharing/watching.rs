//! Queries and watches (`WA`).

use std::thread;
use std::time::{Duration, Instant};

use super::steps::{SHARED, enter, expect_holds, limited, queue, release_all};
use crate::case::{Case, Stop, Verdict, expect_eq};
use crate::server::context::CaseContext;
use crate::server::extended::{Acquire, Peer};
use crate::wire::extended::with_length;

pub(in super::super) const CASES: &[Case<CaseContext>] = &[
    Case::new(
        "sharing/query",
        &["WA-1", "SH-11"],
        "A query lists holders oldest first, with slot, limit, age, renewal and label, and counts waiters.",
        query,
    ),
    Case::new(
        "sharing/long-list",
        &["WA-1"],
        "If the holders do not fit in a frame, the reply lists the oldest and counts all.",
        long_list,
    ),
    Case::new(
        "sharing/needs",
        &["WA-1"],
        "If a key set is first in the queue, the reply names its other keys that are held or have a waiter ahead.",
        needs,
    ),
    Case::new(
        "sharing/watch-wakes",
        &["WA-2"],
        "A waiting query returns on a grant, on a release without a successor, and on an expiry.",
        watch_wakes,
    ),
    Case::new(
        "sharing/watch-sleeps",
        &["WA-2"],
        "A renewal, a new waiter or another key does not end a query's wait or change the version.",
        watch_sleeps,
    ),
    Case::new(
        "sharing/versions",
        &["WA-2", "WA-5"],
        "Versions are equal exactly for equal holds. A query with an old or unknown version does not wait.",
        versions,
    ),
    Case::new(
        "sharing/stop",
        &["WA-6", "WA-7"],
        "`X` ends only the named query of its own connection, with `T`. A query gets exactly one reply.",
        stop,
    ),
    Case::new(
        "sharing/query-of-other-holds",
        &["WA-1", "SH-6"],
        "A query shows base-protocol holds and waiters, and a key set at each of its keys. It does not \
         show an expired hold.",
        query_of_other_holds,
    ),
    Case::new(
        "sharing/query-after-a-hand-over",
        &["WA-1", "SH-11", "XA-8"],
        "A waiter that is granted has its own label and renewed flag, and its age counts from the grant.",
        query_after_a_hand_over,
    ),
    Case::new(
        "sharing/query-does-not-wait",
        &["WA-2"],
        "A query without a version, or with wait 0, is answered immediately.",
        query_does_not_wait,
    ),
    Case::new(
        "sharing/every-change-wakes",
        &["WA-2", "WA-5"],
        "All waiting queries of a key return when a hold is handed over, cancelled or revoked, when one \
         of several ends, and when a key set is granted or released.",
        every_change_wakes,
    ),
    Case::new(
        "sharing/silent-watcher",
        &["WA-7", "XF-5"],
        "A query on a silent connection waits for its whole wait of 13 s, and does not count as a waiter.",
        silent_watcher,
    )
    .slow(),
];

/// The allowed error of a holder's age.
const CLOCK_RESOLUTION: Duration = Duration::from_millis(200);

fn query(context: &mut CaseContext) -> Verdict {
    const PAUSE: Duration = Duration::from_millis(1200);
    let mut peer = context.sharing()?;
    let key = context.key("k");
    expect_holds(context, &mut peer, &[], 0)?;
    let first = enter(context, &mut peer, 3, 0)?;
    let start = Instant::now();
    let renewed = Acquire { label: "é".into(), ..limited(context, 2, 0) };
    let older = peer.acquire(&renewed)?.token_in(1)?;
    thread::sleep(PAUSE);
    peer.renew(&renewed, older, 60)?.is(b'K', &[])?;
    release_all(context, &mut peer, &[first])?;
    let newer = enter(context, &mut peer, SHARED, 0)?;
    let waiter = queue(context, &mut peer, 1)?;
    let state = peer.query(&key)?;
    expect_eq("the holds, waiters and needs", &(state.holds, state.waiters, &state.needs), &(2, 1, &vec![]))?;
    let holders = state.holders.iter().map(|it| (it.token, it.slot, it.limit, it.flags, &it.label[..]));
    let expected = vec![(older, 1, 2, 1, "é".as_bytes()), (newer, 0, SHARED, 0, "".as_bytes())];
    expect_eq("each token, slot, limit, flags and label", &holders.collect(), &expected)?;
    let age = Duration::from_millis(state.holders[0].age_ms);
    if !(PAUSE - CLOCK_RESOLUTION..=start.elapsed() + CLOCK_RESOLUTION).contains(&age) {
        return Err(Stop::failed(format!("an age of {age:?}"), "the time since the grant"));
    }
    release_all(context, &mut peer, &[older, newer])?;
    let token = peer.reply(waiter)?.token_in(0)?;
    release_all(context, &mut peer, &[token])
}

fn long_list(context: &mut CaseContext) -> Verdict {
    let mut peer = context.sharing()?;
    let mut enter = |slot| {
        peer.acquire(&Acquire { label: vec![b'x'; 128], ..limited(context, SHARED, 0) })?.token_in(slot)
    };
    let tokens = (0..17).map(&mut enter).collect::<Result<Vec<_>, _>>()?;
    let state = peer.query(&context.key("k"))?;
    // Each holder takes 150 of the 2304 bytes.
    expect_eq("the holds and the listed tokens", &(state.holds, &state.tokens()[..]), &(17, &tokens[..15]))?;
    release_all(context, &mut peer, &tokens)
}

fn needs(context: &mut CaseContext) -> Verdict {
    let mut peer = context.sharing()?;
    let keys = ["a", "b", "k"].map(|name| context.key(name));
    let token = enter(context, &mut peer, 1, 0)?;
    let set = Acquire { keys: keys.to_vec(), ..context.request("k", 60) };
    peer.acquire(&set)?.queued()?;
    let second = context.request_set(&["b", "c", "k"], 60);
    peer.acquire(&second)?.queued()?;
    for (name, holds, waiters, needs) in
        [("a", 0, 1, &keys[2..]), ("b", 0, 2, &keys[2..]), ("c", 0, 1, &keys[1..]), ("k", 1, 2, &[])]
    {
        let state = peer.query(&context.key(name))?;
        let got = (state.holds, state.waiters, &state.needs[..]);
        expect_eq("the holds, waiters and needs", &got, &(holds, waiters, needs))?;
    }
    peer.cancel(&second)?.is(b'C', &[1])?;
    peer.cancel(&set)?.is(b'C', &[1])?;
    release_all(context, &mut peer, &[token])
}

fn watch_wakes(context: &mut CaseContext) -> Verdict {
    const LEASE: Duration = Duration::from_secs(2);
    let mut peer = context.sharing()?;
    let mut watcher = context.sharing()?;
    let key = context.key("k");
    let free = watcher.query(&key)?;
    let watch = watcher.watch(&key, free.version, 60)?;
    watcher.ping()?;
    let token = enter(context, &mut peer, 1, 0)?;
    let held = watcher.reply(watch)?.state()?;
    expect_eq("the tokens after the grant", &held.tokens(), &vec![token])?;

    let watch = watcher.watch(&key, held.version, 60)?;
    watcher.ping()?;
    release_all(context, &mut peer, &[token])?;
    expect_eq("the holds after the release", &watcher.reply(watch)?.state()?.holds, &0)?;

    let start = Instant::now();
    let token = peer.acquire(&Acquire { lease: 2, ..limited(context, 2, 0) })?.token_in(0)?;
    let held = watcher.query(&key)?;
    context.checked_within(start, LEASE, expect_eq("the tokens", &held.tokens(), &vec![token]))?;
    let watch = watcher.watch(&key, held.version, 60)?;
    expect_eq("the holds after the expiry", &watcher.reply(watch)?.state()?.holds, &0)?;
    context.expect_on_time("the report of the expiry", start, LEASE, watcher.frames.received_at())
}

fn watch_sleeps(context: &mut CaseContext) -> Verdict {
    let mut peer = context.sharing()?;
    let mut watcher = context.sharing()?;
    let key = context.key("k");
    let request = limited(context, 1, 0);
    let token = peer.acquire(&request)?.token_in(0)?;
    let version = watcher.query(&key)?.version;
    let start = Instant::now();
    let watch = watcher.watch(&key, version, 2)?;
    let long = watcher.watch(&key, version, 257)?;
    let other = context.request("other", 0);
    let other_token = peer.acquire(&other)?.token()?;
    peer.release(other_token, other.key())?;
    peer.renew(&request, token, 120)?.is(b'K', &[])?;
    let waiter = queue(context, &mut peer, 1)?;
    expect_eq("the version", &watcher.reply(watch)?.state()?.version, &version)?;
    context.expect_on_time("the reply", start, Duration::from_secs(2), watcher.frames.received_at())?;
    watcher.call(b'X', &[&long.to_be_bytes()])?.is(b'C', &[1])?;
    release_all(context, &mut peer, &[token])?;
    let token = peer.reply(waiter)?.token_in(0)?;
    release_all(context, &mut peer, &[token])
}

fn versions(context: &mut CaseContext) -> Verdict {
    let mut peer = context.sharing()?;
    let key = context.key("k");
    let free = peer.query(&key)?.version;
    let first = enter(context, &mut peer, 3, 0)?;
    let only_first = peer.query(&key)?.version;
    let second = enter(context, &mut peer, 3, 1)?;
    release_all(context, &mut peer, &[second])?;
    expect_eq("the version of the same holds", &peer.query(&key)?.version, &only_first)?;
    let third = enter(context, &mut peer, 3, 1)?;
    let both = peer.query(&key)?.version;
    release_all(context, &mut peer, &[first])?;
    // The key has as many holds as in one earlier state, and the same newest hold as in another.
    for known in [free, only_first, both, [0xa5; 16]] {
        let watch = peer.watch(&key, known, 60)?;
        let state = peer.reply(watch)?.state()?;
        expect_eq("the tokens", &state.tokens(), &vec![third])?;
        if state.version == known {
            return Err(Stop::failed("the same version for other holds", "another version"));
        }
    }
    release_all(context, &mut peer, &[third])?;
    expect_eq("the version of the free key", &peer.query(&key)?.version, &free)
}

fn stop(context: &mut CaseContext) -> Verdict {
    let mut peer = context.sharing()?;
    let mut other = context.sharing()?;
    let key = context.key("k");
    let version = peer.query(&key)?.version;
    let kept = peer.watch(&key, version, 60)?;
    let watch = peer.watch(&key, version, 60)?;
    peer.ping()?;
    other.call(b'X', &[&watch.to_be_bytes()])?.is(b'C', &[0])?;
    peer.call(b'X', &[&watch.to_be_bytes()])?.is(b'C', &[1])?;
    peer.earlier_reply(watch)?.is(b'T', &[])?;
    peer.call(b'X', &[&watch.to_be_bytes()])?.is(b'C', &[0])?;
    let token = enter(context, &mut other, 1, 0)?;
    expect_eq("the tokens", &peer.reply(kept)?.state()?.tokens(), &vec![token])?;
    let request = limited(context, 1, 60);
    let (waiter, _) = other.acquire(&request)?.queued()?;
    for (peer, id) in [(&mut peer, kept), (&mut other, waiter)] {
        peer.call(b'X', &[&id.to_be_bytes()])?.is(b'C', &[0])?;
    }
    other.cancel(&request)?.is(b'C', &[1])?;
    let invalid = peer.watch(b"a b", version, 60)?;
    peer.reply(invalid)?.is(b'E', b"bad_key")?;
    peer.ping()?;
    release_all(context, &mut other, &[token])
}

fn query_of_other_holds(context: &mut CaseContext) -> Verdict {
    let mut peer = context.sharing()?;
    let mut base = context.peer()?;
    let key = context.key("k");
    let expired = Acquire { lease: 1, ..context.request("expired", 0) };
    peer.acquire(&expired)?.token()?;
    let set = Acquire { label: b"set".to_vec(), ..context.request_set(&["a", "b"], 0) };
    let set_token = peer.acquire(&set)?.token()?;
    peer.acquire(&set.resumed())?.finds(set_token)?;
    let token = base.lock(60, 1, &key)?;
    base.acquire(60, 60, 2, &key)?;
    base.sentinel(&context.key("queued"))?;
    for (key, waiters, holder) in [
        (&key, 1, (token, 0, 1, 0, "".as_bytes())),
        (&set.keys[0], 0, (set_token, 0, 1, 1, "set".as_bytes())),
        (&set.keys[1], 0, (set_token, 0, 1, 1, "set".as_bytes())),
    ] {
        let state = peer.query(key)?;
        expect_eq("the holds and waiters", &(state.holds, state.waiters), &(1, waiters))?;
        let holders = state.holders.iter().map(|it| (it.token, it.slot, it.limit, it.flags, &it.label[..]));
        expect_eq("each token, slot, limit, flags and label", &holders.collect(), &vec![holder])?;
    }
    thread::sleep(Duration::from_millis(1200));
    expect_eq("the tokens after the expiry", &peer.query(expired.key())?.tokens(), &vec![])?;
    peer.release(set_token, set.key())?;
    base.unlock(token, &key)?;
    let token = base.expect_grant(2, &key)?;
    base.unlock(token, &key)
}

fn query_after_a_hand_over(context: &mut CaseContext) -> Verdict {
    let mut peer = context.sharing()?;
    let first = Acquire { label: b"first".to_vec(), ..context.request("k", 0) };
    let token = peer.acquire(&first)?.token()?;
    peer.renew(&first, token, 60)?.is(b'K', &[])?;
    let label = "é\n\0".repeat(32);
    let (waiter, _) =
        peer.acquire(&Acquire { label: label.clone().into(), ..limited(context, 2, 60) })?.queued()?;
    thread::sleep(Duration::from_secs(1));
    let released = Instant::now();
    peer.release(token, first.key())?;
    let token = peer.reply(waiter)?.token_in(0)?;
    let state = peer.query(first.key())?;
    let holders = state.holders.iter().map(|it| (it.token, it.limit, it.flags, &it.label[..]));
    expect_eq(
        "each token, limit, flags and label",
        &holders.collect(),
        &vec![(token, 2, 0, label.as_bytes())],
    )?;
    let age = Duration::from_millis(state.holders[0].age_ms);
    if age > released.elapsed() + CLOCK_RESOLUTION {
        return Err(Stop::failed(format!("an age of {age:?}"), "the time since the grant"));
    }
    peer.release(token, first.key())
}

fn query_does_not_wait(context: &mut CaseContext) -> Verdict {
    let mut peer = context.sharing()?;
    let key = context.key("k");
    let version = peer.call(b'O', &[&u16::MAX.to_be_bytes(), &with_length(&key)])?.state()?.version;
    let query = peer.watch(&key, version, 0)?;
    expect_eq("the version", &peer.reply(query)?.state()?.version, &version)
}

/// Checks that `change` wakes two queries of `k` on each of two connections with the same, new state.
fn expect_wake(context: &CaseContext, watchers: &mut [Peer; 2], change: impl FnOnce() -> Verdict) -> Verdict {
    let key = context.key("k");
    let before = watchers[0].query(&key)?;
    let mut watches = Vec::new();
    for index in [0, 1, 0, 1] {
        watches.push((index, watchers[index].watch(&key, before.version, 60)?));
        watchers[index].ping()?;
    }
    let changed = Instant::now();
    change()?;
    for (index, watch) in watches {
        let state = watchers[index].reply(watch)?.state()?;
        if state.version == before.version || state.tokens() == before.tokens() {
            return Err(Stop::failed(
                format!("the old version or the old tokens {:?}", before.tokens()),
                "a new state",
            ));
        }
    }
    context.not_overdue(changed, Duration::ZERO)
}

fn every_change_wakes(context: &mut CaseContext) -> Verdict {
    let mut watchers = [context.sharing()?, context.sharing()?];
    let mut peer = context.sharing()?;
    let mut base = context.peer()?;
    let key = context.key("k");
    let [cancelled, revoked, released] = [(); 3].map(|()| limited(context, 3, 60));
    let set = context.request_set(&["a", "k"], 0);
    let mut token = 0;
    expect_wake(context, &mut watchers, || base.lock(60, 1, &key).map(|granted| token = granted))?;
    let (first, _) = peer.acquire(&cancelled)?.queued()?;
    let (second, _) = peer.acquire(&revoked)?.queued()?;
    let (third, _) = peer.acquire(&released)?.queued()?;
    expect_wake(context, &mut watchers, || base.unlock(token, &key))?;
    peer.reply(first)?.token_in(0)?;
    let [second_token, third_token] = [peer.reply(second)?.token_in(1)?, peer.reply(third)?.token_in(2)?];
    expect_wake(context, &mut watchers, || peer.withdraw(&revoked, second, second_token)?.is(b'C', &[2]))?;
    expect_wake(context, &mut watchers, || peer.cancel(&cancelled)?.is(b'C', &[2]))?;
    let next = queue(context, &mut peer, 1)?;
    expect_wake(context, &mut watchers, || peer.release(third_token, &key))?;
    token = peer.reply(next)?.token_in(0)?;
    peer.release(token, &key)?;
    expect_wake(context, &mut watchers, || peer.acquire(&set)?.token().map(|granted| token = granted))?;
    expect_wake(context, &mut watchers, || peer.release(token, set.key()))
}

fn silent_watcher(context: &mut CaseContext) -> Verdict {
    const WAIT: Duration = Duration::from_secs(13);
    let [mut peer, mut watcher] = [context.sharing()?, context.sharing()?];
    let key = context.key("k");
    let version = watcher.query(&key)?.version;
    let start = Instant::now();
    let watch = watcher.watch(&key, version, 13)?;
    watcher.ping()?;
    expect_holds(context, &mut peer, &[], 0)?;
    watcher.frames.stream.extend_timeout(WAIT);
    expect_eq("the version", &watcher.reply(watch)?.state()?.version, &version)?;
    context.expect_on_time("the reply", start, WAIT, watcher.frames.received_at())
}
