//! A standalone server must not send cluster frames.

use super::super::context::CaseContext;
use crate::case::{Case, Stop, Verdict};

pub(super) const CASES: &[Case<CaseContext>] = &[Case::new(
    "redirects/single-server-sends-none",
    &["RD-3", "RD-1"],
    "A standalone server never sends `M` or `L`, even after authentication.",
    single_server_sends_none,
)];

fn single_server_sends_none(context: &mut CaseContext) -> Verdict {
    if context.settings().is_cluster {
        return Err(Stop::not_run("requires a standalone server"));
    }
    let mut peer = context.peer()?;
    peer.sentinel(&context.key("first"))?;
    let key = context.key("k");
    let token = peer.lock(20, 1, &key)?;
    peer.unlock(token, &key)?;
    peer.sentinel(&context.key("last"))?;
    match peer.has_received_leader() {
        false => Ok(()),
        true => Err(Stop::failed("L", "no L from a standalone server")),
    }
}
