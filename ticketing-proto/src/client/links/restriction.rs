//! Remembers that the leader is at its connection limit, to explain failures and prefer another link (`XC-2`).

use super::Links;
use crate::client::error::Failure;
use crate::wire::extended::{Reason, Reply};

impl Links {
    pub(in crate::client) fn restriction(&self) -> Option<Failure> {
        self.restricted.map(|_| Failure::TooManyConnections)
    }

    pub(in crate::client) fn track_restriction(&mut self, link: usize, reply: &Reply<'_>) {
        match reply {
            Reply::Error { reason: Reason::TooManyConnections, .. } => self.restricted = Some(link),
            _ if self.restricted.is_none() => {}
            Reply::Queued { .. }
            | Reply::Acquired { .. }
            | Reply::AcquiredSlot { .. }
            | Reply::TimedOut { .. }
            | Reply::Blocked { .. }
            | Reply::Holders { .. } => self.restricted = None,
            // A ping follows 2 s of silence, so the leader has accepted a waiting query.
            Reply::Pong { .. }
            | Reply::Moved { .. }
            | Reply::Error { reason: Reason::NotActive | Reason::NoLeader, .. } => {
                self.lift_restriction(link);
            }
            _ => {}
        }
    }

    pub(super) fn lift_restriction(&mut self, link: usize) {
        self.restricted.take_if(|restricted| *restricted == link);
    }
}
