use alloc::vec::Vec;

use crate::id::Token;

/// The reason a request was rejected.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum ErrorCode {
    /// A key is invalid (`FI-4`).
    BadKey = 1,
    /// The lease is outside 1 to 250 s.
    BadLease = 2,
    /// The node is inactive. The request was not executed.
    NotActive = 3,
    /// No leader is known. The request was not executed.
    NoLeader = 4,
    /// The set does not have 1 to 16 keys in ascending order.
    BadKeySet = 5,
    /// The token holds other keys.
    OtherKeys = 6,
    /// The token is 0.
    BadToken = 7,
}

/// A reply or notification from the server.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reply {
    /// `A`: the lock was granted.
    Acquired {
        /// The request ID.
        id: u64,
        /// The fencing token.
        token: Token,
    },
    /// `S`: all keys of the set were granted.
    AcquiredSet {
        /// The request ID.
        id: u64,
        /// The fencing token of the whole set.
        token: Token,
    },
    /// `R`: the lock was released.
    Released {
        /// The request ID.
        id: u64,
    },
    /// `G`: the set was released.
    ReleasedSet {
        /// The request ID.
        id: u64,
    },
    /// `N`: the token does not hold the lock.
    NotHeld {
        /// The request ID.
        id: u64,
    },
    /// `T`: the wait expired. The request will never be granted (`OP-4`).
    TimedOut {
        /// The request ID.
        id: u64,
    },
    /// `B`: the server is at capacity. The request will never be granted.
    Busy {
        /// The request ID.
        id: u64,
    },
    /// `I`: the result is indeterminate (`CL-10`).
    Unknown {
        /// The request ID.
        id: u64,
    },
    /// `M`: a redirect to the leader. The request was not executed.
    Moved {
        /// The request ID.
        id: u64,
        /// The leader's node index.
        slot: u8,
    },
    /// `E`: an error.
    Error {
        /// The request ID.
        id: u64,
        /// The reason a request was rejected.
        code: ErrorCode,
    },
    /// `L`: an unsolicited notification that the leader has changed.
    LeaderChanged {
        /// The leader's node index, or 255 if unknown.
        slot: u8,
    },
}

impl Reply {
    /// Appends the frame.
    #[inline]
    pub fn encode(self, out: &mut Vec<u8>) {
        match self {
            Self::Acquired { id, token } => with_token(b'A', id, token, out),
            Self::AcquiredSet { id, token } => with_token(b'S', id, token, out),
            Self::Released { id } => plain(b'R', id, out),
            Self::ReleasedSet { id } => plain(b'G', id, out),
            Self::NotHeld { id } => plain(b'N', id, out),
            Self::TimedOut { id } => plain(b'T', id, out),
            Self::Busy { id } => plain(b'B', id, out),
            Self::Unknown { id } => plain(b'I', id, out),
            Self::Moved { id, slot } => with_byte(b'M', id, slot, out),
            Self::Error { id, code } => with_byte(b'E', id, code as u8, out),
            Self::LeaderChanged { slot } => out.extend_from_slice(&[b'L', 0, 1, slot]),
        }
    }
}

fn plain(op: u8, id: u64, out: &mut Vec<u8>) {
    let [i0, i1, i2, i3, i4, i5, i6, i7] = id.to_be_bytes();
    out.extend_from_slice(&[op, 0, 8, i0, i1, i2, i3, i4, i5, i6, i7]);
}

fn with_byte(op: u8, id: u64, byte: u8, out: &mut Vec<u8>) {
    let [i0, i1, i2, i3, i4, i5, i6, i7] = id.to_be_bytes();
    out.extend_from_slice(&[op, 0, 9, i0, i1, i2, i3, i4, i5, i6, i7, byte]);
}

#[inline]
fn with_token(op: u8, id: u64, token: Token, out: &mut Vec<u8>) {
    let [i0, i1, i2, i3, i4, i5, i6, i7] = id.to_be_bytes();
    let [t0, t1, t2, t3, t4, t5, t6, t7] = token.value().to_be_bytes();
    out.extend_from_slice(&[op, 0, 16, i0, i1, i2, i3, i4, i5, i6, i7, t0, t1, t2, t3, t4, t5, t6, t7]);
}
