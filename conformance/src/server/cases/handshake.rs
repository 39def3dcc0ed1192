//! The challenge-response handshake.

use std::collections::BTreeSet;
use std::thread::sleep;
use std::time::{Duration, Instant};

use super::super::context::CaseContext;
use super::super::peer::{Peer, Received};
use crate::case::{Case, Stop, Verdict};
use crate::transcript::readable;
use crate::wire;

/// The time allowed from accept to successful authentication (`TR-7`).
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) const CASES: &[Case<CaseContext>] = &[
    Case::new(
        "handshake/challenge",
        &["AU-1", "TR-3"],
        "The server sends the challenge first: `sha256`, one space, a nonce of 43 base64url characters, LF.",
        challenge,
    ),
    Case::new(
        "handshake/fresh-nonces",
        &["AU-1", "AU-6"],
        "Each connection gets a unique nonce.",
        fresh_nonces,
    ),
    Case::new(
        "handshake/frame-behind-response",
        &["AU-2", "AU-3", "TR-3"],
        "Successful authentication is not acknowledged, and the first frame may share a segment with the \
         response.",
        frame_behind_response,
    ),
    Case::new(
        "handshake/response-in-pieces",
        &["AU-2", "AU-4"],
        "A response sent one byte at a time is accepted.",
        response_in_pieces,
    ),
    Case::new(
        "handshake/any-response-without-secret",
        &["AU-5"],
        "A server without a secret accepts every well-formed response.",
        any_response_without_secret,
    ),
    Case::new(
        "handshake/wrong-response",
        &["AU-4", "ER-1", "RD-1"],
        "A wrong response gets `Eauth_failed` and a close, and no later frame is executed.",
        wrong_response,
    ),
    Case::new(
        "handshake/no-second-try",
        &["AU-4", "AU-6"],
        "The server does not accept a correct response after a wrong one.",
        no_second_try,
    ),
    Case::new(
        "handshake/replayed-response",
        &["AU-6"],
        "A response replayed on another connection is rejected.",
        replayed_response,
    ),
    Case::new(
        "handshake/spare-bits",
        &["AU-4"],
        "Responses are compared as text: a different last character is rejected even if it decodes to the \
         same bytes.",
        spare_bits,
    ),
    Case::new(
        "handshake/malformed-response",
        &["AU-4", "ER-3"],
        "A line that is not 43 base64url characters gets `Ebad_request` and a close.",
        malformed_response,
    ),
    Case::new(
        "handshake/response-of-192-bytes",
        &["AU-1", "AU-4"],
        "A 192-byte response is rejected as malformed, not as too long.",
        response_of_192_bytes,
    ),
    Case::new(
        "handshake/response-of-193-bytes",
        &["AU-1", "AU-4", "ER-4"],
        "At byte 193 of a response, the server sends `Eline_too_long` and closes without waiting for an LF.",
        response_of_193_bytes,
    ),
    Case::new(
        "handshake/frame-before-response",
        &["AU-4", "TR-3"],
        "A frame sent instead of the response is treated as a malformed response and is not executed.",
        frame_before_response,
    ),
    Case::new(
        "handshake/end-inside",
        &["TR-7"],
        "On EOF during the handshake, the server closes without sending an error.",
        end_inside,
    ),
    Case::new(
        "handshake/silence",
        &["TR-7"],
        "The server silently closes a connection that has not authenticated within 10 s.",
        silence,
    )
    .should()
    .slow(),
    Case::new(
        "handshake/trickle",
        &["TR-7"],
        "Partial input does not extend the 10 s handshake timeout.",
        trickle,
    )
    .should()
    .slow(),
    Case::new(
        "handshake/slow-response",
        &["TR-7"],
        "A response that arrives after 8 s is accepted.",
        slow_response,
    )
    .slow(),
    Case::new(
        "handshake/quiet-afterwards",
        &["TR-5", "TR-7"],
        "An authenticated connection stays open when idle for more than 10 s.",
        quiet_afterwards,
    )
    .slow(),
];

fn challenge(context: &mut CaseContext) -> Verdict {
    let line = context.connect()?.challenge_line()?;
    let nonce = line.strip_prefix(b"sha256 ");
    if nonce.is_some_and(|nonce| nonce.len() == 43 && wire::is_base64url(nonce)) {
        return Ok(());
    }
    Err(Stop::failed(readable(&line), "`sha256 ` and 43 base64url characters"))
}

