//! The ways in which a frame can end without a result.

use crate::wire::extended::{Reason, Reply};

/// The outcome of a frame that got no definite result.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum SendOutcome {
    Unsent,
    /// The node did not execute it (`XF-2`).
    Redirected,
    /// Its connection closed.
    Lost,
    /// The node does not know the outcome.
    Unknown,
}

impl SendOutcome {
    pub(super) const fn of(reply: Reply<'_>) -> Option<Self> {
        match reply {
            Reply::Moved { .. }
            | Reply::Error {
                reason: Reason::NotActive | Reason::NoLeader | Reason::TooManyConnections,
                ..
            } => Some(Self::Redirected),
            Reply::Unknown { .. } => Some(Self::Unknown),
            _ => None,
        }
    }

    pub(super) const fn may_be_executed(self) -> bool {
        matches!(self, Self::Lost | Self::Unknown)
    }

    /// Returns whether the connection stays open, so that an immediate retry could spin.
    pub(super) const fn needs_backoff(self) -> bool {
        matches!(self, Self::Redirected | Self::Unknown)
    }
}
