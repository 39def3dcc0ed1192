use alloc::vec::Vec;

use super::frame::encode;
use super::{DecodeError, Frame, FromClient, Reason};
use crate::id::Owner;
use crate::key::{InvalidKey, KeyRef};
use crate::limits::{Lease, Wait};

/// A request from a client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub enum Request<'a> {
    /// `A`: acquires a lock.
    Acquire(Acquire<'a>),
    /// `R`: releases a lock.
    Release(Release<'a>),
}

/// An acquire request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct Acquire<'a> {
    /// The maximum time in the queue.
    pub wait: Wait,
    /// The requested lease.
    pub lease: Lease,
    /// The correlation ID, echoed in the reply.
    pub owner: Owner,
    /// The lock's key.
    pub key: KeyRef<'a>,
}

/// A release request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct Release<'a> {
    /// The token as received. It may be 0, which matches no hold (`OP-5`).
    pub token: u64,
    /// The lock's key.
    pub key: KeyRef<'a>,
}

/// The reason a correctly framed request is invalid. Fields are checked in variant order (`ER`).
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RequestError {
    /// The owner is 0 (`FI-3`). The server closes the connection.
    #[error("invalid owner 0; owners start at 1")]
    ZeroOwner,
    /// The lease is out of range (`FI-2`). The connection stays open.
    #[error("invalid lease of {secs} s; use 1 to 250 s")]
    BadLease {
        /// The requested lease in seconds.
        secs: u8,
    },
    /// The key is invalid (`FI-4`). The connection stays open.
    #[error(transparent)]
    BadKey(#[from] InvalidKey),
}

impl RequestError {
    /// Returns the error that the server sends.
    #[must_use]
    pub const fn reason(self) -> Reason {
        match self {
            Self::ZeroOwner => Reason::BadRequest,
            Self::BadLease { .. } => Reason::BadLease,
            Self::BadKey(_) => Reason::BadKey,
        }
    }

    /// Returns whether the server closes the connection (`FR-9`).
    #[must_use]
    pub const fn is_fatal(self) -> bool {
        matches!(self, Self::ZeroOwner)
    }
}

impl DecodeError {
    /// Returns the error that the server sends before closing the connection (`FR-9`).
    #[must_use]
    pub const fn reason(self) -> Reason {
        match self {
            Self::UnknownOp { .. } => Reason::BadOp,
            Self::LineTooLong => Reason::LineTooLong,
            Self::Truncated { .. } => Reason::BadRequest,
        }
    }
}

impl<'a> Request<'a> {
    /// Parses a frame from a [`Decoder<FromClient>`](super::Decoder).
    ///
    /// # Errors
    /// Returns the first [`RequestError`] that applies.
    #[cfg_attr(not(ticketing_small), inline(always))]
    pub fn parse(frame: Frame<'a, FromClient>) -> Result<Self, RequestError> {
        match *frame.header {
            [wait, lease, o0, o1, o2, o3, o4, o5, o6, o7] => {
                let owner = u64::from_be_bytes([o0, o1, o2, o3, o4, o5, o6, o7]);
                Ok(Self::Acquire(Acquire {
                    owner: Owner::new(owner).ok_or(RequestError::ZeroOwner)?,
                    lease: Lease::from_secs(lease).ok_or(RequestError::BadLease { secs: lease })?,
                    wait: Wait::from_secs(wait),
                    key: frame.key()?,
                }))
            }
            [t0, t1, t2, t3, t4, t5, t6, t7] => Ok(Self::Release(Release {
                token: u64::from_be_bytes([t0, t1, t2, t3, t4, t5, t6, t7]),
                key: frame.key()?,
            })),
            _ => unreachable!("request headers have 10 or 8 bytes"),
        }
    }

    /// Appends the frame.
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Acquire(Acquire { wait, lease, owner, key }) => {
                let [o0, o1, o2, o3, o4, o5, o6, o7] = owner.value().to_be_bytes();
                let header = [b'A', wait.secs(), lease.secs(), o0, o1, o2, o3, o4, o5, o6, o7];
                encode(out, header, key.as_bytes());
            }
            Self::Release(Release { token, key }) => {
                let [t0, t1, t2, t3, t4, t5, t6, t7] = token.to_be_bytes();
                encode(out, [b'R', t0, t1, t2, t3, t4, t5, t6, t7], key.as_bytes());
            }
        }
    }
}
