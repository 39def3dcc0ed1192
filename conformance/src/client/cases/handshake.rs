//! `AU`: responses to valid challenges, and the rejection of invalid ones.

use super::super::harness::{AcquireArgs, Harness, SECRET, options_for, secs};
use super::super::protocol::ClientOptions;
use super::super::servers::Greeting;
use super::super::timeline::Event;
use crate::case::{Case, Stop, Verdict};
use crate::wire;

pub(super) const CASES: &[Case<Harness>] = &[
    Case::new(
        "client/handshake/response",
        &["AU-2", "AU-6"],
        "Each connection answers its own challenge with the SHA-256 of secret and nonce, as 43 base64url characters.",
        response,
    ),
    Case::new(
        "client/handshake/response-without-a-secret",
        &["AU-2", "AU-5"],
        "Without a secret the response is the SHA-256 of the nonce alone.",
        |harness| responds_to(harness, None, &"x".repeat(43)),
    ),
    Case::new(
        "client/handshake/shortest-nonce",
        &["AU-7", "AU-2"],
        "The client accepts an 8-character nonce and hashes it verbatim.",
        |harness| responds_to(harness, Some(SECRET), "aB3dEf_g"),
    ),
    Case::new(
        "client/handshake/longest-nonce",
        &["AU-7", "AU-2"],
        "The client accepts a 128-character nonce and hashes it verbatim.",
        |harness| responds_to(harness, Some(SECRET), &"aB3dEf_-".repeat(16)),
    ),
    Case::new(
        "client/handshake/server-speaks-first",
        &["AU-1", "TR-3"],
        "The client sends nothing until it receives the challenge.",
        server_speaks_first,
    ),
    Case::new(
        "client/handshake/other-algorithm",
        &["AU-7"],
        "The client disconnects without responding if the algorithm is not `sha256`.",
        |harness| not_answered(harness, b"sha512 aB3dEf_gaB3dEf_gaB3dEf_gaB3dEf_gaB3dEf_gaBc\n"),
    ),
    Case::new(
        "client/handshake/algorithm-in-capitals",
        &["AU-7"],
        "The algorithm name `sha256` is case-sensitive.",
        |harness| not_answered(harness, b"SHA256 aB3dEf_gaB3dEf_gaB3dEf_gaB3dEf_gaB3dEf_gaBc\n"),
    ),
    Case::new(
        "client/handshake/nonce-too-short",
        &["AU-7"],
        "The client disconnects without responding to a 7-character nonce.",
        |harness| not_answered(harness, b"sha256 aB3dEf_\n"),
    ),
    Case::new(
        "client/handshake/nonce-too-long",
        &["AU-7"],
        "The client disconnects without responding to a 129-character nonce.",
        |harness| not_answered(harness, format!("sha256 {}\n", "x".repeat(129)).as_bytes()),
    ),
    Case::new(
        "client/handshake/nonce-of-other-characters",
        &["AU-7"],
        "The client disconnects without responding to a nonce that is not base64url.",
        |harness| not_answered(harness, b"sha256 aB3dEf+gaB3dEf/gaB3dEf_gaB3dEf_gaB3dEf_gaB=\n"),
    ),
    Case::new(
        "client/handshake/endless-line",
        &["AU-7", "AU-1"],
        "The client disconnects if the challenge exceeds 192 bytes without an LF.",
        |harness| not_answered(harness, &[b'x'; 193]),
    ),
    Case::new(
        "client/handshake/refused-everywhere",
        &["CC-3", "ER-1"],
        "If authentication fails on every connection, an acquire returns `auth` without waiting for its \
         deadline.",
        refused_everywhere,
    ),
    Case::new(
        "client/handshake/refused-is-not-retried-fast",
        &["CC-3"],
        "After `Eauth_failed`, the client waits for the maximum backoff of 3.2 s before reconnecting.",
        refused_is_not_retried_fast,
    )
    .should(),
];

const REFUSAL: &[u8] = b"Eauth_failed\n";

fn response(harness: &mut Harness) -> Verdict {
    harness.open(&[Greeting::Challenge, Greeting::Challenge])?;
    for _ in 0..2 {
        expect_correct_response(harness)?;
    }
    harness.sentinel()
}

fn expect_correct_response(harness: &Harness) -> Verdict {
    let (_, is_correct) = harness.take("the response to a challenge", |event| match event {
        Event::Responded { is_correct, .. } => Some(*is_correct),
        _ => None,
    })?;
    is_correct.ok_or_else(|| Stop::failed("an incorrect response", "the response"))
}

fn responds_to(harness: &mut Harness, secret: Option<&str>, nonce: &str) -> Verdict {
    let address = harness.add_node(Greeting::Bytes(format!("sha256 {nonce}\n").into_bytes()))?;
    harness.open_as(ClientOptions { secret: secret.map(str::to_owned), ..options_for(vec![address]) })?;
    let (_, line) = harness.take("the response to a challenge", |event| match event {
        Event::Responded { line, .. } => Some(line.clone()),
        _ => None,
    })?;
    let expected = wire::response(secret.unwrap_or_default().as_bytes(), nonce.as_bytes());
    match line == expected.as_bytes() {
        true => harness.sentinel(),
        false => Err(Stop::failed(String::from_utf8_lossy(&line), expected)),
    }
}

fn server_speaks_first(harness: &mut Harness) -> Verdict {
    harness.open(&[Greeting::Silence])?;
    let peer = harness.connected()?;
    let call = harness.acquire(&AcquireArgs::new("k").wait(secs(60)).lease(secs(120)))?;
    harness.sleep(secs(1));
    harness.servers.greet(peer);
    expect_correct_response(harness)?;
    let request = harness.next_acquire_of("k")?;
    let token = harness.grant(&request);
    harness.expect_ticket(&call, token).map(drop)
}

fn not_answered(harness: &mut Harness, challenge: &[u8]) -> Verdict {
    harness.open(&[Greeting::Bytes(challenge.to_vec())])?;
    let call = harness.acquire(&AcquireArgs::new("k").wait(secs(2)))?;
    let peer = harness.connected()?;
    harness.wait_for_eof(peer)?;
    if let Some((_, line)) = harness.seen(answer_of).into_iter().next() {
        return Err(Stop::failed(format!("the response {}", String::from_utf8_lossy(&line)), "no response"));
    }
    harness.expect_one_of(&call, &["protocol", "timeout"])?;
    harness.expect_recovery()
}

fn answer_of(event: &Event) -> Option<Vec<u8>> {
    match event {
        Event::Responded { line, .. } => Some(line.clone()),
        _ => None,
    }
}

fn refused_everywhere(harness: &mut Harness) -> Verdict {
    harness.open(&[Greeting::CloseWith(REFUSAL.to_vec())])?;
    for _ in 0..2 {
        let refused = harness.responded()?;
        harness.wait_for_eof(refused)?;
    }
    let call = harness.acquire(&AcquireArgs::new("k").wait(secs(200)))?;
    harness.expect(&call, "auth")?;
    harness.expect_recovery()
}

fn refused_is_not_retried_fast(harness: &mut Harness) -> Verdict {
    harness.open(&[Greeting::CloseWith(REFUSAL.to_vec())])?;
    let (first, _) = harness.take("the response to a challenge", answer_of)?;
    harness.sleep_until(first + secs(3));
    let connections = harness.seen(answer_of).iter().filter(|(at, _)| *at < first + secs(3)).count();
    match connections {
        ..=2 => harness.expect_recovery(),
        _ => Err(Stop::failed(format!("{connections} connections within 3 s"), "no more than the first two")),
    }
}
