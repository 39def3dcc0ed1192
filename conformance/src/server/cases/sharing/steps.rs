//! Steps that the sharing cases have in common.

use crate::case::{Stop, Verdict, expect_eq};
use crate::server::context::CaseContext;
use crate::server::extended::{Acquire, Peer};

/// The limit of a reader.
pub(super) const SHARED: u16 = u16::MAX;

/// Returns an acquire of the key `k` with this limit and wait.
pub(super) fn limited(context: &mut CaseContext, limit: u16, wait: u16) -> Acquire {
    Acquire { limit: Some(limit), ..context.request("k", wait) }
}

/// Acquires `k`, checks the slot, and returns the token.
pub(super) fn enter(context: &mut CaseContext, peer: &mut Peer, limit: u16, slot: u16) -> Result<u64, Stop> {
    peer.acquire(&limited(context, limit, 0))?.token_in(slot)
}

/// Joins the queue of `k`, and returns the id of the request.
pub(super) fn queue(context: &mut CaseContext, peer: &mut Peer, limit: u16) -> Result<u64, Stop> {
    Ok(peer.acquire(&limited(context, limit, 60))?.queued()?.0)
}

/// Checks that exactly these tokens hold `k`, and the length of its queue.
pub(super) fn expect_holds(context: &CaseContext, peer: &mut Peer, tokens: &[u64], waiters: u32) -> Verdict {
    let state = peer.query(&context.key("k"))?;
    let expected = (tokens.len() as u16, tokens.to_vec(), waiters);
    expect_eq(
        "the holds, their tokens and the waiters",
        &(state.holds, state.tokens(), state.waiters),
        &expected,
    )
}

pub(super) fn release_all(context: &CaseContext, peer: &mut Peer, tokens: &[u64]) -> Verdict {
    tokens.iter().try_for_each(|&token| peer.release(token, &context.key("k")))
}
