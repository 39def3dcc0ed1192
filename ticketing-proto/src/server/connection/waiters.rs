//! Keeps the waiters of a dead client from blocking their keys (`XF-5`, `TR-11`).

use super::Connection;
use super::phase::{Open, Phase};
use crate::server::codec::Requests;
use crate::time::Instant;
use crate::wire::extended::Reply;

impl Connection {
    /// Returns `Some(true)` when the transport should start probing the client's host, and `Some(false)` when
    /// it should return to its ordinary keepalive (`TR-11`). Transports without keepalive may ignore this.
    ///
    /// Clients of the base protocols do not ping, so only the transport can tell that a waiter's host is
    /// dead.
    #[must_use]
    #[inline]
    pub fn poll_fast_keepalive(&mut self) -> Option<bool> {
        let is_wanted = self.liveness.is_suspect() && !self.is_extended();
        (core::mem::replace(&mut self.liveness.has_fast_keepalive, is_wanted) != is_wanted)
            .then_some(is_wanted)
    }

    /// Counts silence only while acquires are pending and the server is reading.
    #[inline]
    pub(super) fn watch_waiters(&mut self, now: Instant) {
        if self.delivery.has_pending_acquires() && self.is_open() && !self.is_paused {
            self.liveness.start(now);
        } else {
            self.liveness.reset();
        }
    }

    #[cold]
    pub(super) fn check_liveness(&mut self, now: Instant) {
        if self.is_extended() {
            let has_unsent_grant = self.delivery.pending_grants().next().is_some();
            self.liveness.check(now, has_unsent_grant);
        } else {
            self.liveness.suspect();
        }
    }

    /// Answers the waiters that left their queues for silence. `S` makes a live client resume them
    /// immediately.
    pub(in crate::server) fn return_waiters(&mut self, now: Instant, ids: &[u64]) {
        if let Phase::Open(Open { requests: Requests::Extended(session), .. }) = &self.phase {
            let stamp = session.stamp.latest();
            for &id in ids {
                self.delivery.push_frame(|out| Reply::Stale { id, stamp }.encode(out));
            }
        }
        self.waiters_left(now, ids.len());
    }
}
