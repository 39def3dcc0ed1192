//! Semaphores and read-write locks (`SH`).

use std::time::{Duration, Instant};

use super::super::extension::frames::expect_invalid_mask;
use super::steps::{SHARED, enter, expect_holds, limited, queue, release_all};
use crate::case::{Case, Stop, Verdict, expect_eq};
use crate::server::context::CaseContext;
use crate::server::extended::Acquire;

pub(in super::super) const CASES: &[Case<CaseContext>] = &[
    Case::new(
        "sharing/negotiation",
        &["SH-10"],
        "Without bit 2, the new ops are `bad_op` and a timeout is a plain `T`. Bit 2 alone is invalid.",
        negotiation,
    ),
    Case::new(
        "sharing/invalid-limit",
        &["SH-6", "SH-9", "SH-12"],
        "Limit 0 and a shared key set get `bad_limit`, and a copy with another limit `request_mismatch`.",
        invalid_limit,
    ),
    Case::new(
        "sharing/semaphore",
        &["SH-1", "SH-4", "SH-11", "SH-12"],
        "A key admits as many holds as the limit. Each gets a higher token and the lowest free slot, which \
         a later copy finds again.",
        semaphore,
    ),
    Case::new(
        "sharing/readers-enter-together",
        &["SH-2"],
        "In the queue W R R R W, the three readers hold the key together, and the writer follows the last.",
        readers_enter_together,
    ),
    Case::new(
        "sharing/no-overtaking",
        &["SH-2", "SH-6"],
        "A base-protocol acquire is a writer. No reader overtakes it, not even with wait 0.",
        no_overtaking,
    ),
    Case::new(
        "sharing/mixed-limits",
        &["SH-3"],
        "With limits 2 and 5, the lower one drains the key, and applies until its last hold ends.",
        mixed_limits,
    ),
    Case::new(
        "sharing/head-leaves",
        &["SH-2"],
        "When a waiting writer is cancelled, withdrawn, timed out or disconnected, the reader behind it \
         joins the current readers.",
        head_leaves,
    ),
    Case::new(
        "sharing/middle-waiter-leaves",
        &["SH-2"],
        "When the first of two waiting writers disconnects, the second still waits for the holder.",
        middle_waiter_leaves,
    ),
    Case::new(
        "sharing/dead-holders",
        &["SH-2", "SH-5"],
        "The slots of disconnected holders become free when their leases expire.",
        dead_holders,
    ),
    Case::new(
        "sharing/separate-leases",
        &["SH-5"],
        "After readers with leases of 5 s and 1 s, a writer waits 5 s.",
        separate_leases,
    )
    .slow(),
    Case::new(
        "sharing/one-hold-at-a-time",
        &["SH-5"],
        "A renewal or a cancel affects only the hold that it names.",
        one_hold_at_a_time,
    ),
    Case::new(
        "sharing/wide-limits",
        &["SH-1", "SH-11"],
        "A limit has 16 bits, and is reported as it was given.",
        wide_limits,
    ),
    Case::new(
        "sharing/acquire-in-every-respect",
        &["SH-12", "SH-13"],
        "`G` has stamps, resumes and finishes like `A`, and the two are interchangeable with limit 1.",
        acquire_in_every_respect,
    ),
    Case::new(
        "sharing/first-slot-gets-a",
        &["SH-12"],
        "The grant of slot 0 is the reply `A`.",
        first_slot_gets_a,
    )
    .should(),
];

fn negotiation(context: &mut CaseContext) -> Verdict {
    for op in *b"GOX" {
        let mut peer = context.extended()?;
        peer.frames.stream.send_described(&[op], "an op that was not negotiated")?;
        peer.expect_fatal("bad_op")?;
    }
    let mut peer = context.sharing()?;
    let token = enter(context, &mut peer, 2, 0)?;
    context.extended()?.acquire(&context.request("k", 0))?.is(b'T', &[])?;
    release_all(context, &mut peer, &[token])?;
    expect_invalid_mask(context, "AE")
}

