//! The rules for several copies of one acquire (`XA-2`, `XA-4`, `XA-5`).

use std::thread;
use std::time::{Duration, Instant};

use super::acquires::hold;
use crate::case::{Case, Verdict};
use crate::server::context::CaseContext;
use crate::server::extended::Acquire;
use crate::wire::v3::Frame;

pub(in super::super) const CASES: &[Case<CaseContext>] = &[
    Case::new(
        "extension/whole-request-id",
        &["XA-1", "XA-3"],
        "Request ids that differ in one byte are different requests, and an id that is partly 0 is valid.",
        whole_request_id,
    ),
    Case::new(
        "extension/attempt-order",
        &["XA-2"],
        "A copy replaces a waiter unless its attempt is lower, as a 16-bit number. Any attempt finds a \
         hold.",
        attempt_order,
    ),
    Case::new(
        "extension/replaced-connection",
        &["XA-2", "OP-7"],
        "A resumed waiter stays in the queue when the connection of the copy that it replaced closes.",
        replaced_connection,
    ),
    Case::new(
        "extension/other-keys",
        &["XA-2", "XF-2"],
        "A copy with fewer, more or other keys gets `request_mismatch`, and leaves the hold or waiter \
         intact.",
        other_keys,
    ),
    Case::new(
        "extension/longer-copy",
        &["XA-2"],
        "A copy that replaces a waiter waits for its own wait, and is granted its own lease.",
        longer_copy,
    )
    .slow(),
    Case::new(
        "extension/shorter-copy",
        &["XA-2", "XA-4"],
        "A copy with a wait of 1 s or 0 replaces a waiter, gets `T` after that wait, and finishes the \
         request id.",
        shorter_copy,
    ),
    Case::new(
        "extension/finished-holds",
        &["XA-3", "XA-4"],
        "A request id is finished by the cancel of its waiter or hold, and by the end of a hold that a \
         later copy found or was granted.",
        finished_holds,
    ),
    Case::new(
        "extension/finished-ids-are-kept",
        &["XA-4"],
        "After 1,100 other finished ids and 11 s, a cancelled request still gets `F`, and a delayed copy \
         of one that timed out is not executed.",
        finished_ids_are_kept,
    )
    .slow(),
    Case::new(
        "extension/withdraw-must-match",
        &["XA-5"],
        "`W` changes nothing if it names another acquire, connection, request id or token, a replaced \
         copy, or a renewed hold.",
        withdraw_must_match,
    ),
];

fn whole_request_id(context: &mut CaseContext) -> Verdict {
    let (mut peer, held, token) = hold(context)?;
    for index in 0..16 {
        let mut other = held.clone();
        other.request_id[index] ^= 0x80;
        peer.acquire(&other)?.is(b'T', &[])?;
        peer.cancel(&other)?.is(b'C', &[0])?;
    }
    peer.acquire(&held.resumed())?.finds(token)?;
    peer.release(token, held.key())?;
    for zeros in [0..8, 8..16] {
        let mut request = context.request("k", 0);
        request.request_id[zeros].fill(0);
        let token = peer.acquire(&request)?.token()?;
        peer.release(token, request.key())?;
    }
    Ok(())
}

fn attempt_order(context: &mut CaseContext) -> Verdict {
    let (mut peer, held, token) = hold(context)?;
    let request = context.request("k", 60);
    let copy = |attempt| Acquire { attempt, ..request.clone() };
    let (mut waiter, _) = peer.acquire(&copy(255))?.queued()?;
    for (attempt, lower) in [(256, 255), (256, 1), (0x8000, 0x7fff), (u16::MAX, 0xfffe), (u16::MAX, 0)] {
        let (next, _) = peer.acquire(&copy(attempt))?.queued()?;
        peer.reply(waiter)?.is(b'U', &[])?;
        peer.acquire(&copy(lower))?.is(b'U', &[])?;
        waiter = next;
    }
    peer.release(token, held.key())?;
    let token = peer.reply(waiter)?.token()?;
    peer.acquire(&copy(0))?.finds(token)?;
    peer.release(token, held.key())?;
    peer.ping()
}

fn replaced_connection(context: &mut CaseContext) -> Verdict {
    let (mut holder, held, token) = hold(context)?;
    let request = context.request("k", 60);
    let mut old = context.extended()?;
    let (replaced, _) = old.acquire(&request)?.queued()?;
    let mut new = context.extended()?;
    let (waiter, _) = new.acquire(&request.resumed())?.queued()?;
    old.reply(replaced)?.is(b'U', &[])?;
    old.frames.stream.half_close()?;
    // The server's close shows that it has handled the end of the connection.
    old.frames.expect_silent_close()?;
    holder.release(token, held.key())?;
    let token = new.reply(waiter)?.token()?;
    new.release(token, held.key())
}

fn other_keys(context: &mut CaseContext) -> Verdict {
    let mut peer = context.extended()?;
    let held = context.request_set(&["a", "b"], 0);
    let waiting = context.request_set(&["a", "b"], 60);
    let token = peer.acquire(&held)?.token()?;
    let (waiter, _) = peer.acquire(&waiting)?.queued()?;
    for request in [&held, &waiting] {
        for names in [&["a"][..], &["b"], &["a", "c"], &["a", "b", "c"], &["c"]] {
            let keys = names.iter().map(|name| context.key(name)).collect();
            peer.acquire(&Acquire { keys, ..request.resumed() })?.is(b'E', b"request_mismatch")?;
        }
    }
    context.expect_free(&context.key("c"), "a mismatched copy is not executed")?;
    peer.acquire(&held.resumed())?.finds(token)?;
    peer.release(token, held.key())?;
    let token = peer.reply(waiter)?.token()?;
    peer.release(token, held.key())
}

