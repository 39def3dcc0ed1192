//! A server's replies to `ping`, in any protocol.

use ticketing_proto::key::Key;
use ticketing_proto::wire::auth::{HANDSHAKE_REFUSED, Secret};

use crate::connection::{Failed, Step};
use crate::exit::{NO_SECRET, WRONG_SECRET, secret_advice};

pub(crate) enum Response {
    Granted(u64),
    Released,
    /// The node is a follower of this leader.
    Moved(String),
    /// The acquire must be sent again with this stamp (`XA-4`).
    Stale(u32),
    Held,
    Busy,
    /// The base protocol's `B`, which has several causes.
    Refused,
    NotHeld,
    WrongSecret,
    HandshakeRefused,
    Forbidden,
    StorageFailed,
    NotActive,
    NoLeader,
    TooManyConnections,
    Error(String),
    Mismatch,
}

impl Response {
    /// Describes a reply that does not complete the request.
    pub(crate) fn explain(self, secret: &Secret, key: &Key) -> Failed {
        let why = match self {
            // Authentication is not acknowledged, so a wrong secret only shows now (`AU-3`).
            Self::WrongSecret if secret.is_empty() => {
                return Failed(Step::Authenticate, NO_SECRET.to_owned());
            }
            Self::WrongSecret => {
                return Failed(Step::Authenticate, format!("{WRONG_SECRET}{}", secret_advice(secret)));
            }
            Self::HandshakeRefused => return Failed(Step::Connect, HANDSHAKE_REFUSED.to_owned()),
            Self::Forbidden => {
                let why = format!(
                    "the secret is valid, but is read-only or does not cover the key {}; pass one of its prefixes as \
                     --key-prefix, or check a read-only secret with `ticketing who`",
                    key.as_str()
                );
                return Failed(Step::Authorize, why);
            }
            Self::StorageFailed => {
                let why = "the server cannot write its state; check its disk and log";
                return Failed(Step::Persist, why.to_owned());
            }
            Self::Error(reason) => &format!("the server returned the error {reason}"),
            Self::Held => "the key is already held",
            Self::Busy => "the server is busy",
            Self::Refused => {
                "the server is busy or cannot write its state, or the secret does not cover the key (see \
                 --key-prefix)"
            }
            Self::NotHeld => "the lock was not held",
            Self::NotActive => {
                "the server is shutting down, or is waiting for leases to expire after a restart"
            }
            Self::TooManyConnections => "the leader has reached --max-connections or is short of memory",
            Self::NoLeader => "the cluster has no leader",
            Self::Moved(_) | Self::Stale(_) => "the leader has changed",
            Self::Granted(_) | Self::Released | Self::Mismatch => {
                "the server's response does not match the request"
            }
        };
        Failed(Step::Acquire, why.to_owned())
    }
}
