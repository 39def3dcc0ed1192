//! Framing and the handling of malformed frames.

use std::thread::sleep;
use std::time::{Duration, Instant};

use super::super::context::CaseContext;
use super::super::peer::{Peer, Received};
use crate::case::{Case, Stop, Verdict};
use crate::wire::{self, Reply};

/// The time allowed from a frame's op to its LF (`FR-6`).
const FRAME_PROGRESS_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) const CASES: &[Case<CaseContext>] = &[
    Case::new(
        "framing/header-with-lf",
        &["FR-2", "TR-4"],
        "The fixed header is read by length, so a `0a` byte in it does not terminate the frame.",
        header_with_lf,
    ),
    Case::new(
        "framing/split-frames",
        &["FR-1", "FR-2"],
        "A frame split at any position is decoded correctly.",
        split_frames,
    ),
    Case::new(
        "framing/byte-by-byte",
        &["FR-1", "FR-2", "FR-4"],
        "Frames, including empty frames, are decoded correctly when sent one byte at a time.",
        byte_by_byte,
    ),
    Case::new(
        "framing/many-in-one-segment",
        &["FR-1", "FR-4", "TR-6"],
        "All frames of one segment are executed, without further input.",
        many_in_one_segment,
    ),
    Case::new(
        "framing/keep-alives",
        &["FR-4"],
        "An LF in the op position is silently ignored, any number of times.",
        keep_alives,
    ),
    Case::new(
        "framing/192-bytes",
        &["FR-5", "ER-5"],
        "A 192-byte frame is within the size limit: only its key is rejected, and the connection stays open.",
        frame_of_192_bytes,
    ),
    Case::new(
        "framing/193-bytes",
        &["FR-5", "FR-9", "ER-4"],
        "At byte 193 of a frame, the server sends `Eline_too_long` and closes without waiting for an LF.",
        frame_of_193_bytes,
    ),
    Case::new(
        "framing/193-bytes-with-lf",
        &["FR-5", "FR-9", "ER-4"],
        "A 193-byte frame is rejected even if an LF follows, and no later frame is executed.",
        frame_of_193_bytes_with_lf,
    ),
    Case::new(
        "framing/nothing-before-the-lf",
        &["FR-5", "FR-7"],
        "A frame is neither validated nor executed until its LF arrives.",
        nothing_before_the_lf,
    ),
    Case::new("framing/slow-frame", &["FR-6"], "A frame that takes 3 s to arrive is executed.", slow_frame),
    Case::new(
        "framing/trickling-frame",
        &["FR-6", "ER-3"],
        "A frame still incomplete after 5 s gets `Ebad_request` and a close and creates no hold, even if \
         bytes keep arriving.",
        trickling_frame,
    )
    .slow(),
    Case::new(
        "framing/stalled-frame",
        &["FR-6", "FR-7", "ER-3"],
        "A frame that has stalled for 5 s, in its header or before its LF, gets `Ebad_request` and a close.",
        stalled_frame,
    )
    .slow(),
    Case::new(
        "framing/finished-frame-has-no-timer",
        &["FR-4", "FR-6", "TR-5"],
        "The 5 s frame timeout does not apply after a fragmented frame completes, or after empty frames.",
        finished_frame_has_no_timer,
    )
    .slow(),
    Case::new(
        "framing/unknown-op",
        &["FR-8", "FR-9", "ER-2"],
        "An unknown op gets `Ebad_op` and a close. Earlier frames are answered, and later frames are not \
         executed.",
        unknown_op,
    ),
    Case::new(
        "framing/unknown-op-at-once",
        &["FR-8"],
        "An unknown op is rejected immediately, without waiting for an LF.",
        unknown_op_at_once,
    ),
    Case::new(
        "framing/end-inside-a-frame",
        &["FR-7", "ER-3", "TR-10"],
        "A stream that ends inside a frame gets `Ebad_request`; the frame is not executed.",
        end_inside_a_frame,
    ),
    Case::new(
        "framing/waiters-leave-unanswered",
        &["FR-9"],
        "After a malformed frame, the connection's waiters are dequeued without a reply, and the `E` is \
         the last frame.",
        waiters_leave_unanswered,
    ),
    Case::new(
        "framing/carriage-return",
        &["FR-3", "FI-5"],
        "CR is an ordinary byte: a trailing CR makes a different key.",
        carriage_return,
    ),
    Case::new(
        "framing/half-a-frame-while-a-reply-goes-out",
        &["FR-2", "OP-3"],
        "Sending a reply does not discard a partially received frame.",
        half_a_frame_while_a_reply_goes_out,
    ),
];

