//! Detects conditions under which a correct server fails cases: it grants the suite no locks, or too few
//! connections.

use std::any::Any;

use super::admissions::Admissions;
use super::context::CaseContext;
use super::extended::Acquire;
use super::peer::{Peer, Received};
use super::wires::Wire;
use crate::case::Stop;
use crate::wire::Reply;
use crate::wire::extended::EXTENSION;

/// The connections that suffice for a run of all cases.
const CONNECTIONS: usize = 200;
/// The consecutive refusals that distinguish a limit from a server that drops an occasional connection.
const REFUSALS_AT_A_LIMIT: usize = 3;

/// Describes the connection limit, if the attempt was refused a connection and the server has a low limit.
pub(super) fn connection_limit(admissions: &Admissions, context: &CaseContext, wire: Wire) -> Option<String> {
    if !admissions.was_refused() {
        return None;
    }
    let open = find_limit(admissions, context, wire)?;
    Some(format!(
        "the server refuses connections while the suite has {open} open; raise its connection limit to \
         {CONNECTIONS} more than its other clients use, or run fewer cases"
    ))
}

/// Opens connections until the server refuses them, and returns how many the suite then has.
fn find_limit(admissions: &Admissions, context: &CaseContext, wire: Wire) -> Option<usize> {
    let mut peers = Vec::new();
    let mut refusals = 0;
    while refusals < REFUSALS_AT_A_LIMIT {
        if admissions.open() >= CONNECTIONS {
            return None;
        }
        let probe = admissions.for_attempt();
        let peer = log_in(&mut context.fork_with(probe.clone()), wire);
        if probe.was_refused() {
            refusals += 1;
        } else {
            peers.push(peer.ok()?);
            refusals = 0;
        }
    }
    // A server that admits no connection is at fault.
    Some(admissions.open()).filter(|&open| open > 0)
}

fn log_in(context: &mut CaseContext, wire: Wire) -> Result<Box<dyn Any>, Stop> {
    Ok(match wire {
        Wire::Text => Box::new(context.peer()?),
        Wire::T2 => Box::new(context.t2()?),
        Wire::V3 => Box::new(context.v3()?),
    })
}

/// Acquires and releases a free key. Returns the cause if the server refuses that, and leaves errors to the cases.
pub(super) fn refused_lock(context: &CaseContext, peer: &mut Peer) -> Option<String> {
    let mut context = context.fork();
    if !is_busy(&mut context, peer).ok()? {
        return None;
    }
    let cause = if context.settings().offers(EXTENSION) && is_forbidden(&mut context) == Ok(true) {
        "the credential does not cover the suite's keys; pass a secret for all keys in --secret-file"
    } else {
        "the server replies `B`, busy, to an acquire of a free key; check that it is below its limits, can write its \
         state, and that the secret covers all keys"
    };
    Some(cause.to_owned())
}

fn is_busy(context: &mut CaseContext, peer: &mut Peer) -> Result<bool, Stop> {
    let key = context.key("k");
    peer.acquire(0, 1, context.owner(), &key)?;
    match peer.recv("A")? {
        Received::Reply(Reply::Acquired { token, .. }) => peer.unlock(token, &key).map(|()| false),
        received => Ok(matches!(received, Received::Reply(Reply::Busy { .. }))),
    }
}

/// Only the extended protocol distinguishes a forbidden key from a full server (`XF-2`).
fn is_forbidden(context: &mut CaseContext) -> Result<bool, Stop> {
    let request = Acquire { lease: 1, ..context.request("k", 0) };
    Ok(context.extended()?.acquire(&request)?.is(b'E', b"forbidden").is_ok())
}
