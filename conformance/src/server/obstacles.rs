//! Detects conditions under which a correct server fails cases: it grants the suite no locks, or too few
//! connections.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use super::context::CaseContext;
use super::extended::Acquire;
use super::peer::{Peer, Received};
use super::wires::Wire;
use crate::case::Stop;
use crate::wire::Reply;
use crate::wire::extended::EXTENSION;

/// The connections that suffice for a run of all cases.
const CONNECTIONS: usize = 200;

/// Counts a run's open connections, and notes when the server refuses one of an attempt.
#[derive(Clone, Default)]
pub(super) struct Admissions {
    open: Arc<AtomicUsize>,
    /// The number of open connections at the attempt's first refusal.
    refusal: Arc<OnceLock<usize>>,
}

impl Admissions {
    /// Returns a value that shares the count, and has seen no refusal.
    pub(super) fn for_attempt(&self) -> Self {
        Self { open: Arc::clone(&self.open), refusal: Arc::default() }
    }

    /// Counts a connection until the result is dropped.
    pub(super) fn admit(&self) -> Admission {
        self.open.fetch_add(1, Ordering::Relaxed);
        Admission(Arc::clone(&self.open))
    }

    /// Notes that the server has closed a connection without a greeting (`AD-4`), or restricted it (`XC-1`).
    pub(super) fn refuse(&self) {
        self.refusal.get_or_init(|| self.open.load(Ordering::Relaxed));
    }

    /// Describes the connection limit, if the attempt has reached it.
    pub(super) fn obstacle(&self, context: &CaseContext, wire: Wire) -> Option<String> {
        let open = *self.refusal.get()?;
        // A server that admits no connection, or that has crashed, is at fault.
        if open == 0 || context.fork().connect_over(wire).is_err() {
            return None;
        }
        Some(format!(
            "the server refused a connection while the suite had at least {open} open; raise its connection \
             limit to {CONNECTIONS} more than its other clients use, or run fewer cases with --quick or --only"
        ))
    }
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
