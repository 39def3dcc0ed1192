//! Negotiation, framing and validation (`XN`, `XF`).

use crate::case::{Case, Stop, Verdict};
use crate::server::context::CaseContext;
use crate::server::extended::{Acquire, Peer};
use crate::wire;
use crate::wire::extended::{self, CHECKPOINTS, EXTENSION, JOBS, NO_SECRET, STANDALONE, with_length};
use crate::wire::v3::Frame;

pub(in super::super) const CASES: &[Case<CaseContext>] = &[
    Case::new(
        "extension/shared-locks",
        &["XN-1", "XN-2", "XF-1"],
        "Base and extended connections share locks and tokens.",
        shared_locks,
    ),
    Case::new(
        "extension/wrong-secret",
        &["XN-2", "XF-3"],
        "A wrong secret gets the extended error `auth_failed` and a close, and no frame is executed.",
        wrong_secret,
    ),
    Case::new(
        "extension/invalid-mask",
        &["XN-2", "XN-4"],
        "A mask that is malformed, lacks bit 0 or has an unoffered bit gets the base error `bad_request`.",
        invalid_mask,
    ),
    Case::new(
        "extension/largest-acquire",
        &["XF-1", "XA-8", "XA-9"],
        "An acquire with every field at its maximum is granted, even if it arrives in pieces.",
        largest_acquire,
    ),
    Case::new(
        "extension/invalid-fields",
        &["XF-2", "XF-4"],
        "An invalid field gets an error that names it, and the connection stays open.",
        invalid_fields,
    ),
    Case::new(
        "extension/malformed-frames",
        &["XF-3"],
        "A malformed or oversized frame gets an error with id 0 and a close.",
        malformed_frames,
    ),
    Case::new(
        "extension/offer",
        &["XN-4", "XN-5"],
        "The offer describes the server truthfully, and selecting its description has no effect.",
        offer,
    ),
    Case::new(
        "extension/pipelining",
        &["XN-2", "XF-1", "XF-4", "TR-6"],
        "Frames may follow the response in the same write. Each reply has the id of its request, and an \
         answered id can be used again.",
        pipelining,
    ),
];

const WRONG_SECRET: &[u8] = b"not the server's secret";

fn shared_locks(context: &mut CaseContext) -> Verdict {
    let mut peer = context.extended()?;
    let mut base = context.peer()?;
    let request = context.request("k", 0);
    let token = peer.acquire(&request)?.token()?;
    context.expect_held(request.key(), "an extended hold excludes base clients")?;
    base.unlock(token, request.key())?;
    let token = base.lock(60, 1, request.key())?;
    peer.acquire(&context.request("k", 0))?.is(b'T', &[])?;
    peer.release(token, request.key())
}

fn wrong_secret(context: &mut CaseContext) -> Verdict {
    if context.settings().secret.is_empty() {
        return Err(Stop::not_run("requires a server with a secret (--secret-file)"));
    }
    let request = context.request("k", 0);
    let acquire = Frame::new(b'A', 1, request.fields(0));
    Peer::select_with(context.connect()?, WRONG_SECRET, EXTENSION, &[acquire])?
        .expect_fatal("auth_failed")?;
    context.expect_free(request.key(), "the acquire after the wrong response is not executed")
}

fn invalid_mask(context: &mut CaseContext) -> Verdict {
    for mask in ["AA", "__", "", "B", "AAB", "AB\r", " AB", "=B"] {
        expect_invalid_mask(context, mask)?;
    }
    // Bits 1 and 3 can be offered on one connection and not on the next.
    for bit in [2, 4, 5, 6, 7, 8, 9, 10, 11].map(|bit| 1 << bit) {
        let features = if context.settings().offers(bit) { bit } else { bit | EXTENSION };
        expect_invalid_mask(context, &extended::mask(features))?;
    }
    Ok(())
}

pub(in super::super) fn expect_invalid_mask(context: &mut CaseContext, mask: &str) -> Verdict {
    let mut peer = context.connect()?;
    let response = wire::response(&context.settings().secret, &peer.challenge()?);
    peer.send_redacted(format!("{response} {mask}\n").as_bytes(), &format!("the mask {mask:?}"))?;
    peer.expect_error("bad_request")?;
    peer.expect_closed()
}

fn largest_acquire(context: &mut CaseContext) -> Verdict {
    let keys = (b'a'..=b'p').map(|last| [context.key_of_len(127), vec![last]].concat()).collect();
    let label = "é\n\0".repeat(32).into_bytes();
    let request = Acquire { keys, label, lease: 250, attempt: u16::MAX, ..context.request("k", u16::MAX) };
    let mut peer = context.extended()?;
    let frame = Frame::new(b'A', u64::MAX, request.fields(0)).encode();
    let (start, rest) = frame.split_at(4);
    for piece in start.chunks(1).chain(rest.chunks(500)) {
        peer.frames.stream.send_described(piece, "part of an acquire")?;
    }
    let reply = peer.reply(u64::MAX)?;
    let first = if reply.stamp().is_ok() { peer.acquire(&request)? } else { reply };
    let token = peer.final_reply(first)?.token()?;
    peer.release(token, request.key())
}

