//! Reasons for closing a connection and for its timeouts.

use core::fmt;

use crate::address::PROXY_HINT;
use crate::tls::TlsError;
use crate::wire::{DecodeError, Reason, extended, v3};

/// The first cause of a connection's close, for logs and metrics. It contains no client-supplied text.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum CloseReason {
    /// The response to the challenge is wrong (`AU-4`).
    AuthFailed,
    /// A [`V3`](super::Wire::V3) client sent a cluster node a proof for another secret or node list. The
    /// server closes without a reply.
    OtherCluster,
    /// The authentication response is malformed (`AU-4`).
    MalformedResponse,
    /// The authentication response exceeds 192 bytes (`AU-4`).
    ResponseTooLong,
    /// TLS failed (`TR-2`).
    Tls(TlsError),
    /// The client started TLS on a plaintext server (`AU-4`). Contains the error sent, which is the same as
    /// for any malformed response of that length.
    UnexpectedTls(Reason),
    /// The client did not authenticate within 10 s (`TR-7`).
    HandshakeTimedOut,
    /// The client closed the connection during the handshake (`TR-7`).
    HandshakeEnded,
    /// The input has a framing error (`FR-5`, `FR-7`, `FR-8`).
    Malformed(DecodeError),
    /// The input of a [`V3`](super::Wire::V3) client has a framing error.
    MalformedV3(v3::Malformed),
    /// An acquire has owner 0 (`FI-3`).
    ZeroOwner,
    /// A frame was not completed in time (`FR-6`).
    FrameTimedOut,
    /// The client closed its side of the connection (`TR-10`).
    Ended,
    /// The client stopped reading replies (`AD-6`).
    WriteStalled,
    /// The transport failed or was reset.
    Disconnected,
    /// Another node is the leader (`RD-1`).
    Moved,
    /// The node is inactive or shutting down (`TR-8`, `RD-1`).
    NotActive,
    /// The node knows of no leader (`RD-1`).
    NoLeader,
    /// The result of a pending request is indeterminate (`RD-1`).
    Unanswered,
    /// The input of an extended connection has a framing error (`XF-3`).
    MalformedExtended(extended::Malformed),
    /// A reload removed the client's secret.
    CredentialRemoved,
    /// A follower could not forward the connection to the leader (`XP-2`).
    ForwardingFailed,
    /// The leader closed a forwarded connection, or the leader changed (`XP-3`).
    ForwardingEnded,
    /// The connection was restricted, and a newer one needed its socket (`XC-3`).
    Evicted,
}

impl fmt::Display for CloseReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::AuthFailed => "authentication failed: wrong secret",
            Self::OtherCluster => {
                "authentication failed: wrong secret, or the client's node list differs from the cluster file"
            }
            Self::MalformedResponse => return write!(f, "malformed authentication response{PROXY_HINT}"),
            Self::ResponseTooLong => "authentication response exceeds 192 bytes",
            Self::Tls(error @ TlsError::NotTls) => return write!(f, "{error}{PROXY_HINT}"),
            Self::Tls(error) => return error.fmt(f),
            Self::UnexpectedTls(_) => "the peer speaks TLS, and the server has no certificate",
            Self::HandshakeTimedOut => "not authenticated within 10 s",
            Self::HandshakeEnded => "the client closed the connection during the handshake",
            Self::Malformed(error) => return error.fmt(f),
            Self::MalformedV3(error) => return error.fmt(f),
            Self::MalformedExtended(error) => return error.fmt(f),
            Self::CredentialRemoved => "the client's secret is no longer valid",
            Self::ForwardingFailed => "the connection could not be forwarded to the leader",
            Self::ForwardingEnded => "the forwarded connection to the leader closed",
            Self::Evicted => {
                "memory is short or max-connections is reached, and a newer connection needed the socket"
            }
            Self::ZeroOwner => "received an acquire with owner 0",
            Self::FrameTimedOut => "frame not completed within 5 s",
            Self::Ended => "the client closed the connection",
            Self::WriteStalled => "the client read no replies for 10 s",
            Self::Disconnected => "the transport failed",
            Self::Moved => "another node is the leader",
            Self::NotActive => "the node is inactive",
            Self::NoLeader => "no leader is known",
            Self::Unanswered => "a pending request has an indeterminate result",
        })
    }
}

/// The reason for a connection's next timeout.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[non_exhaustive]
pub enum TimeoutReason {
    /// The client must finish authenticating (`TR-7`).
    Handshake,
    /// The client must complete a partial frame (`FR-6`).
    Frame,
    /// The client must read some pending output (`AD-6`).
    WriteStall,
    /// The server checks again whether the client has acknowledged data (`AD-6`).
    Silence,
    /// The server is shutting down, and closes after reading the input already received (`TR-8`).
    Shutdown,
    /// The final replies must be flushed (`TR-8`, `TR-10`).
    Flush,
    /// The server stops waiting for the client to close (`TR-9`).
    Linger,
    /// The server checks whether a client with waiters has sent anything (`XF-5`, `TR-11`).
    Liveness,
}

impl CloseReason {
    /// Returns the reason in the final `E` frame of the text protocol, if one is sent.
    pub(super) const fn error(self) -> Option<Reason> {
        match self {
            Self::AuthFailed => Some(Reason::AuthFailed),
            Self::MalformedResponse | Self::ZeroOwner | Self::FrameTimedOut => Some(Reason::BadRequest),
            Self::ResponseTooLong => Some(Reason::LineTooLong),
            Self::UnexpectedTls(reason) => Some(reason),
            Self::Malformed(error) => Some(error.reason()),
            Self::MalformedExtended(error) => Some(error.reason().base()),
            Self::NotActive | Self::CredentialRemoved => Some(Reason::NotActive),
            Self::NoLeader => Some(Reason::NoLeader),
            _ => None,
        }
    }
}