fn fresh_nonces(context: &mut CaseContext) -> Verdict {
    let mut nonces = BTreeSet::new();
    for _ in 0..20 {
        let nonce = context.connect()?.challenge()?;
        if !nonces.insert(nonce.clone()) {
            return Err(Stop::failed(format!("the nonce {} twice", readable(&nonce)), "20 different nonces"));
        }
    }
    Ok(())
}

/// A06
fn frame_behind_response(context: &mut CaseContext) -> Verdict {
    let mut peer = context.connect()?;
    let key = context.key("k");
    let owner = context.owner();
    let nonce = peer.challenge()?;
    let bytes = [peer.response(&nonce), wire::acquire(0, 60, owner, &key)].concat();
    peer.send_described(&bytes, "the response, then an acquire")?;
    let token = peer.expect_grant(owner, &key)?;
    peer.unlock(token, &key)
}

/// F01
fn response_in_pieces(context: &mut CaseContext) -> Verdict {
    let mut peer = context.connect()?;
    let nonce = peer.challenge()?;
    for byte in peer.response(&nonce) {
        peer.send_described(&[byte], "one byte of the response")?;
    }
    peer.sentinel(&context.key("sentinel"))
}

fn any_response_without_secret(context: &mut CaseContext) -> Verdict {
    if !context.settings().secret.is_empty() {
        return Err(Stop::not_run("requires a server without a secret"));
    }
    let mut peer = context.connect()?;
    peer.challenge()?;
    peer.send_described(&[&[b'A'; 43][..], b"\n"].concat(), "43 characters")?;
    peer.sentinel(&context.key("sentinel"))
}

pub(super) fn require_secret(context: &CaseContext) -> Verdict {
    match context.settings().secret.is_empty() {
        true => Err(Stop::not_run("requires a server with a secret (--secret-file)")),
        false => Ok(()),
    }
}

/// Returns a well-formed but incorrect response.
fn wrong(correct: &[u8]) -> Vec<u8> {
    let mut wrong = correct.to_vec();
    wrong[0] = if wrong[0] == b'A' { b'B' } else { b'A' };
    wrong
}

pub(super) fn expect_rejection(peer: &mut Peer, reason: &str) -> Verdict {
    peer.expect_error(reason)?;
    peer.expect_closed()
}

/// A06
fn wrong_response(context: &mut CaseContext) -> Verdict {
    require_secret(context)?;
    let mut peer = context.connect()?;
    let key = context.key("k");
    let owner = context.owner();
    let nonce = peer.challenge()?;
    let bytes = [wrong(&peer.response(&nonce)), wire::acquire(0, 30, owner, &key)].concat();
    peer.send_described(&bytes, "a wrong response, then an acquire")?;
    expect_rejection(&mut peer, "auth_failed")?;
    context.expect_free(&key, "the acquire after the wrong response is not executed")
}

fn no_second_try(context: &mut CaseContext) -> Verdict {
    require_secret(context)?;
    let mut peer = context.connect()?;
    let nonce = peer.challenge()?;
    let correct = peer.response(&nonce);
    peer.send_described(&[wrong(&correct), correct].concat(), "a wrong response, then the correct one")?;
    expect_rejection(&mut peer, "auth_failed")
}

/// A03
fn replayed_response(context: &mut CaseContext) -> Verdict {
    require_secret(context)?;
    let mut first = context.connect()?;
    let nonce = first.challenge()?;
    let response = first.response(&nonce);
    first.send_described(&response, "the response")?;
    first.sentinel(&context.key("sentinel"))?;
    let mut second = context.connect()?;
    second.challenge()?;
    second.send_described(&response, "the response of another connection")?;
    expect_rejection(&mut second, "auth_failed")
}

fn spare_bits(context: &mut CaseContext) -> Verdict {
    require_secret(context)?;
    let mut peer = context.connect()?;
    let nonce = peer.challenge()?;
    let mut response = peer.response(&nonce);
    // The last character holds four digest bits and two zero padding bits, so its successor in the alphabet
    // exists and differs only in the padding.
    const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    let next = ALPHABET.iter().position(|&character| character == response[42]).map(|at| ALPHABET[at + 1]);
    response[42] = next.unwrap_or(b'B');
    peer.send_described(&response, "the response, with a bit set that decoders ignore")?;
    expect_rejection(&mut peer, "auth_failed")
}

