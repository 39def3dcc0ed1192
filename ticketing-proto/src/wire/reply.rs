use alloc::vec::Vec;

use super::frame::encode;
use super::{Frame, FromServer, Reason};
use crate::address::HostPort;
use crate::id::{Owner, Token};
use crate::key::{InvalidKey, KeyRef};

/// A reply or notification from the server.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reply<'a> {
    /// `A`: the lock was granted.
    Acquired {
        /// The fencing token.
        token: Token,
        /// The owner ID from the request.
        owner: Owner,
        /// The key from the request.
        key: KeyRef<'a>,
    },
    /// `T`: the wait expired. The request will never be granted (`OP-4`).
    TimedOut {
        /// The owner ID from the request.
        owner: Owner,
        /// The key from the request.
        key: KeyRef<'a>,
    },
    /// `B`: the server is at capacity. The request will never be granted.
    Busy {
        /// The owner ID from the request.
        owner: Owner,
        /// The key from the request.
        key: KeyRef<'a>,
    },
    /// `R`: the lock was released.
    Released {
        /// The token from the request.
        token: u64,
        /// The key from the request.
        key: KeyRef<'a>,
    },
    /// `N`: the token does not hold the lock.
    NotHeld {
        /// The token from the request.
        token: u64,
        /// The key from the request.
        key: KeyRef<'a>,
    },
    /// `M`: a redirect to the leader (`RD-1`).
    Moved {
        /// The leader's `host:port`.
        leader: &'a str,
    },
    /// `L`: the leader has changed (`RD-3`).
    LeaderChanged {
        /// The leader's `host:port`, or `None` if no leader is known.
        leader: Option<&'a str>,
    },
    /// `E`: an error.
    Error(Reason),
}

