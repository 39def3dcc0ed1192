//! Detects conditions under which a correct server fails cases: it grants the suite no locks, or too few
//! connections.

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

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

/// Counts a run's open connections, and notes when the server refuses one of an attempt.
#[derive(Clone, Default)]
pub(super) struct Admissions {
    open: Arc<AtomicUsize>,
    was_refused: Arc<AtomicBool>,
}

impl Admissions {
    /// Returns a value that shares the count, and has seen no refusal.
    pub(super) fn for_attempt(&self) -> Self {
        Self { open: Arc::clone(&self.open), was_refused: Arc::default() }
    }

    /// Counts a connection until the result is dropped.
    pub(super) fn admit(&self) -> Admission {
        self.open.fetch_add(1, Ordering::Relaxed);
        Admission(Arc::clone(&self.open))
    }

    /// Notes that the server has closed a connection without a greeting (`AD-4`), or restricted it (`XC-1`).
    pub(super) fn refuse(&self) {
        self.was_refused.store(true, Ordering::Relaxed);
    }

    /// Describes the connection limit, if the attempt was refused a connection and the server has a low limit.
    pub(super) fn obstacle(&self, context: &CaseContext, wire: Wire) -> Option<String> {
        if !self.was_refused.load(Ordering::Relaxed) {
            return None;
        }
        let open = self.find_limit(context, wire)?;
        Some(format!(
            "the server refuses connections while the suite has {open} open; raise its connection limit to \
             {CONNECTIONS} more than its other clients use, or run fewer cases"
        ))
    }

    /// Opens connections until the server refuses them, and returns how many the suite then has.
    fn find_limit(&self, context: &CaseContext, wire: Wire) -> Option<usize> {
        let mut peers = Vec::new();
        let mut refusals = 0;
        while refusals < REFUSALS_AT_A_LIMIT {
            if self.open.load(Ordering::Relaxed) >= CONNECTIONS {
                return None;
            }
            let probe = self.for_attempt();
            let peer = log_in(&mut context.fork_with(probe.clone()), wire);
            if probe.was_refused.load(Ordering::Relaxed) {
                refusals += 1;
            } else {
                peers.push(peer.ok()?);
                refusals = 0;
            }
        }
        // A server that admits no connection is at fault.
        Some(self.open.load(Ordering::Relaxed)).filter(|&open| open > 0)
    }
}

fn log_in(context: &mut CaseContext, wire: Wire) -> Result<Box<dyn Any>, Stop> {
    Ok(match wire {
        Wire::Text => Box::new(context.peer()?),
        Wire::T2 => Box::new(context.t2()?),
        Wire::V3 => Box::new(context.v3()?),
    })
}

/// One open connection in [`Admissions`].
pub(super) struct Admission(Arc<AtomicUsize>);

impl Drop for Admission {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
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
