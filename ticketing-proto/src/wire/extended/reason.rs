use core::fmt;

use crate::wire::Reason as Base;

/// The reason in an `E` frame (`XF-2`, `XF-3`).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[non_exhaustive]
pub enum Reason {
    /// The request ID is 0.
    BadRequestId,
    /// The lease is outside 1 to 250 s.
    BadLease,
    /// The label is too long or is not UTF-8.
    BadLabel,
    /// A key is invalid (`FI-4`).
    BadKey,
    /// The key set is empty, too large or not in ascending order.
    BadKeys,
    /// The request ID belongs to a waiter or hold with other keys.
    RequestMismatch,
    /// The connection's credential does not cover every key involved.
    Forbidden,
    /// The node is not serving, or is shutting down.
    NotActive,
    /// The node knows no leader.
    NoLeader,
    /// The secret is wrong.
    AuthFailed,
    /// The op is unknown.
    BadOp,
    /// The body exceeds [`MAX_BODY_LEN`](super::MAX_BODY_LEN).
    FrameTooLong,
    /// The frame is malformed, truncated or stalled.
    BadRequest,
    /// A reason that this version does not know. A client treats it as a rejection.
    Unknown,
    /// The server cannot write its state. The request had no effect.
    StorageFailed,
    /// The limit is 0, or is above 1 for a key set (`SH-12`).
    BadLimit,
    /// The connection is over the connection limit, and can only renew and release (`XC-2`).
    TooManyConnections,
    /// The number or the time of an advance is above 2^53 − 1 (`CP-8`).
    BadNumber,
    /// The hold of an advance has a limit above 1, or several keys (`CP-2`).
    NotExclusive,
    /// The server has no state directory, so it cannot store checkpoints (`CP-3`).
    NoStateDir,
    /// The key has no checkpoint, and the server is at its limit (`CP-5`).
    TooManyCheckpoints,
    /// The credential has used up its share of the finished request ids (`XO-4`).
    Throttled,
    /// The result or the reason of a report is invalid (`JB-16`).
    BadResult,
}

impl Reason {
    const KNOWN: [Self; 22] = [
        Self::BadRequestId,
        Self::BadLease,
        Self::BadLabel,
        Self::BadKey,
        Self::BadKeys,
        Self::RequestMismatch,
        Self::Forbidden,
        Self::NotActive,
        Self::NoLeader,
        Self::AuthFailed,
        Self::BadOp,
        Self::FrameTooLong,
        Self::BadRequest,
        Self::StorageFailed,
        Self::BadLimit,
        Self::TooManyConnections,
        Self::BadNumber,
        Self::NotExclusive,
        Self::NoStateDir,
        Self::TooManyCheckpoints,
        Self::Throttled,
        Self::BadResult,
    ];

    /// Returns the reason as sent on the wire.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::BadRequestId => "bad_request_id",
            Self::BadLease => "bad_lease",
            Self::BadLabel => "bad_label",
            Self::BadKey => "bad_key",
            Self::BadKeys => "bad_keys",
            Self::RequestMismatch => "request_mismatch",
            Self::Forbidden => "forbidden",
            Self::NotActive => "not_active",
            Self::NoLeader => "no_leader",
            Self::AuthFailed => "auth_failed",
            Self::BadOp => "bad_op",
            Self::FrameTooLong => "frame_too_long",
            Self::BadRequest => "bad_request",
            Self::StorageFailed => "storage_failed",
            Self::BadLimit => "bad_limit",
            Self::TooManyConnections => "too_many_connections",
            Self::BadNumber => "bad_number",
            Self::NotExclusive => "not_exclusive",
            Self::NoStateDir => "no_state_dir",
            Self::TooManyCheckpoints => "too_many_checkpoints",
            Self::Throttled => "throttled",
            Self::BadResult => "bad_result",
            Self::Unknown => "unknown",
        }
    }

    /// Returns the closest reason of the base protocol.
    pub(crate) const fn base(self) -> Base {
        match self {
            Self::BadLease => Base::BadLease,
            Self::BadKey | Self::BadKeys => Base::BadKey,
            Self::NotActive | Self::TooManyConnections => Base::NotActive,
            Self::NoLeader => Base::NoLeader,
            Self::AuthFailed => Base::AuthFailed,
            Self::BadOp => Base::BadOp,
            Self::FrameTooLong => Base::LineTooLong,
            _ => Base::BadRequest,
        }
    }

    /// Parses a reason.
    #[must_use]
    pub fn from_bytes(text: &[u8]) -> Self {
        Self::KNOWN.into_iter().find(|reason| reason.as_str().as_bytes() == text).unwrap_or(Self::Unknown)
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}
