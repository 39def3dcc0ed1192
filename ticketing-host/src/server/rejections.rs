//! Callers that a gateway rejects on the server's behalf.

use std::io;
use std::sync::{Mutex, PoisonError};

use ticketing_proto::server::{Credential, HandshakeFailure, Statistics};

/// The reason for which a gateway rejected a caller. See [`ServerHandle::report`](super::ServerHandle::report).
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum Rejection<'a> {
    /// The secret is missing or wrong.
    WrongSecret,
    /// The TLS handshake failed.
    Tls(&'a io::Error),
    /// The caller started TLS on a plaintext port.
    UnexpectedTls,
    /// The credential does not cover a key.
    Forbidden(&'a Credential),
}

/// Who decided on a [`Rejection`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RejectedBy {
    /// The gateway, without forwarding the request.
    Gateway,
    /// The leader, which has counted the rejection but does not know the caller's address.
    Leader,
}

/// Counts the rejections that the hub never sees. Some 32-bit targets have no 64-bit atomics.
#[derive(Default)]
pub(super) struct Rejections(Mutex<Counts>);

#[derive(Default)]
struct Counts {
    handshakes: [u64; HandshakeFailure::ALL.len()],
    forbidden: u64,
}

impl Rejections {
    pub(super) fn count(&self, rejection: Rejection<'_>) {
        let mut counts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let counter = match rejection {
            Rejection::WrongSecret => &mut counts.handshakes[HandshakeFailure::WrongSecret as usize],
            Rejection::Tls(_) => &mut counts.handshakes[HandshakeFailure::Tls as usize],
            Rejection::UnexpectedTls => &mut counts.handshakes[HandshakeFailure::UnexpectedTls as usize],
            Rejection::Forbidden(_) => &mut counts.forbidden,
        };
        *counter += 1;
    }

    pub(super) fn add_to(&self, statistics: &mut Statistics) {
        let counts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        for (total, count) in statistics.handshake_failures.iter_mut().zip(counts.handshakes) {
            *total += count;
        }
        statistics.forbidden += counts.forbidden;
    }
}