fn invalid_limit(context: &mut CaseContext) -> Verdict {
    let mut peer = context.sharing()?;
    peer.acquire(&limited(context, 0, 0))?.is(b'E', b"bad_limit")?;
    let keys = vec![context.key("k"), context.key("other")];
    peer.acquire(&Acquire { keys: keys.clone(), ..limited(context, 2, 0) })?.is(b'E', b"bad_limit")?;
    let token = peer.acquire(&Acquire { keys, ..limited(context, 1, 0) })?.token_in(0)?;
    release_all(context, &mut peer, &[token])?;

    let request = limited(context, 2, 0);
    let token = peer.acquire(&request)?.token_in(0)?;
    let waiting = limited(context, 1, 60);
    let (waiter, _) = peer.acquire(&waiting)?.queued()?;
    for (request, limit) in [(&request, None), (&request, Some(3)), (&waiting, Some(2))] {
        peer.acquire(&Acquire { limit, ..request.resumed() })?.is(b'E', b"request_mismatch")?;
    }
    release_all(context, &mut peer, &[token])?;
    let token = peer.reply(waiter)?.token_in(0)?;
    release_all(context, &mut peer, &[token])
}

fn semaphore(context: &mut CaseContext) -> Verdict {
    let mut peer = context.sharing()?;
    let third = limited(context, 3, 0);
    let [a, b] = [enter(context, &mut peer, 3, 0)?, enter(context, &mut peer, 3, 1)?];
    let c = peer.acquire(&third)?.token_in(2)?;
    let waiter = queue(context, &mut peer, 3)?;
    release_all(context, &mut peer, &[b])?;
    let d = peer.reply(waiter)?.token_in(1)?;
    release_all(context, &mut peer, &[a, d])?;
    expect_eq("the token that a copy finds", &peer.acquire(&third.resumed())?.token_in(2)?, &c)?;
    let [e, f] = [enter(context, &mut peer, 3, 0)?, enter(context, &mut peer, 3, 1)?];
    let tokens = [a, b, c, d, e, f];
    if !tokens.is_sorted_by(|earlier, later| earlier < later) {
        return Err(Stop::failed(format!("the tokens {tokens:?}"), "increasing tokens"));
    }
    release_all(context, &mut peer, &[c, e, f])
}

fn readers_enter_together(context: &mut CaseContext) -> Verdict {
    let mut peer = context.sharing()?;
    let first = enter(context, &mut peer, 1, 0)?;
    let readers = (0..3).map(|_| queue(context, &mut peer, SHARED)).collect::<Result<Vec<_>, _>>()?;
    let writer = queue(context, &mut peer, 1)?;
    release_all(context, &mut peer, &[first])?;
    let tokens = (0..).zip(readers).map(|(slot, reader)| peer.reply(reader)?.token_in(slot));
    let tokens = tokens.collect::<Result<Vec<_>, _>>()?;
    for at in 0..tokens.len() {
        expect_holds(context, &mut peer, &tokens[at..], 1)?;
        release_all(context, &mut peer, &[tokens[at]])?;
    }
    let last = peer.reply(writer)?.token_in(0)?;
    release_all(context, &mut peer, &[last])
}

fn no_overtaking(context: &mut CaseContext) -> Verdict {
    let mut peer = context.sharing()?;
    let mut writer = context.peer()?;
    let key = context.key("k");
    let token = enter(context, &mut peer, SHARED, 0)?;
    writer.acquire(60, 60, 1, &key)?;
    writer.sentinel(&context.key("queued"))?;
    peer.acquire(&limited(context, SHARED, 0))?.timeout()?;
    let reader = queue(context, &mut peer, SHARED)?;
    release_all(context, &mut peer, &[token])?;
    let token = writer.expect_grant(1, &key)?;
    expect_holds(context, &mut peer, &[token], 1)?;
    writer.unlock(token, &key)?;
    let token = peer.reply(reader)?.token_in(0)?;
    release_all(context, &mut peer, &[token])
}

