//! A standalone server must not send cluster frames.

use super::super::bench::Bench;
use crate::case::{Case, Stop, Verdict};

pub(super) const CASES: &[Case<Bench>] = &[Case::new(
    "redirects/single-server-sends-none",
    &["RD-3", "RD-1"],
    "A standalone server never sends `M` or `L`, even after authentication.",
    single_server_sends_none,
)];

fn single_server_sends_none(bench: &mut Bench) -> Verdict {
    if bench.settings().is_cluster {
        return Err(Stop::not_run("requires a standalone server"));
    }
    let mut peer = bench.peer()?;
    peer.sentinel(&bench.key("first"))?;
    let key = bench.key("k");
    let token = peer.take(20, 1, &key)?;
    peer.give_back(token, &key)?;
    peer.sentinel(&bench.key("last"))?;
    match peer.has_heard_leader() {
        false => Ok(()),
        true => Err(Stop::failed("L", "no L from a standalone server")),
    }
}