/// F02
fn header_with_lf(context: &mut CaseContext) -> Verdict {
    let mut peer = context.peer()?;
    let mut headers = vec![[b'\n'; 10]];
    for at in 0..10 {
        let mut header = [1, 30, 1, 1, 1, 1, 1, 1, 1, 1];
        header[at] = b'\n';
        headers.push(header);
    }
    for (index, header) in headers.iter().enumerate() {
        let key = context.key(&index.to_string());
        let owner = header[2..].iter().fold(0, |owner, &byte| owner << 8 | u64::from(byte));
        peer.acquire(header[0], header[1], owner, &key)?;
        let token = peer.expect_grant(owner, &key)?;
        peer.unlock(token, &key)?;
    }
    Ok(())
}

/// F01
fn split_frames(context: &mut CaseContext) -> Verdict {
    let mut peer = context.peer()?;
    let owner = context.owner();
    let key = context.key("\u{e9}");
    let acquire = wire::acquire(0, 20, owner, &key);
    for cut in 1..acquire.len() {
        send_split(&mut peer, &acquire, cut)?;
        let token = peer.expect_grant(owner, &key)?;
        let release = wire::release(token, &key);
        send_split(&mut peer, &release, cut.min(release.len() - 1))?;
        peer.expect(&Reply::Released { token, key: key.clone() })?;
    }
    Ok(())
}

fn send_split(peer: &mut Peer, frame: &[u8], cut: usize) -> Verdict {
    peer.send_described(&frame[..cut], "the first piece of a frame")?;
    // Make it likely that the server reads the pieces separately.
    sleep(Duration::from_millis(5));
    peer.send_described(&frame[cut..], "the rest")
}

/// F04
fn byte_by_byte(context: &mut CaseContext) -> Verdict {
    let mut peer = context.peer()?;
    let [key, other] = [context.key("k"), context.key("other")];
    let [acquire, release] = [wire::acquire(10, 10, 10, &key), wire::release(10, &other)];
    for byte in [b"\n\n", &release[..], b"\n", &acquire, b"\n\n\n"].concat() {
        peer.send_described(&[byte], "one byte")?;
    }
    peer.expect_among_grants(&Reply::NotHeld { token: 10, key: other })?;
    let token = peer.expect_grant(10, &key)?;
    peer.unlock(token, &key)
}

/// F08
fn many_in_one_segment(context: &mut CaseContext) -> Verdict {
    let mut peer = context.peer()?;
    let keys: Vec<_> = (0..300).map(|index| context.key(&index.to_string())).collect();
    let frames: Vec<u8> =
        keys.iter().flat_map(|key| [wire::release(1, key), b"\n".to_vec()].concat()).collect();
    peer.send_described(&frames, "300 no-op releases, each followed by an empty frame")?;
    super::expect_in_any_order(&mut peer, keys.into_iter().map(|key| Reply::NotHeld { token: 1, key }))
}

/// F04
fn keep_alives(context: &mut CaseContext) -> Verdict {
    let mut peer = context.peer()?;
    let key = context.key("k");
    let owner = context.owner();
    peer.send_described(&[b'\n'; 100_000], "100 000 empty frames")?;
    peer.acquire(0, 20, owner, &key)?;
    let token = peer.expect_grant(owner, &key)?;
    peer.send_described(b"\n", "an empty frame")?;
    peer.unlock(token, &key)
}

/// F11
fn frame_of_192_bytes(context: &mut CaseContext) -> Verdict {
    let mut peer = context.peer()?;
    peer.acquire(0, 5, 1, &context.key_of_len(181))?;
    peer.expect_error("bad_key")?;
    peer.release(1, &context.key_of_len(183))?;
    peer.expect_error("bad_key")?;
    peer.sentinel(&context.key("sentinel"))
}

/// F09
fn frame_of_193_bytes(context: &mut CaseContext) -> Verdict {
    let frames = [wire::acquire(0, 5, 1, context.key_of_len(182)), wire::release(1, context.key_of_len(184))];
    for frame in frames {
        let mut peer = context.peer()?;
        peer.send_described(&frame[..193], "193 bytes of a frame")?;
        peer.expect_error("line_too_long")?;
        peer.expect_closed()?;
    }
    Ok(())
}

