//! A TLS server's handling of clients that do not use TLS.

use std::time::{Duration, Instant};

use super::super::bench::Bench;
use super::super::peer::{Heard, Peer};
use crate::case::{Case, Stop, Verdict};

/// The time allowed from accept to successful authentication, including the TLS handshake (`TR-7`).
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) const CASES: &[Case<Bench>] = &[
    Case::new(
        "tls/plain-text",
        &["TR-2", "TR-3"],
        "A TLS server disconnects a plaintext client without sending it plaintext.",
        plain_text,
    )
    .slow(),
    Case::new(
        "tls/silence",
        &["TR-2", "TR-3", "TR-7"],
        "A TLS server sends nothing to a silent client and closes after 10 s.",
        silence,
    )
    .slow(),
];

/// N06
fn plain_text(bench: &mut Bench) -> Verdict {
    for text in [&b"GET / HTTP/1.1\r\n\r\n"[..], b"AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA\n"] {
        let start = Instant::now();
        let mut peer = bench.beneath_tls()?;
        peer.send_meaning(text, "plaintext")?;
        expect_disconnected(bench, &mut peer)?;
        bench.not_overdue(start, HANDSHAKE_TIMEOUT)?;
    }
    Ok(())
}

/// N04
fn silence(bench: &mut Bench) -> Verdict {
    let start = Instant::now();
    let mut peer = bench.beneath_tls()?;
    expect_disconnected(bench, &mut peer)?;
    bench.in_time("a close", start, HANDSHAKE_TIMEOUT, peer.heard_at())
}

/// Expects a close, preceded by nothing but an optional TLS alert.
fn expect_disconnected(bench: &Bench, peer: &mut Peer) -> Verdict {
    const ALERT: u8 = 0x15;
    const RIGHT: &str = "a close, optionally preceded by a TLS alert";
    match peer.hear_raw(HANDSHAKE_TIMEOUT + bench.settings().timeout, RIGHT)? {
        (bytes, Heard::End | Heard::Reset) if bytes.first().is_none_or(|&byte| byte == ALERT) => Ok(()),
        (bytes, _) => Err(Stop::failed(crate::transcript::readable(&bytes), RIGHT)),
    }
}