fn malformed_response(context: &mut CaseContext) -> Verdict {
    type Corrupt = fn(&[u8]) -> Vec<u8>;
    let corruptions: [Corrupt; 8] = [
        |_| Vec::new(),
        |correct| correct[..42].to_vec(),
        |correct| [correct, b"A"].concat(),
        |correct| [correct, b"\r"].concat(),
        |correct| [correct, b"="].concat(),
        |correct| [&correct[..42], b"+"].concat(),
        |correct| [b" ", correct].concat(),
        |_| b"GET / HTTP/1.1\r".to_vec(),
    ];
    for corrupt in corruptions {
        let mut peer = context.connect()?;
        let nonce = peer.challenge()?;
        let correct = peer.response(&nonce);
        let line = corrupt(&correct[..43]);
        peer.send_described(&[&line[..], b"\n"].concat(), &format!("the line {}", readable(&line)))?;
        expect_rejection(&mut peer, "bad_request")?;
    }
    Ok(())
}

fn response_of_192_bytes(context: &mut CaseContext) -> Verdict {
    let mut peer = context.connect()?;
    peer.challenge()?;
    peer.send_described(&[&[b'x'; 192][..], b"\n"].concat(), "a line of 192 bytes")?;
    expect_rejection(&mut peer, "bad_request")
}

fn response_of_193_bytes(context: &mut CaseContext) -> Verdict {
    let mut peer = context.connect()?;
    peer.challenge()?;
    peer.send_described(&[b'x'; 193], "193 bytes of a line")?;
    expect_rejection(&mut peer, "line_too_long")
}

/// A06
fn frame_before_response(context: &mut CaseContext) -> Verdict {
    let mut peer = context.connect()?;
    let key = context.key("k");
    let nonce = peer.challenge()?;
    let bytes = [wire::acquire(0, 30, 1, &key), peer.response(&nonce)].concat();
    peer.send_described(&bytes, "an acquire, then the response")?;
    expect_rejection(&mut peer, "bad_request")?;
    context.expect_free(&key, "the acquire before the response is not executed")
}

fn end_inside(context: &mut CaseContext) -> Verdict {
    let mut peer = context.connect()?;
    let nonce = peer.challenge()?;
    let response = peer.response(&nonce);
    peer.send_described(&response[..20], "the beginning of the response")?;
    peer.half_close()?;
    peer.expect_closed()
}

/// A09
fn silence(context: &mut CaseContext) -> Verdict {
    let start = Instant::now();
    let mut peer = context.connect()?;
    peer.challenge()?;
    expect_timeout(context, &mut peer, start)
}

/// A09
fn trickle(context: &mut CaseContext) -> Verdict {
    let start = Instant::now();
    let mut peer = context.connect()?;
    let nonce = peer.challenge()?;
    for byte in &peer.response(&nonce)[..9] {
        peer.send_described(&[*byte], "one byte of the response")?;
        sleep(Duration::from_secs(1));
    }
    expect_timeout(context, &mut peer, start)
}

fn slow_response(context: &mut CaseContext) -> Verdict {
    let start = Instant::now();
    let mut peer = context.connect()?;
    let nonce = peer.challenge()?;
    sleep(Duration::from_secs(8).saturating_sub(start.elapsed()));
    peer.send_described(&peer.response(&nonce), "the response")?;
    context.not_later_than(start, Duration::from_millis(9500))?;
    let served = peer.sentinel(&context.key("sentinel"));
    context.checked_within(start, HANDSHAKE_TIMEOUT, served)
}

fn expect_timeout(context: &CaseContext, peer: &mut Peer, start: Instant) -> Verdict {
    let timeout = HANDSHAKE_TIMEOUT + context.settings().timeout;
    match peer.recv_within(timeout, "a silent close after 10 s")? {
        Received::Eof | Received::Reset(_) => {
            context.expect_on_time("a close", start, HANDSHAKE_TIMEOUT, peer.received_at())
        }
        Received::Reply(reply) => Err(Stop::failed(reply.to_string(), "a silent close after 10 s")),
    }
}

fn quiet_afterwards(context: &mut CaseContext) -> Verdict {
    let mut peer = context.peer()?;
    peer.sentinel(&context.key("before"))?;
    sleep(HANDSHAKE_TIMEOUT + Duration::from_secs(2));
    peer.sentinel(&context.key("after"))
}