/// F11
fn frame_of_193_bytes_with_lf(context: &mut CaseContext) -> Verdict {
    let after = context.key("behind");
    let frames = [wire::acquire(0, 5, 1, context.key_of_len(182)), wire::release(1, context.key_of_len(184))];
    for frame in frames {
        let mut peer = context.peer()?;
        peer.send(&[frame, wire::acquire(0, 30, 2, &after)].concat())?;
        peer.expect_error("line_too_long")?;
        peer.expect_closed()?;
    }
    context.expect_free(&after, "the acquire after the oversized frame is not executed")
}

/// F11
fn nothing_before_the_lf(context: &mut CaseContext) -> Verdict {
    let mut peer = context.peer()?;
    let key = context.key("k");
    let owner = context.owner();
    let frames = [wire::acquire(0, 5, 1, context.key_of_len(181)), wire::acquire(0, 30, owner, &key)];
    for (index, frame) in frames.iter().enumerate() {
        peer.send_described(&frame[..frame.len() - 1], "a frame without its LF")?;
        context.expect_free(&key, "a frame without its LF is not executed")?;
        let line_feed = Instant::now();
        peer.send_described(b"\n", "its LF")?;
        match index {
            0 => peer.expect_error("bad_key")?,
            _ => _ = peer.expect_grant(owner, &key)?,
        }
        if peer.received_at() < line_feed {
            return Err(Stop::failed("a reply before the LF", "a reply after the LF"));
        }
    }
    Ok(())
}

/// F05
fn slow_frame(context: &mut CaseContext) -> Verdict {
    let mut peer = context.peer()?;
    let key = context.key("k");
    let owner = context.owner();
    let frame = wire::acquire(0, 5, owner, &key);
    let pause = Duration::from_secs(3).div_f64(frame.len() as f64);
    let start = Instant::now();
    let mut next = start;
    for byte in frame {
        peer.send_described(&[byte], "one byte")?;
        next += pause;
        sleep(next.saturating_duration_since(Instant::now()));
    }
    context.not_later_than(start, Duration::from_millis(4500))?;
    peer.expect_grant(owner, &key).map(drop)
}

/// F05
fn trickling_frame(context: &mut CaseContext) -> Verdict {
    let mut peer = context.peer()?;
    let key = context.key("a-key-that-takes-long");
    let start = Instant::now();
    for byte in wire::acquire(0, 30, 1, &key).into_iter().take(18) {
        peer.send_described(&[byte], "one byte")?;
        sleep(Duration::from_millis(500));
    }
    expect_stall(context, &mut peer, start)?;
    context.expect_free(&key, "a frame that timed out is not executed")
}

/// F09
fn stalled_frame(context: &mut CaseContext) -> Verdict {
    let start = Instant::now();
    let mut stalled = Vec::new();
    for bytes in [&wire::acquire(0, 5, 1, b"k")[..5], &wire::acquire(0, 5, 1, context.key_of_len(181))[..192]]
    {
        let mut peer = context.peer()?;
        peer.send_described(bytes, "a partial frame")?;
        stalled.push(peer);
    }
    stalled.iter_mut().try_for_each(|peer| expect_stall(context, peer, start))
}

fn expect_stall(context: &CaseContext, peer: &mut Peer, start: Instant) -> Verdict {
    const EXPECTED: &str = "E, error \"bad_request\", after 5 s";
    match peer.recv_within(FRAME_PROGRESS_TIMEOUT + context.settings().timeout, EXPECTED)? {
        Received::Reply(reply) if reply == Reply::error("bad_request") => {}
        other => return Err(Stop::failed(other.to_string(), EXPECTED)),
    }
    context.expect_on_time("`Ebad_request`", start, FRAME_PROGRESS_TIMEOUT, peer.received_at())?;
    peer.expect_closed()
}

/// F07
fn finished_frame_has_no_timer(context: &mut CaseContext) -> Verdict {
    let mut peer = context.peer()?;
    let mut other = context.peer()?;
    let key = context.key("k");
    let owner = context.owner();
    let frame = wire::acquire(0, 60, owner, &key);
    let start = Instant::now();
    peer.send_described(&frame[..7], "the first half of a frame")?;
    other.send_described(b"\n\n\n", "three empty frames")?;
    sleep(Duration::from_secs(2));
    peer.send_described(&frame[7..], "the second half")?;
    context.not_later_than(start, FRAME_PROGRESS_TIMEOUT - Duration::from_millis(500))?;
    let token = peer.expect_grant(owner, &key)?;
    sleep(FRAME_PROGRESS_TIMEOUT + Duration::from_secs(1));
    peer.unlock(token, &key)?;
    other.sentinel(&context.key("sentinel"))
}

