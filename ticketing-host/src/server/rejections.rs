//! Callers that a gateway rejects on the server's behalf.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};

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

/// Counts the rejections that the hub never sees.
#[derive(Default)]
pub(super) struct Rejections {
    handshakes: [AtomicU64; HandshakeFailure::ALL.len()],
    forbidden: AtomicU64,
}

impl Rejections {
    pub(super) fn count(&self, rejection: Rejection<'_>) {
        let counter = match rejection {
            Rejection::WrongSecret => &self.handshakes[HandshakeFailure::WrongSecret as usize],
            Rejection::Tls(_) => &self.handshakes[HandshakeFailure::Tls as usize],
            Rejection::UnexpectedTls => &self.handshakes[HandshakeFailure::UnexpectedTls as usize],
            Rejection::Forbidden(_) => &self.forbidden,
        };
        counter.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn add_to(&self, statistics: &mut Statistics) {
        for (total, count) in statistics.handshake_failures.iter_mut().zip(&self.handshakes) {
            *total += count.load(Ordering::Relaxed);
        }
        statistics.forbidden += self.forbidden.load(Ordering::Relaxed);
    }
}
