use alloc::vec::Vec;

use super::{ErrorCode, Frame, Malformed};
use crate::key::{KeyRef, MAX_KEYS};
use crate::limits::{Lease, Wait};

/// A request from a client.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Request<'a> {
    /// `A`: acquires a lock.
    Acquire(Acquire<KeyRef<'a>>),
    /// `R`: releases a lock.
    Release(Release<KeyRef<'a>>),
    /// `S`: acquires up to 16 keys, listed in the order received.
    AcquireSet(Acquire<Vec<KeyRef<'a>>>),
    /// `G`: releases a set of keys.
    ReleaseSet(Release<Vec<KeyRef<'a>>>),
}

/// An acquire request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Acquire<K> {
    /// The nonzero request ID, echoed in the reply.
    pub id: u64,
    /// The maximum time in the queue.
    pub wait: Wait,
    /// The requested lease.
    pub lease: Lease,
    /// The keys to acquire.
    pub keys: K,
}

/// A release request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Release<K> {
    /// The nonzero request ID, echoed in the reply.
    pub id: u64,
    /// The nonzero fencing token.
    pub token: u64,
    /// The keys to release.
    pub keys: K,
}

/// A correctly framed but invalid request, which still needs a reply.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Refused {
    /// The request ID.
    pub id: u64,
    /// The reason a request was rejected.
    pub code: ErrorCode,
}

impl<'a> Request<'a> {
    /// Parses a frame, validating the fields in order and the keys last. An invalid field yields
    /// `Ok(Err(_))`.
    ///
    /// # Errors
    /// Returns [`Malformed`] if no reply is possible.
    #[inline]
    pub fn parse(frame: Frame<'a>) -> Result<Result<Self, Refused>, Malformed> {
        let (id, fields) = word(frame.body);
        if id == 0 {
            return Err(Malformed::ZeroId);
        }
        let request = match frame.op {
            b'A' => acquire(id, fields, key).map(Self::Acquire),
            b'R' => release(id, fields, key).map(Self::Release),
            b'S' => acquire(id, fields, key_set).map(Self::AcquireSet),
            _ => release(id, fields, key_set).map(Self::ReleaseSet),
        };
        Ok(request.map_err(|code| Refused { id, code }))
    }
}

type Read<'a, K> = fn(&'a [u8]) -> Result<K, ErrorCode>;

#[inline]
fn acquire<'a, K>(id: u64, fields: &'a [u8], keys: Read<'a, K>) -> Result<Acquire<K>, ErrorCode> {
    let (&[wait, lease], rest) = fields.split_first_chunk().unwrap_or((&[0; 2], &[]));
    let lease = Lease::from_secs(lease).ok_or(ErrorCode::BadLease)?;
    Ok(Acquire { id, wait: Wait::from_secs(wait), lease, keys: keys(rest)? })
}

#[inline]
fn release<'a, K>(id: u64, fields: &'a [u8], keys: Read<'a, K>) -> Result<Release<K>, ErrorCode> {
    let (token, rest) = word(fields);
    if token == 0 {
        return Err(ErrorCode::BadToken);
    }
    Ok(Release { id, token, keys: keys(rest)? })
}

/// Splits off a big-endian `u64`. The decoder guarantees that eight bytes are present.
#[inline]
fn word(bytes: &[u8]) -> (u64, &[u8]) {
    let (word, rest) = bytes.split_first_chunk().unwrap_or((&[0; 8], &[]));
    (u64::from_be_bytes(*word), rest)
}

fn key(bytes: &[u8]) -> Result<KeyRef<'_>, ErrorCode> {
    KeyRef::new(bytes).map_err(|_| ErrorCode::BadKey)
}

/// Parses a count followed by that many length-prefixed keys.
fn key_set(bytes: &[u8]) -> Result<Vec<KeyRef<'_>>, ErrorCode> {
    let (&count, mut rest) = bytes.split_first().ok_or(ErrorCode::BadKeySet)?;
    let count = usize::from(count);
    if !(1..=MAX_KEYS).contains(&count) {
        return Err(ErrorCode::BadKeySet);
    }
    let mut keys = Vec::with_capacity(count);
    for _ in 0..count {
        let (&len, tail) = rest.split_first().ok_or(ErrorCode::BadKeySet)?;
        let (name, tail) = tail.split_at_checked(len.into()).ok_or(ErrorCode::BadKeySet)?;
        keys.push(key(name)?);
        rest = tail;
    }
    if rest.is_empty() { Ok(keys) } else { Err(ErrorCode::BadKeySet) }
}
