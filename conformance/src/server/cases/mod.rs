//! The server cases, grouped by topic.

mod back_pressure;
mod bytes;
mod checkpoints;
mod closing;
mod cluster;
mod extension;
mod faults;
mod fields;
mod forwarding;
mod framing;
mod handshake;
mod jobs;
mod leases;
mod limits;
mod locks;
mod queue;
mod redirects;
mod sharing;
mod slow;
mod t2;
mod tls;
mod v3;
mod vectors;
mod workload;

use super::context::CaseContext;
use super::peer::{Peer, Received};
use crate::case::{Case, Stop, Verdict};
use crate::wire::Reply;

/// Returns all cases in report order.
pub(super) fn all() -> impl Iterator<Item = Case<CaseContext>> {
    [
        handshake::CASES,
        framing::CASES,
        fields::CASES,
        bytes::CASES,
        locks::CASES,
        leases::CASES,
        queue::CASES,
        // These need the server, which the last of the closing cases stops.
        faults::CASES,
        closing::CASES,
        back_pressure::CASES,
        limits::CASES,
        workload::CASES,
        tls::CASES,
        redirects::CASES,
        cluster::CASES,
        forwarding::CASES,
        vectors::CASES,
        slow::CASES,
        v3::CASES,
        t2::CASES,
        extension::frames::CASES,
        extension::acquires::CASES,
        extension::copies::CASES,
        extension::sets::CASES,
        extension::renewal::CASES,
        extension::connections::CASES,
        sharing::limits::CASES,
        sharing::blockers::CASES,
        sharing::watching::CASES,
        checkpoints::CASES,
        jobs::CASES,
        super::sequences::CASES,
    ]
    .into_iter()
    .flatten()
    .copied()
}

/// Expects exactly these replies, in any order (`TR-6`).
fn expect_in_any_order(peer: &mut Peer, replies: impl IntoIterator<Item = Reply>) -> Verdict {
    let mut due: Vec<Reply> = replies.into_iter().collect();
    while let Some(one) = due.last() {
        let expected = format!("{one}, and {} more", due.len() - 1);
        match peer.recv(&expected)? {
            // Search from the front, because replies usually arrive in order.
            Received::Reply(reply) => match due.iter().position(|due| *due == reply) {
                Some(at) => _ = due.remove(at),
                None => return Err(Stop::failed(reply.to_string(), expected)),
            },
            closed => return Err(Stop::failed(closed.to_string(), expected)),
        }
    }
    Ok(())
}
