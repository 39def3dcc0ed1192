//! A TLS server's handling of clients that do not use TLS.

use std::time::{Duration, Instant};

use super::super::context::CaseContext;
use super::super::peer::{Peer, Received};
use crate::case::{Case, Stop, Verdict};

/// The time allowed from accept to successful authentication, including the TLS handshake (`TR-7`).
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) const CASES: &[Case<CaseContext>] = &[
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
    .should()
    .slow(),
];

/// N06
fn plain_text(context: &mut CaseContext) -> Verdict {
    for text in [&b"GET / HTTP/1.1\r\n\r\n"[..], b"AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA\n"] {
        let start = Instant::now();
        let mut peer = context.connect_plaintext()?;
        peer.send_described(text, "plaintext")?;
        expect_disconnected(context, &mut peer)?;
        context.not_overdue(start, HANDSHAKE_TIMEOUT)?;
    }
    Ok(())
}

/// N04
fn silence(context: &mut CaseContext) -> Verdict {
    let start = Instant::now();
    let mut peer = context.connect_plaintext()?;
    expect_disconnected(context, &mut peer)?;
    context.expect_on_time("a close", start, HANDSHAKE_TIMEOUT, peer.received_at())
}

/// Expects a close, preceded by nothing but an optional TLS alert.
fn expect_disconnected(context: &CaseContext, peer: &mut Peer) -> Verdict {
    const ALERT: u8 = 0x15;
    const EXPECTED: &str = "a close, optionally preceded by a TLS alert";
    match peer.recv_raw(HANDSHAKE_TIMEOUT + context.settings().timeout, EXPECTED)? {
        (bytes, Received::Eof | Received::Reset(_)) if bytes.first().is_none_or(|&byte| byte == ALERT) => {
            Ok(())
        }
        (bytes, _) => Err(Stop::failed(crate::transcript::readable(&bytes), EXPECTED)),
    }
}
