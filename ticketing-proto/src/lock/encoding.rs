//! What commands and holds have in common where they are written: all numbers are big-endian, and keys are their
//! number (u8), then each one's length (u8) and bytes.

use alloc::vec::Vec;

use super::keys::{InvalidKeys, Keys, MAX_KEYS};
use crate::id::Token;
use crate::key::KeyRef;
use crate::limits::LeaseSecs;

/// The version of both forms.
pub(super) const VERSION: u8 = 1;

/// An error decoding a [`Command`](super::Command) or [`Holds`](super::Holds).
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Malformed {
    /// The format version is not supported.
    #[error("unsupported format version {found}; this build reads version {VERSION}")]
    Version {
        /// The version found.
        found: u8,
    },
    /// The checksum does not match.
    #[error("checksum mismatch")]
    Checksum,
    /// The data is truncated.
    #[error("unexpected end of data")]
    Truncated,
    /// Extra bytes follow the data.
    #[error("{len} unexpected trailing bytes")]
    Trailing {
        /// The number of extra bytes.
        len: usize,
    },
    /// The command kind is unknown.
    #[error("unknown command {found:#04x}")]
    Op {
        /// The byte found.
        found: u8,
    },
    /// A token is 0, is not in strictly ascending order, or exceeds the last token issued.
    #[error("token {token} is out of order")]
    Token {
        /// The token found.
        token: u64,
    },
    /// A lease is out of range.
    #[error("lease out of range")]
    Lease,
    /// The key set is invalid.
    #[error(transparent)]
    Keys(#[from] InvalidKeys),
    /// Two tokens hold the same key.
    #[error("tokens {first} and {second} have the same key")]
    Twice {
        /// The token read first.
        first: Token,
        /// The token read last.
        second: Token,
    },
}

/// What has not been read yet.
pub(super) struct Input<'a>(pub(super) &'a [u8]);

impl<'a> Input<'a> {
    pub(super) fn array<const LEN: usize>(&mut self) -> Result<[u8; LEN], Malformed> {
        let (&front, rest) = self.0.split_first_chunk().ok_or(Malformed::Truncated)?;
        self.0 = rest;
        Ok(front)
    }

    pub(super) fn number(&mut self) -> Result<u64, Malformed> {
        self.array().map(u64::from_be_bytes)
    }

    pub(super) fn version(&mut self) -> Result<(), Malformed> {
        match self.array()? {
            [VERSION] => Ok(()),
            [found] => Err(Malformed::Version { found }),
        }
    }

    pub(super) fn token(&mut self) -> Result<Token, Malformed> {
        let token = self.number()?;
        Token::new(token).ok_or(Malformed::Token { token })
    }

    pub(super) fn lease(&mut self) -> Result<LeaseSecs, Malformed> {
        LeaseSecs::new(u16::from_be_bytes(self.array()?)).ok_or(Malformed::Lease)
    }

    pub(super) fn keys(&mut self) -> Result<Keys<'a>, Malformed> {
        match self.array()? {
            [1] => self.key().map(Keys::one),
            [count] if usize::from(count) <= MAX_KEYS => {
                let keys: Result<Vec<KeyRef<'a>>, Malformed> = (0..count).map(|_| self.key()).collect();
                Ok(Keys::set(keys?)?)
            }
            [count] => Err(InvalidKeys::Count { count: count.into() }.into()),
        }
    }

    /// That nothing is left.
    pub(super) const fn end(&self) -> Result<(), Malformed> {
        match self.0.len() {
            0 => Ok(()),
            len => Err(Malformed::Trailing { len }),
        }
    }

    pub(super) fn key(&mut self) -> Result<KeyRef<'a>, Malformed> {
        let [len] = self.array()?;
        let (key, rest) = self.0.split_at_checked(usize::from(len)).ok_or(Malformed::Truncated)?;
        self.0 = rest;
        KeyRef::new(key).map_err(|reason| InvalidKeys::Key(reason).into())
    }
}

/// Writes the keys of one token: 1 to 16.
pub(super) fn write_keys<'a>(keys: impl ExactSizeIterator<Item = &'a [u8]>, out: &mut Vec<u8>) {
    out.push(keys.len() as u8);
    for key in keys {
        out.push(key.len() as u8);
        out.extend_from_slice(key);
    }
}
