//! `FR` and `ER` for clients: the encoding of requests and the decoding of replies.

use super::super::harness::{AcquireArgs, Call, Harness, secs};
use super::super::timeline::AcquireFrame;
use crate::case::{Case, Stop, Verdict};
use crate::wire::{Message as _, Reply};

pub(super) const CASES: &[Case<Harness>] = &[
    Case::new(
        "client/frames/requests",
        &["FR-1", "TR-4", "FI-2", "FI-3"],
        "An acquire frame carries the requested wait, lease and key, and a nonzero owner.",
        requests,
    ),
    Case::new(
        "client/frames/header-with-lf",
        &["FR-2"],
        "Headers are read by length, so a token may contain `0a` bytes.",
        header_with_lf,
    ),
    Case::new(
        "client/frames/byte-by-byte",
        &["FR-2", "FR-1"],
        "A reply that arrives one byte at a time is decoded correctly.",
        byte_by_byte,
    ),
    Case::new("client/frames/empty", &["FR-4"], "Empty frames are ignored before and after a reply.", empty),
    Case::new(
        "client/frames/several-at-once",
        &["TR-6", "FR-1"],
        "The client accepts replies out of order, and several replies in one segment.",
        several_at_once,
    ),
    Case::new(
        "client/frames/unknown-op",
        &["FR-10"],
        "An unknown op is fatal for the connection.",
        |harness| fatal(harness, b"Z\n"),
    ),
    Case::new(
        "client/frames/oversized",
        &["FR-10", "FR-5"],
        "The client closes the connection as soon as a frame reaches 193 bytes without an LF.",
        |harness| fatal(harness, &[b'E'; 193]),
    ),
    Case::new(
        "client/frames/unknown-reason",
        &["FR-10"],
        "An `E` with an unknown reason is fatal for the connection.",
        |harness| fatal(harness, b"Esomething\n"),
    ),
    Case::new(
        "client/frames/error-of-the-connection",
        &["FR-10", "ER-4"],
        "An `E` that matches no request, such as `line_too_long`, is fatal for the connection.",
        |harness| fatal(harness, b"Eline_too_long\n"),
    ),
    Case::new(
        "client/frames/zero-token",
        &["FR-10", "FI-6"],
        "A grant with token 0 is malformed, and fatal for the connection.",
        |harness| fatal_grant(harness, 0, None),
    ),
    Case::new(
        "client/frames/bad-key",
        &["FR-10", "FI-4"],
        "A grant with an invalid key is fatal for the connection.",
        |harness| fatal_grant(harness, 7, Some(b"a key")),
    ),
    Case::new(
        "client/frames/nothing-behind-a-bad-one",
        &["FR-10"],
        "The client discards all input after a malformed frame and does not resynchronize at the next LF.",
        nothing_behind_a_bad_one,
    ),
    Case::new(
        "client/frames/correlated-error",
        &["ER-5", "ER-6"],
        "With one request in flight, `bad_key` or `bad_lease` fails it with `rejected`, and the connection \
         stays open.",
        correlated_error,
    ),
    Case::new(
        "client/frames/uncorrelated-error",
        &["FR-10", "ER-5"],
        "With two requests in flight, `bad_key` is ambiguous: the client closes the connection and both \
         return `indeterminate`.",
        uncorrelated_error,
    ),
];

/// Opens a client and waits until the server receives an acquire.
fn sent(harness: &mut Harness) -> Result<(Call, AcquireFrame), Stop> {
    harness.open_ready()?;
    let call = harness.acquire(&AcquireArgs::new("k").wait(secs(60)).lease(secs(120)))?;
    let request = harness.next_acquire_of("k")?;
    Ok((call, request))
}

fn acquired(request: &AcquireFrame, token: u64) -> Vec<u8> {
    Reply::Acquired { token, owner: request.owner, key: request.key.clone() }.encode()
}

fn requests(harness: &mut Harness) -> Verdict {
    harness.open_ready()?;
    harness.acquire(&AcquireArgs::new("a:key/with\u{a0}more").wait(secs(200)).lease(secs(10)))?;
    let request = harness.next_acquire()?;
    let is_correct = request.key == "a:key/with\u{a0}more".as_bytes()
        && request.lease == 10
        && (190..=200).contains(&request.wait)
        && request.owner != 0;
    if is_correct {
        return harness.sentinel();
    }
    let AcquireFrame { wait, lease, owner, key, .. } = request;
    Err(Stop::failed(
        format!("wait {wait}, lease {lease}, owner {owner}, key {}", key.escape_ascii()),
        "wait 200, lease 10, a nonzero owner, and the requested key",
    ))
}

