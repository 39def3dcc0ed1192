//! Followers that carry a client's connection to the leader (`XP`).

use super::super::context::CaseContext;
use super::super::extended;
use super::super::peer::Peer;
use super::handshake::expect_rejection;
use crate::case::{Case, Stop, Verdict};
use crate::wire;
use crate::wire::extended::{EXTENSION, FORWARDING, offered};

pub(super) const CASES: &[Case<CaseContext>] = &[Case::new(
    "cluster/forwarding",
    &["XP-1", "XP-2", "XP-3"],
    "A follower that offers forwarding checks the secret, then relays the leader's challenge, the frames and \
     the close.",
    forwarding,
)];

/// Selects forwarding with `secret`, or returns `None` if the node does not offer it.
fn select_forwarding(context: &mut CaseContext, node: usize, secret: &[u8]) -> Result<Option<Peer>, Stop> {
    let mut peer = context.connect_node(node)?;
    let nonce = peer.challenge()?;
    if offered(&nonce) & FORWARDING == 0 {
        return Ok(None);
    }
    let response = format!("{} AD\n", wire::response(secret, &nonce));
    peer.send_redacted(response.as_bytes(), "the response and the mask AD")?;
    Ok(Some(peer))
}

fn forwarding(context: &mut CaseContext) -> Verdict {
    let secret = context.settings().secret.clone();
    let mut verdict = Err(Stop::not_run("requires a follower that offers forwarding"));
    for node in context.cluster()?.followers() {
        let Some(stream) = select_forwarding(context, node, &secret)? else { continue };
        let mut peer = extended::Peer::select(stream, &secret, EXTENSION)?;
        let held = context.request(&node.to_string(), 0);
        let token = peer.acquire(&held)?.token()?;
        context.expect_held(held.key(), "the leader has granted the lock")?;
        peer.renew(&held, token, 60)?.is(b'K', &[])?;
        peer.frames.stream.half_close()?;
        peer.frames.expect_silent_close()?;
        context.extended()?.release(token, held.key())?;
        if !secret.is_empty()
            && let Some(mut peer) = select_forwarding(context, node, b"not the server's secret")?
        {
            expect_rejection(&mut peer, "auth_failed")?;
        }
        verdict = Ok(());
    }
    verdict
}