fn mixed_limits(context: &mut CaseContext) -> Verdict {
    let mut peer = context.sharing()?;
    let held = (0..3).map(|slot| enter(context, &mut peer, 5, slot)).collect::<Result<Vec<_>, _>>()?;
    let strict = queue(context, &mut peer, 2)?;
    let lenient = (0..3).map(|_| queue(context, &mut peer, 5)).collect::<Result<Vec<_>, _>>()?;
    release_all(context, &mut peer, &held[..1])?;
    expect_holds(context, &mut peer, &held[1..], 4)?;
    release_all(context, &mut peer, &held[1..2])?;
    let strict = peer.reply(strict)?.token_in(0)?;
    expect_holds(context, &mut peer, &[held[2], strict], 3)?;
    release_all(context, &mut peer, &held[2..])?;
    let first = peer.reply(lenient[0])?.token_in(1)?;
    expect_holds(context, &mut peer, &[strict, first], 2)?;
    release_all(context, &mut peer, &[strict])?;
    let [second, third] = [peer.reply(lenient[1])?.token_in(0)?, peer.reply(lenient[2])?.token_in(2)?];
    release_all(context, &mut peer, &[first, second, third])
}

fn head_leaves(context: &mut CaseContext) -> Verdict {
    let mut peer = context.sharing()?;
    let held = enter(context, &mut peer, SHARED, 0)?;
    for way in ["cancel", "withdraw", "timeout", "disconnect"] {
        let mut writer = context.sharing()?;
        let start = Instant::now();
        let request = limited(context, 1, if way == "timeout" { 2 } else { 60 });
        let (id, _) = writer.acquire(&request)?.queued()?;
        let reader = queue(context, &mut peer, SHARED);
        let reader = context.checked_within(start, Duration::from_secs(request.wait.into()), reader)?;
        match way {
            "cancel" => writer.cancel(&request)?.is(b'C', &[1])?,
            "withdraw" => writer.withdraw(&request, id, 0)?.is(b'C', &[1])?,
            "timeout" => _ = writer.reply(id)?.timeout()?,
            _ => drop(writer),
        }
        let left = Instant::now();
        let token = peer.reply(reader)?.token_in(1)?;
        context.not_overdue(left, Duration::ZERO)?;
        release_all(context, &mut peer, &[token])?;
    }
    release_all(context, &mut peer, &[held])
}

fn middle_waiter_leaves(context: &mut CaseContext) -> Verdict {
    let [mut peer, mut middle] = [context.sharing()?, context.sharing()?];
    let held = enter(context, &mut peer, 1, 0)?;
    let key = context.key("k");
    queue(context, &mut middle, 1)?;
    let last = queue(context, &mut peer, 1)?;
    let start = Instant::now();
    drop(middle);
    while peer.query(&key)?.waiters > 1 {
        context.not_overdue(start, Duration::ZERO)?;
        std::thread::sleep(Duration::from_millis(20));
    }
    expect_holds(context, &mut peer, &[held], 1)?;
    peer.ping()?;
    release_all(context, &mut peer, &[held])?;
    let token = peer.reply(last)?.token_in(0)?;
    release_all(context, &mut peer, &[token])
}

fn dead_holders(context: &mut CaseContext) -> Verdict {
    const LEASE: Duration = Duration::from_secs(2);
    let [mut peer, mut dying] = [context.sharing()?, context.sharing()?];
    let start = Instant::now();
    let mut hold_and_queue = |context: &mut CaseContext| {
        for slot in 0..2 {
            dying.acquire(&Acquire { lease: 2, ..limited(context, 2, 0) })?.token_in(slot)?;
        }
        Ok([queue(context, &mut peer, 2)?, queue(context, &mut peer, 2)?])
    };
    let waiters = hold_and_queue(context);
    let waiters = context.checked_within(start, LEASE, waiters)?;
    drop(dying);
    let mut tokens = Vec::new();
    for waiter in waiters {
        tokens.push(peer.reply(waiter)?.slotted()?.0);
        context.expect_on_time("the next grant", start, LEASE, peer.frames.received_at())?;
    }
    release_all(context, &mut peer, &tokens)
}