fn header_with_lf(harness: &mut Harness) -> Verdict {
    const TOKEN: u64 = 0x0a0a_0a0a_0a0a_0a0a;
    let (call, request) = sent(harness)?;
    harness.grant_with(&request, TOKEN);
    harness.expect_ticket(&call, TOKEN).map(drop)
}

fn byte_by_byte(harness: &mut Harness) -> Verdict {
    let (call, request) = sent(harness)?;
    let token = harness.token();
    for byte in acquired(&request, token) {
        harness.servers.send(request.peer, &[byte], "a byte of a grant");
        std::thread::sleep(std::time::Duration::from_millis(2));
    }
    harness.expect_ticket(&call, token).map(drop)
}

fn empty(harness: &mut Harness) -> Verdict {
    let (call, request) = sent(harness)?;
    let token = harness.token();
    let bytes = [b"\n\n\n", &acquired(&request, token)[..], b"\n"].concat();
    harness.servers.send(request.peer, &bytes, "a grant between empty frames");
    harness.expect_ticket(&call, token)?;
    harness.sentinel()?;
    harness.expect_open(request.peer)
}

fn several_at_once(harness: &mut Harness) -> Verdict {
    harness.open_single_connection()?;
    let keys = ["a", "b", "c"];
    let mut calls = Vec::new();
    for key in keys {
        calls.push(harness.acquire(&AcquireArgs::new(key).wait(secs(60)).lease(secs(120)))?);
    }
    let request = keys.iter().map(|key| harness.next_acquire_of(key)).collect::<Result<Vec<_>, _>>()?;
    let tokens: Vec<_> = keys.iter().map(|_| harness.token()).collect();
    let grants: Vec<u8> =
        request.iter().zip(&tokens).rev().flat_map(|(request, &token)| acquired(request, token)).collect();
    harness.servers.send(request[0].peer, &grants, "three grants, last request first");
    calls.iter().zip(tokens).try_for_each(|(call, token)| harness.expect_ticket(call, token).map(drop))
}

fn fatal(harness: &mut Harness, bytes: &[u8]) -> Verdict {
    let (call, request) = sent(harness)?;
    is_fatal(harness, &call, &request, bytes)
}

fn is_fatal(harness: &mut Harness, call: &Call, request: &AcquireFrame, bytes: &[u8]) -> Verdict {
    harness.servers.send(request.peer, bytes, "an invalid frame");
    harness.wait_for_eof(request.peer)?;
    harness.expect(call, "indeterminate")?;
    harness.sentinel()
}

fn fatal_grant(harness: &mut Harness, token: u64, key: Option<&[u8]>) -> Verdict {
    let (call, request) = sent(harness)?;
    let key = key.map_or_else(|| request.key.clone(), <[u8]>::to_vec);
    let grant = Reply::Acquired { token, owner: request.owner, key }.encode();
    is_fatal(harness, &call, &request, &grant)
}

fn nothing_behind_a_bad_one(harness: &mut Harness) -> Verdict {
    let (call, request) = sent(harness)?;
    let token = harness.token();
    let bytes = [&[b'E'; 193], &b"\n"[..], &acquired(&request, token)].concat();
    is_fatal(harness, &call, &request, &bytes)
}

fn correlated_error(harness: &mut Harness) -> Verdict {
    let peer = harness.open_single_connection()?;
    for reason in ["bad_key", "bad_lease"] {
        let call = harness.acquire(&AcquireArgs::new("k").wait(secs(60)))?;
        harness.next_acquire_of("k")?;
        harness.servers.reply(peer, &Reply::error(reason));
        harness.expect(&call, "rejected")?;
    }
    harness.sentinel()?;
    harness.expect_open(peer)
}

fn uncorrelated_error(harness: &mut Harness) -> Verdict {
    let peer = harness.open_single_connection()?;
    let calls = [
        harness.acquire(&AcquireArgs::new("a").wait(secs(60)))?,
        harness.acquire(&AcquireArgs::new("b").wait(secs(60)))?,
    ];
    harness.next_acquire_of("a")?;
    harness.next_acquire_of("b")?;
    harness.servers.reply(peer, &Reply::error("bad_key"));
    harness.wait_for_eof(peer)?;
    calls.iter().try_for_each(|call| harness.expect(call, "indeterminate").map(drop))
}