fn longer_copy(context: &mut CaseContext) -> Verdict {
    const FIRST_WAIT: Duration = Duration::from_secs(2);
    let (mut peer, held, token) = hold(context)?;
    let request = Acquire { lease: 1, ..context.request("k", 2) };
    let start = Instant::now();
    let (replaced, _) = peer.acquire(&request)?.queued()?;
    let copy = peer.acquire(&Acquire { wait: 60, lease: 3, ..request.resumed() })?;
    let (waiter, _) = context.checked_within(start, FIRST_WAIT, copy.queued())?;
    peer.reply(replaced)?.is(b'U', &[])?;
    thread::sleep(FIRST_WAIT + Duration::from_millis(300));
    let (next, _) = peer.acquire(&context.request("k", 60))?.queued()?;
    let released = Instant::now();
    peer.release(token, held.key())?;
    peer.reply(waiter)?.token()?;
    let token = peer.reply(next)?.token()?;
    context.expect_on_time("the next grant", released, Duration::from_secs(3), peer.frames.received_at())?;
    peer.release(token, held.key())
}

fn shorter_copy(context: &mut CaseContext) -> Verdict {
    let (mut peer, held, token) = hold(context)?;
    let [brief, immediate] = [context.request("k", 60), context.request("k", 60)];
    let (replaced, _) = peer.acquire(&immediate)?.queued()?;
    peer.acquire(&Acquire { wait: 0, ..immediate.resumed() })?.is(b'T', &[])?;
    peer.reply(replaced)?.is(b'U', &[])?;

    let (replaced, _) = peer.acquire(&brief)?.queued()?;
    let start = Instant::now();
    let (waiter, _) = peer.acquire(&Acquire { wait: 1, ..brief.resumed() })?.queued()?;
    peer.reply(replaced)?.is(b'U', &[])?;
    peer.reply(waiter)?.is(b'T', &[])?;
    let timed_out = peer.frames.received_at();
    peer.release(token, held.key())?;
    peer.expect_finished(&brief)?;
    peer.expect_finished(&immediate)?;
    context.expect_free(held.key(), "both requests have timed out")?;
    context.expect_on_time("`T`", start, Duration::from_secs(1), timed_out)
}

fn finished_holds(context: &mut CaseContext) -> Verdict {
    let mut delayed = context.extended()?;
    let (mut peer, found, token) = hold(context)?;
    peer.acquire(&found.resumed())?.finds(token)?;
    let dequeued = context.request("k", 60);
    peer.acquire(&dequeued)?.queued()?;
    peer.cancel(&dequeued)?.is(b'C', &[1])?;
    let expired = Acquire { lease: 1, ..context.request("k", 60) };
    peer.acquire(&expired)?.queued()?;
    peer.acquire(&expired.resumed())?.queued()?;
    let cancelled = context.request("k", 60);
    let (last, _) = peer.acquire(&cancelled)?.queued()?;
    peer.release(token, found.key())?;
    peer.reply(last)?.token()?;
    peer.cancel(&cancelled)?.is(b'C', &[2])?;
    for request in [&found, &dequeued, &expired, &cancelled] {
        delayed.expect_finished(request)?;
    }
    peer.cancel(&cancelled)?.is(b'C', &[0])?;
    context.expect_free(found.key(), "a finished request holds nothing")
}

fn finished_ids_are_kept(context: &mut CaseContext) -> Verdict {
    const PAUSE: Duration = Duration::from_secs(11);
    const BATCHES: u32 = 55;
    const BATCH: u64 = 20;
    let mut delayed = context.extended()?;
    let (mut peer, held, token) = hold(context)?;
    let [timed_out, cancelled] = [context.request("k", 0), context.request("k", 0)];
    peer.acquire(&timed_out)?.is(b'T', &[])?;
    peer.cancel(&cancelled)?.is(b'C', &[0])?;
    peer.release(token, held.key())?;
    let start = Instant::now();
    for batch in 1..=BATCHES {
        let cancel = |id| Frame::new(b'C', id, context.request("k", 0).request_id);
        peer.frames.send_frames(&(1..=BATCH).map(cancel).collect::<Vec<_>>())?;
        (1..=BATCH).try_for_each(|id| peer.reply(id)?.is(b'C', &[0]))?;
        thread::sleep((PAUSE * batch / BATCHES).saturating_sub(start.elapsed()));
    }
    delayed.expect_finished(&timed_out)?;
    context.extended()?.acquire(&cancelled.resumed())?.is(b'F', &[])
}

fn withdraw_must_match(context: &mut CaseContext) -> Verdict {
    let (mut peer, held, token) = hold(context)?;
    let mut other = context.extended()?;
    let request = context.request("k", 60);
    let (replaced, _) = peer.acquire(&request)?.queued()?;
    let (waiter, _) = peer.acquire(&request.resumed())?.queued()?;
    peer.reply(replaced)?.is(b'U', &[])?;
    peer.withdraw(&request, replaced, 0)?.is(b'C', &[0])?;
    peer.withdraw(&context.request("k", 60), waiter, 0)?.is(b'C', &[0])?;
    other.withdraw(&request, waiter, 0)?.is(b'C', &[0])?;
    peer.release(token, held.key())?;

    let granted = peer.reply(waiter)?.token()?;
    for wrong in [0, token, granted ^ (1 << 40)] {
        peer.withdraw(&request, waiter, wrong)?.is(b'C', &[0])?;
    }
    peer.withdraw(&context.request("k", 60), waiter, granted)?.is(b'C', &[0])?;
    peer.renew(&request, granted, 60)?.is(b'K', &[])?;
    peer.withdraw(&request, waiter, granted)?.is(b'C', &[0])?;
    peer.release(granted, held.key())
}
