//! The users of the streams that trunks and tunnels carry.

use std::io::{self, ErrorKind};

use super::message::Request;

/// The user of a stream.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Purpose {
    Gateway,
    /// A gateway that sends only renewals, releases and cancels. It passes for a forwarded client where that saves
    /// it a tunnel.
    Holders,
    Client,
}

impl Purpose {
    pub(super) const fn target(self) -> usize {
        matches!(self, Self::Client) as usize
    }

    /// Returns the user of the first stream that `request` can carry, if it opens a tunnel or a trunk.
    pub(super) const fn of(request: &Request) -> Option<Self> {
        match request {
            Request::Tunnel => Some(Self::Gateway),
            Request::Trunk => Some(Self::Client),
            _ => None,
        }
    }
}

/// Returns the error for a stream that the other side does not accept.
pub(super) fn refused(why: impl Into<String>) -> io::Error {
    io::Error::new(ErrorKind::ConnectionRefused, why.into())
}
