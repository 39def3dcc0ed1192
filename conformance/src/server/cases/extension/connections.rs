//! Extended connections that are silent, stall or close (`XF-3`, `XF-5`).

use std::thread;
use std::time::{Duration, Instant};

use super::acquires::hold;
use crate::case::{Case, Stop, Verdict};
use crate::server::context::CaseContext;
use crate::server::extended::Acquire;
use crate::wire::v3::Frame;

/// The earliest time at which a silent waiter may get `S`, because a server counts the 10 s in four steps.
const SHORTEST_SILENCE: Duration = Duration::from_millis(7500);

pub(in super::super) const CASES: &[Case<CaseContext>] = &[
    Case::new(
        "extension/silent-waiter",
        &["XF-5"],
        "The waiter of a silent connection gets `S` after about 10 s and is not granted.",
        silent_waiter,
    )
    .should()
    .slow(),
    Case::new(
        "extension/silent-holder",
        &["XF-4", "XF-5", "TR-5"],
        "After 13 s, a silent connection is still open, has its hold, and can resume its waiter. A waiter \
         whose connection pings is still queued.",
        silent_holder,
    )
    .slow(),
    Case::new(
        "extension/stalled-frame",
        &["XF-3", "FR-6"],
        "A frame that stalls for 5 s, in its length or its body, gets `bad_request` and a close.",
        stalled_frame,
    )
    .slow(),
    Case::new(
        "extension/closed-connection",
        &["XF-3", "XA-7", "OP-7", "TR-10"],
        "After EOF, a truncated frame or an unknown op, the connection's holds stay, and its waiters leave \
         their queues but can be resumed. Only frames before the fault are executed.",
        closed_connection,
    ),
    Case::new(
        "extension/grant-during-silence",
        &["XF-5"],
        "A waiter whose connection has been silent for 6 s receives its grant immediately.",
        grant_during_silence,
    )
    .slow(),
];

fn silent_waiter(context: &mut CaseContext) -> Verdict {
    let (mut holder, held, token) = hold(context)?;
    let mut silent = context.extended()?;
    silent.frames.stream.extend_timeout(Duration::from_secs(10));
    let start = Instant::now();
    let (waiter, _) = silent.acquire(&context.request("k", 60))?.queued()?;
    silent.reply(waiter)?.stamp()?;
    let elapsed = silent.frames.received_at() - start;
    if elapsed < SHORTEST_SILENCE {
        return Err(Stop::failed(format!("`S` after {:.3} s", elapsed.as_secs_f64()), "`S` after 10 s"));
    }
    holder.release(token, held.key())?;
    context.expect_free(held.key(), "the silent waiter has left the queue")
}

fn silent_holder(context: &mut CaseContext) -> Verdict {
    let (mut silent, held, token) = hold(context)?;
    let mut active = context.extended()?;
    let (first, _) = active.acquire(&context.request("k", 60))?.queued()?;
    let paused = context.request("k", 60);
    let (_, position) = silent.acquire(&paused)?.queued()?;
    for _ in 0..13 {
        let pinged = Instant::now();
        thread::sleep(Duration::from_secs(1));
        let pong = active.ping();
        context.checked_within(pinged, Duration::from_secs(5), pong)?;
    }
    let (second, _) = silent.acquire(&Acquire { position, ..paused.resumed() })?.queued()?;
    silent.release(token, held.key())?;
    let token = active.reply(first)?.token()?;
    active.release(token, held.key())?;
    let token = silent.reply(second)?.token()?;
    silent.release(token, held.key())
}

fn stalled_frame(context: &mut CaseContext) -> Verdict {
    const TIMEOUT: Duration = Duration::from_secs(5);
    let frame = Frame::new(b'P', 1, []).encode();
    let mut stalled = Vec::new();
    for len in [2, frame.len() - 1] {
        let mut peer = context.extended()?;
        peer.frames.stream.extend_timeout(TIMEOUT);
        let start = Instant::now();
        peer.frames.stream.send_described(&frame[..len], "part of a ping")?;
        stalled.push((peer, start));
    }
    for (mut peer, start) in stalled {
        peer.reply(0)?.is(b'E', b"bad_request")?;
        context.expect_on_time("`bad_request`", start, TIMEOUT, peer.frames.received_at())?;
        peer.frames.expect_silent_close()?;
    }
    Ok(())
}

fn closed_connection(context: &mut CaseContext) -> Verdict {
    let mut other = context.extended()?;
    let late = context.request("late", 0);
    let acquire = Frame::new(b'A', 101, late.fields(0)).encode();
    for (fault, reason) in [
        (Vec::new(), None),
        (acquire[..acquire.len() - 1].to_vec(), Some("bad_request")),
        ([b"?", &acquire[..]].concat(), Some("bad_op")),
    ] {
        let (mut peer, held, token) = hold(context)?;
        let waiting = context.request("k", 60);
        peer.acquire(&waiting)?.queued()?;
        let bytes = [Frame::new(b'P', 100, []).encode(), fault].concat();
        peer.frames.stream.send_described(
            &bytes,
            "a ping, then nothing, part of an acquire, or an unknown op and an acquire",
        )?;
        peer.frames.stream.half_close()?;
        peer.reply(100)?.is(b'P', &[])?;
        match reason {
            Some(reason) => peer.expect_fatal(reason)?,
            None => peer.frames.expect_silent_close()?,
        }
        other.release(token, held.key())?;
        context.expect_free(held.key(), "the waiter has left the queue")?;
        let token = other.acquire_waiting(&waiting.resumed())?.token()?;
        other.release(token, held.key())?;
    }
    context.expect_free(late.key(), "an incomplete frame, or one after an unknown op, is not executed")
}

fn grant_during_silence(context: &mut CaseContext) -> Verdict {
    let (mut holder, held, token) = hold(context)?;
    let mut silent = context.extended()?;
    let start = Instant::now();
    let (waiter, _) = silent.acquire(&context.request("k", 60))?.queued()?;
    thread::sleep(Duration::from_secs(6).saturating_sub(start.elapsed()));
    let released = Instant::now();
    holder.release(token, held.key())?;
    let token = context.checked_within(start, SHORTEST_SILENCE, silent.reply(waiter)?.token())?;
    context.expect_on_time("the grant", released, Duration::ZERO, silent.frames.received_at())?;
    silent.release(token, held.key())
}