fn invalid_fields(context: &mut CaseContext) -> Verdict {
    let mut peer = context.extended()?;
    let valid = context.request("a", 0);
    let with_keys = |keys| Acquire { keys, ..valid.clone() };
    for (request, reason) in [
        (Acquire { request_id: [0; 16], ..valid.clone() }, "bad_request_id"),
        (Acquire { lease: 0, ..valid.clone() }, "bad_lease"),
        (Acquire { lease: 251, ..valid.clone() }, "bad_lease"),
        (Acquire { label: vec![b'x'; 129], ..valid.clone() }, "bad_label"),
        (Acquire { label: "é".repeat(65).into(), ..valid.clone() }, "bad_label"),
        (Acquire { label: vec![0xff], ..valid.clone() }, "bad_label"),
        (with_keys(vec![context.key("a b")]), "bad_key"),
        (with_keys(vec![context.key("a\nb")]), "bad_key"),
        (with_keys(vec![[context.key(""), vec![0xc0, 0xaf]].concat()]), "bad_key"),
        (with_keys(vec![context.key_of_len(129)]), "bad_key"),
        (with_keys(vec![]), "bad_keys"),
        (with_keys(vec![context.key("b"), context.key("a")]), "bad_keys"),
        (with_keys(vec![context.key("a"), context.key("c"), context.key("b")]), "bad_keys"),
        (with_keys(vec![context.key("a"); 2]), "bad_keys"),
        (with_keys((10..27).map(|number| context.key(&number.to_string())).collect()), "bad_keys"),
    ] {
        peer.acquire(&request)?.is(b'E', reason.as_bytes())?;
    }
    peer.renew(&valid, 1, 251)?.is(b'E', b"bad_lease")?;
    peer.ping()?;
    context.expect_free(valid.key(), "an invalid request is not executed")?;
    // An error applies to one frame, so the request id is still usable.
    let token = peer.acquire(&valid)?.token()?;
    peer.acquire(&Acquire { lease: 0, ..valid.resumed() })?.is(b'E', b"bad_lease")?;
    peer.call(b'R', &[&[0; 8], &with_length(valid.key())])?.is(b'N', &[])?;
    peer.renew(&valid, 0, 60)?.is(b'N', &[])?;
    peer.release(token, valid.key())
}

fn malformed_frames(context: &mut CaseContext) -> Verdict {
    let short_position = Acquire { position: vec![1; 15], ..context.request("k", 0) };
    for (bytes, reason) in [
        (b"?".to_vec(), "bad_op"),
        (b"T".to_vec(), "bad_op"),
        ([&b"A"[..], &2305_u16.to_be_bytes()].concat(), "frame_too_long"),
        (Frame::new(b'P', 0, []).encode(), "bad_request"),
        (Frame::new(b'P', 1, [0]).encode(), "bad_request"),
        (Frame::new(b'C', 1, [1; 15]).encode(), "bad_request"),
        (Frame::new(b'C', 1, [1; 17]).encode(), "bad_request"),
        (Frame::new(b'R', 1, [1; 11]).encode(), "bad_request"),
        (Frame::new(b'K', 1, [1; 28]).encode(), "bad_request"),
        (Frame::new(b'W', 1, [1; 31]).encode(), "bad_request"),
        (Frame::new(b'W', 1, [1; 33]).encode(), "bad_request"),
        (Frame::new(b'P', 1, [0; 2296]).encode(), "bad_request"),
        (Frame::new(b'A', 1, short_position.fields(0)).encode(), "bad_request"),
    ] {
        let mut peer = context.extended()?;
        peer.frames.stream.send_described(&bytes, "a malformed frame")?;
        peer.expect_fatal(reason)?;
    }
    Ok(())
}

fn offer(context: &mut CaseContext) -> Verdict {
    let settings = context.settings();
    if settings.offers(JOBS) && !settings.offers(CHECKPOINTS) {
        return Err(Stop::failed("an offer of bit 7 without bit 4", "jobs only together with checkpoints"));
    }
    if settings.offers(STANDALONE) && settings.is_cluster {
        return Err(Stop::failed("an offer of bit 5 by a cluster node", "bit 5 only on a standalone server"));
    }
    let description: u16 = [STANDALONE, NO_SECRET].into_iter().filter(|&bit| settings.offers(bit)).sum();
    if description & NO_SECRET != 0 {
        Peer::select(context.connect()?, WRONG_SECRET, EXTENSION)?.ping()?;
    }
    context.selecting(EXTENSION | description)?.ping()
}

fn pipelining(context: &mut CaseContext) -> Verdict {
    let ids: Vec<u64> = (0..64).step_by(2).map(|bit| 0b11 << bit).chain([0x0a0a_0a0a_0a0a_0a0a]).collect();
    let pings: Vec<_> = ids.iter().map(|&id| Frame::new(b'P', id, [])).collect();
    let mut peer = Peer::select_with(context.connect()?, &context.settings().secret, EXTENSION, &pings)?;
    ids.iter().try_for_each(|&id| peer.reply(id)?.is(b'P', &[]))?;
    let release = [&1_u64.to_be_bytes()[..], &with_length(&context.key("k"))].concat();
    peer.frames
        .send_frames(&ids.iter().map(|&id| Frame::new(b'R', id, release.clone())).collect::<Vec<_>>())?;
    ids.iter().try_for_each(|&id| peer.reply(id)?.is(b'N', &[]))?;
    peer.ping()
}