/// The reason a correctly framed reply is invalid (`FR-10`).
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MalformedReply {
    /// A grant or a successful release has token 0.
    #[error("invalid token 0; tokens start at 1")]
    ZeroToken,
    /// An owner of 0.
    #[error("invalid owner 0; owners start at 1")]
    ZeroOwner,
    /// A key is invalid.
    #[error(transparent)]
    BadKey(#[from] InvalidKey),
    /// The body of an `M` or `L` is not an address.
    #[error("the leader address is not host:port")]
    BadAddress,
    /// The body of an `E` is none of the eight reasons.
    #[error("unknown reason in an error frame")]
    UnknownReason,
}

impl<'a> Reply<'a> {
    /// Parses a frame from a [`Decoder<FromServer>`](super::Decoder).
    ///
    /// # Errors
    /// Returns [`MalformedReply`] if a field is invalid.
    pub fn parse(frame: Frame<'a, FromServer>) -> Result<Self, MalformedReply> {
        let body = frame.body;
        let owner = |value| Owner::new(value).ok_or(MalformedReply::ZeroOwner);
        match (frame.op, header_words(frame.header)) {
            (b'A', [token, asked]) => Ok(Self::Acquired {
                token: Token::new(token).ok_or(MalformedReply::ZeroToken)?,
                owner: owner(asked)?,
                key: frame.key()?,
            }),
            (b'T', [asked, _]) => Ok(Self::TimedOut { owner: owner(asked)?, key: frame.key()? }),
            (b'B', [asked, _]) => Ok(Self::Busy { owner: owner(asked)?, key: frame.key()? }),
            (b'R', [0, _]) => Err(MalformedReply::ZeroToken),
            (b'R', [token, _]) => Ok(Self::Released { token, key: frame.key()? }),
            (b'N', [token, _]) => Ok(Self::NotHeld { token, key: frame.key()? }),
            (b'M', _) => Ok(Self::Moved { leader: address(body)? }),
            (b'L', _) if body.is_empty() => Ok(Self::LeaderChanged { leader: None }),
            (b'L', _) => Ok(Self::LeaderChanged { leader: Some(address(body)?) }),
            (b'E', _) => Reason::from_bytes(body).map(Self::Error).ok_or(MalformedReply::UnknownReason),
            _ => unreachable!("the decoder rejects other ops"),
        }
    }

    /// Returns the token and owner of a grant, even if its key is invalid. Returns `None` for other frames,
    /// or if either value is 0.
    #[must_use]
    pub fn grant_of(frame: Frame<'a, FromServer>) -> Option<(Token, Owner)> {
        let [token, owner] = header_words(frame.header);
        if frame.op == b'A' { Token::new(token).zip(Owner::new(owner)) } else { None }
    }

    /// Appends the frame.
    #[inline]
    pub fn encode(&self, out: &mut Vec<u8>) {
        match *self {
            Self::Acquired { token, owner, key } => acquired(token, owner.value(), key.as_bytes(), out),
            Self::TimedOut { owner, key } => timed_out(owner.value(), key.as_bytes(), out),
            Self::Busy { owner, key } => busy(owner.value(), key.as_bytes(), out),
            Self::Released { token, key } => released(token, key.as_bytes(), out),
            Self::NotHeld { token, key } => not_held(token, key.as_bytes(), out),
            Self::Moved { leader } => encode(out, *b"M", leader.as_bytes()),
            Self::LeaderChanged { leader } => encode(out, *b"L", leader.unwrap_or_default().as_bytes()),
            Self::Error(reason) => encode(out, *b"E", reason.as_str().as_bytes()),
        }
    }
}

/// Appends an `A` frame. These encoders take unvalidated fields, because T2 allows owner 0.
#[cfg_attr(not(ticketing_small), inline(always))]
pub(crate) fn acquired(token: Token, owner: u64, key: &[u8], out: &mut Vec<u8>) {
    let [t0, t1, t2, t3, t4, t5, t6, t7] = token.value().to_be_bytes();
    let [o0, o1, o2, o3, o4, o5, o6, o7] = owner.to_be_bytes();
    let header = [b'A', t0, t1, t2, t3, t4, t5, t6, t7, o0, o1, o2, o3, o4, o5, o6, o7];
    encode(out, header, key);
}

/// Appends a `T`.
pub(crate) fn timed_out(owner: u64, key: &[u8], out: &mut Vec<u8>) {
    encode_with_word(out, b'T', owner, key);
}

/// Appends a `B`.
pub(crate) fn busy(owner: u64, key: &[u8], out: &mut Vec<u8>) {
    encode_with_word(out, b'B', owner, key);
}

/// Appends an `R`.
#[cfg_attr(not(ticketing_small), inline(always))]
pub(crate) fn released(token: u64, key: &[u8], out: &mut Vec<u8>) {
    encode_with_word(out, b'R', token, key);
}

/// Appends an `N`.
pub(crate) fn not_held(token: u64, key: &[u8], out: &mut Vec<u8>) {
    encode_with_word(out, b'N', token, key);
}

#[inline]
fn encode_with_word(out: &mut Vec<u8>, op: u8, word: u64, key: &[u8]) {
    let [w0, w1, w2, w3, w4, w5, w6, w7] = word.to_be_bytes();
    encode(out, [op, w0, w1, w2, w3, w4, w5, w6, w7], key);
}

/// Reads the header as two big-endian words. A missing word is 0.
fn header_words(header: &[u8]) -> [u64; 2] {
    let mut words = header.as_chunks().0.iter().copied().map(u64::from_be_bytes);
    [words.next().unwrap_or(0), words.next().unwrap_or(0)]
}

fn address(body: &[u8]) -> Result<&str, MalformedReply> {
    let text = core::str::from_utf8(body).map_err(|_| MalformedReply::BadAddress)?;
    if is_address(text) { Ok(text) } else { Err(MalformedReply::BadAddress) }
}

/// Returns whether `text` is a valid `host:port` for `M` and `L` frames (`CC-2`).
///
/// The host has no spaces or control characters, and an IPv6 literal is bracketed. The port is a decimal from
/// 1 to 65535. The total length is at most 191 bytes.
#[must_use]
pub fn is_address(text: &str) -> bool {
    let Some(HostPort { host, is_bracketed, port }) = HostPort::split(text) else { return false };
    let host_is_plain = !host.is_empty() && host.contains(':') == is_bracketed && !host.contains(['[', ']']);
    text.len() < crate::limits::MAX_FRAME_LEN
        && host_is_plain
        && !host.contains(|letter: char| letter.is_whitespace() || letter.is_control())
        && port.bytes().all(|digit| digit.is_ascii_digit())
        && port.parse::<u16>().is_ok_and(|port| port != 0)
}
