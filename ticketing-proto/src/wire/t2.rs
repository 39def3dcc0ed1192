//! The server side of T2, which is the [text protocol](super) with two-byte durations. See
//! `conformance/WIRES.md`.

use super::{Direction, Frame, Release};
use crate::key::{InvalidKey, KeyRef};
use crate::limits::LeaseSecs;

/// The client-to-server direction, which carries requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FromClient {}

impl Direction for FromClient {
    fn header_len(op: u8) -> Option<usize> {
        match op {
            b'A' => Some(12),
            b'R' => Some(8),
            _ => None,
        }
    }
}

/// A request from a client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Request<'a> {
    /// `A`: acquires a lock.
    Acquire(Acquire<'a>),
    /// `R`: releases a lock.
    Release(Release<'a>),
}

/// An acquire request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Acquire<'a> {
    /// The maximum time in the queue, in seconds. 0 waits indefinitely.
    pub wait: u16,
    /// The requested lease.
    pub lease: LeaseSecs,
    /// The correlation ID, which may be 0. Repeating it retries the same acquire.
    pub owner: u64,
    /// The lock's key.
    pub key: KeyRef<'a>,
}

/// A correctly framed but invalid request, which still needs a reply.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Refused<'a> {
    /// `true` for an acquire, `false` for a release.
    pub is_acquire: bool,
    /// The owner of an acquire, or the token of a release.
    pub id: u64,
    /// The unvalidated key bytes.
    pub key: &'a [u8],
    /// The key error, or `None` if the lease is 0.
    pub fault: Option<InvalidKey>,
}

impl<'a> Request<'a> {
    /// Parses a frame from a [`Decoder<FromClient>`](super::Decoder).
    ///
    /// # Errors
    /// Returns [`Refused`] if the key or lease is invalid.
    pub fn parse(frame: Frame<'a, FromClient>) -> Result<Self, Refused<'a>> {
        let refused = |is_acquire, id, fault| Refused { is_acquire, id, key: frame.body, fault };
        match *frame.header {
            [w0, w1, l0, l1, o0, o1, o2, o3, o4, o5, o6, o7] => {
                let owner = u64::from_be_bytes([o0, o1, o2, o3, o4, o5, o6, o7]);
                let lease = LeaseSecs::new(u16::from_be_bytes([l0, l1]));
                let lease = lease.ok_or_else(|| refused(true, owner, None))?;
                let key = frame.key().map_err(|fault| refused(true, owner, Some(fault)))?;
                Ok(Self::Acquire(Acquire { wait: u16::from_be_bytes([w0, w1]), lease, owner, key }))
            }
            [t0, t1, t2, t3, t4, t5, t6, t7] => {
                let token = u64::from_be_bytes([t0, t1, t2, t3, t4, t5, t6, t7]);
                let key = frame.key().map_err(|fault| refused(false, token, Some(fault)))?;
                Ok(Self::Release(Release { token, key }))
            }
            _ => unreachable!("T2 request headers have 12 or 8 bytes"),
        }
    }
}