fn separate_leases(context: &mut CaseContext) -> Verdict {
    const LEASE: Duration = Duration::from_secs(5);
    let mut peer = context.sharing()?;
    let start = Instant::now();
    for lease in [5, 1] {
        peer.acquire(&Acquire { lease, ..limited(context, SHARED, 0) })?.slotted()?;
    }
    let writer = queue(context, &mut peer, 1);
    let writer = context.checked_within(start, LEASE, writer)?;
    let token = peer.reply(writer)?.token_in(0)?;
    context.expect_on_time("the writer's grant", start, LEASE, peer.frames.received_at())?;
    release_all(context, &mut peer, &[token])
}

fn one_hold_at_a_time(context: &mut CaseContext) -> Verdict {
    const LEASE: Duration = Duration::from_secs(2);
    let mut peer = context.sharing()?;
    let start = Instant::now();
    let [expiring, renewed] = [(); 2].map(|()| Acquire { lease: 2, ..limited(context, 2, 0) });
    let first = peer.acquire(&expiring)?.token_in(0)?;
    let kept = context.checked_within(start, LEASE, peer.acquire(&renewed)?.token_in(1))?;
    peer.renew(&renewed, first, 60)?.is(b'N', &[])?;
    context.checked_within(start, LEASE, peer.renew(&renewed, kept, 60)?.is(b'K', &[]))?;
    let waiter = queue(context, &mut peer, 2);
    let waiter = context.checked_within(start, LEASE, waiter)?;
    let next = peer.reply(waiter)?.token_in(0)?;
    context.expect_on_time("the grant of the expired slot", start, LEASE, peer.frames.received_at())?;
    std::thread::sleep(Duration::from_millis(500));
    expect_holds(context, &mut peer, &[kept, next], 0)?;
    peer.cancel(&renewed)?.is(b'C', &[2])?;
    expect_holds(context, &mut peer, &[next], 0)?;
    release_all(context, &mut peer, &[next])
}

fn wide_limits(context: &mut CaseContext) -> Verdict {
    let mut peer = context.sharing()?;
    let limits = vec![256, 257, 0x8001, 0xff01];
    let tokens = (0..).zip(&limits).map(|(slot, &limit)| enter(context, &mut peer, limit, slot));
    let tokens = tokens.collect::<Result<Vec<_>, _>>()?;
    let state = peer.query(&context.key("k"))?;
    expect_eq("the limits", &state.holders.iter().map(|holder| holder.limit).collect(), &limits)?;
    release_all(context, &mut peer, &tokens)
}

fn acquire_in_every_respect(context: &mut CaseContext) -> Verdict {
    let [mut peer, mut other] = [context.sharing()?, context.sharing()?];
    let exclusive = limited(context, 1, 0);
    peer.call(b'G', &[&exclusive.fields(u32::MAX)])?.stamp()?;
    peer.acquire(&Acquire { lease: 251, ..exclusive.clone() })?.is(b'E', b"bad_lease")?;
    let token = peer.acquire(&exclusive)?.token_in(0)?;
    let found = other.acquire(&Acquire { limit: None, ..exclusive.resumed() })?.token_in(0)?;
    expect_eq("the token that a copy finds", &found, &token)?;
    let failed = limited(context, 2, 0);
    peer.acquire(&failed)?.timeout()?;
    let waiting = limited(context, 2, 60);
    let (replaced, _) = peer.acquire(&waiting)?.queued()?;
    let newcomer = queue(context, &mut peer, 2)?;
    let (resumed, _) = other.acquire(&waiting.resumed())?.queued()?;
    peer.reply(replaced)?.is(b'U', &[])?;
    release_all(context, &mut peer, &[token])?;
    let tokens = [other.reply(resumed)?.token_in(0)?, peer.reply(newcomer)?.token_in(1)?];
    release_all(context, &mut peer, &tokens)?;
    peer.expect_finished(&failed)
}

fn first_slot_gets_a(context: &mut CaseContext) -> Verdict {
    let mut peer = context.sharing()?;
    let token = peer.acquire(&limited(context, 2, 0))?.token()?;
    release_all(context, &mut peer, &[token])
}