/// F22
fn unknown_op(context: &mut CaseContext) -> Verdict {
    let victim = context.key("victim");
    for op in [0x00, 0x61, 0x42, 0x4d, 0x4e, 0x54, 0x16, 0xff] {
        for lf in [&b""[..], b"\n"] {
            let mut peer = context.peer()?;
            let before = context.key("before");
            let bytes =
                [&wire::release(1, &before), &[op][..], lf, &wire::acquire(0, 30, 1, &victim)].concat();
            peer.send_described(&bytes, &format!("a release, op {op:02x}, then an acquire"))?;
            peer.expect(&Reply::NotHeld { token: 1, key: before })?;
            peer.expect_error("bad_op")?;
            peer.expect_closed()?;
        }
    }
    context.expect_free(&victim, "frames after an unknown op are not executed")
}

fn unknown_op_at_once(context: &mut CaseContext) -> Verdict {
    let mut peer = context.peer()?;
    peer.send_described(b"Q", "an unknown op")?;
    peer.expect_error("bad_op")?;
    peer.expect_closed()
}

fn end_inside_a_frame(context: &mut CaseContext) -> Verdict {
    let key = context.key("k");
    let frame = wire::acquire(0, 30, 1, &key);
    for len in [1, 5, frame.len() - 1] {
        let mut peer = context.peer()?;
        peer.send_described(&frame[..len], "a partial frame")?;
        peer.half_close()?;
        peer.expect_error("bad_request")?;
        peer.expect_closed()?;
    }
    context.expect_free(&key, "a frame without its LF is not executed")
}

fn waiters_leave_unanswered(context: &mut CaseContext) -> Verdict {
    let key = context.key("k");
    let owners = [(); 3].map(|()| context.owner());
    let [mut holder, mut leaver, mut next] = [context.peer()?, context.peer()?, context.peer()?];
    let token = holder.lock(60, owners[0], &key)?;
    leaver.acquire(60, 60, owners[1], &key)?;
    leaver.sentinel(&context.key("queued"))?;
    next.acquire(60, 60, owners[2], &key)?;
    next.sentinel(&context.key("queued"))?;
    leaver.send_described(b"Q", "an unknown op")?;
    leaver.expect_error("bad_op")?;
    leaver.expect_closed()?;
    holder.unlock(token, &key)?;
    let token = next.expect_grant(owners[2], &key)?;
    next.unlock(token, &key)
}

/// F16
fn carriage_return(context: &mut CaseContext) -> Verdict {
    let mut peer = context.peer()?;
    let plain = context.key("k");
    let ends_in_cr = [&plain[..], b"\r"].concat();
    let is_cr_within = [&b"\r"[..], &plain].concat();
    let token = peer.lock(20, 1, &ends_in_cr)?;
    peer.lock(20, 2, &plain)?;
    peer.lock(20, 3, &is_cr_within)?;
    peer.release(token, &plain)?;
    peer.expect(&Reply::NotHeld { token, key: plain })?;
    context.expect_held(&ends_in_cr, "the key with CR is still held")
}

/// F25
fn half_a_frame_while_a_reply_goes_out(context: &mut CaseContext) -> Verdict {
    let [mut holder, mut waiter] = [context.peer()?, context.peer()?];
    let contended = context.key("contended");
    let other = context.key("other");
    let frame = wire::acquire(0, 20, 3, &other);
    for cut in 1..frame.len() {
        let token = holder.lock(60, 1, &contended)?;
        waiter.acquire(60, 60, 2, &contended)?;
        waiter.sentinel(&context.key("queued"))?;
        waiter.send_described(&frame[..cut], "a partial frame")?;
        holder.unlock(token, &contended)?;
        let token = waiter.expect_grant(2, &contended)?;
        waiter.send_described(&frame[cut..], "the rest of the frame")?;
        let other_token = waiter.expect_grant(3, &other)?;
        waiter.unlock(token, &contended)?;
        waiter.unlock(other_token, &other)?;
    }
    Ok(())
}
