//! The log commands of the base protocols.

use alloc::vec::Vec;

use super::encoding::{Format, Input, Malformed, write_keys};
use crate::id::Token;
use crate::key::Keys;
use crate::limits::LeaseSecs;

const GRANT: u8 = b'G';
const RELEASE: u8 = b'R';
const EXPIRE: u8 = b'E';

/// A change to [`Holds`](super::Holds). `K` is the representation of the keys.
///
/// The encoding is the format version (u8), the kind (u8: `G`, `R` or `E`), the lease in seconds (u16) or the
/// token (u64), and the keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Command<K> {
    /// Grants the keys under the next token if all of them are free.
    Grant {
        /// The keys to acquire.
        keys: K,
        /// The lease duration. Each node times it on its own clock.
        lease: LeaseSecs,
    },
    /// Releases the hold if the token holds exactly these keys.
    Release {
        /// The keys to release.
        keys: K,
        /// The hold's token.
        token: Token,
    },
    /// Like `Release`, for an expired lease. It has no effect on a hold that has been renewed (`XR-3`).
    Expire {
        /// The keys to release.
        keys: K,
        /// The hold's token.
        token: Token,
    },
}

/// The result of applying a command. It is the same on every replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Effect {
    /// The keys were granted with this token.
    Granted(Token),
    /// Nothing changed, because this token already holds one of the keys.
    Held(Token),
    /// Nothing changed, because the tokens are exhausted (`FI-6`).
    OutOfTokens,
    /// The hold was removed.
    Ended,
    /// Nothing changed, because the token does not hold exactly these keys.
    NotCurrent,
}

impl<K> Command<K> {
    /// Returns the keys.
    #[must_use]
    pub const fn keys(&self) -> &K {
        match self {
            Self::Grant { keys, .. } | Self::Release { keys, .. } | Self::Expire { keys, .. } => keys,
        }
    }
}

impl<'a> Command<Keys<'a>> {
    /// Appends the encoded command to `out`.
    pub fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Grant { lease, .. } => {
                out.extend_from_slice(&[Format::Base as u8, GRANT]);
                out.extend_from_slice(&lease.secs().to_be_bytes());
            }
            Self::Release { token, .. } => {
                out.extend_from_slice(&[Format::Base as u8, RELEASE]);
                out.extend_from_slice(&token.value().to_be_bytes());
            }
            Self::Expire { token, .. } => {
                out.extend_from_slice(&[Format::Base as u8, EXPIRE]);
                out.extend_from_slice(&token.value().to_be_bytes());
            }
        }
        write_keys(self.keys().as_slice().iter().map(|key| key.as_bytes()), out);
    }

    /// Decodes one command and advances `bytes` past it.
    ///
    /// # Errors
    /// Returns [`Malformed`] for the first invalid field.
    #[inline]
    pub fn read(bytes: &mut &'a [u8]) -> Result<Self, Malformed> {
        let mut input = Input(bytes);
        input.version()?;
        let command = match input.array()? {
            [GRANT] => {
                let lease = input.lease()?;
                Self::Grant { keys: input.keys()?, lease }
            }
            [RELEASE] => {
                let token = input.token()?;
                Self::Release { keys: input.keys()?, token }
            }
            [EXPIRE] => {
                let token = input.token()?;
                Self::Expire { keys: input.keys()?, token }
            }
            [found] => return Err(Malformed::Op { found }),
        };
        *bytes = input.0;
        Ok(command)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::InvalidKeys;
    use crate::key::{InvalidKey, KeyRef};
    use alloc::vec;

    fn key(bytes: &[u8]) -> KeyRef<'_> {
        KeyRef::new(bytes).unwrap()
    }

    #[test]
    fn the_encoding_is_fixed() {
        let token = Token::new(0x102).unwrap();
        let several = Keys::set(vec![key(b"a"), key(b"bc")]).unwrap();
        let commands = [
            Command::Grant { keys: Keys::one(key(b"k")), lease: LeaseSecs::new(300).unwrap() },
            Command::Release { keys: Keys::one(key(b"k")), token },
            Command::Expire { keys: several, token },
        ];
        let mut encoded = Vec::new();
        commands.iter().for_each(|command| command.write(&mut encoded));
        let expected = [
            &[1, b'G', 1, 44, 1, 1, b'k'][..],
            &[1, b'R', 0, 0, 0, 0, 0, 0, 1, 2, 1, 1, b'k'],
            &[1, b'E', 0, 0, 0, 0, 0, 0, 1, 2, 2, 1, b'a', 2, b'b', b'c'],
        ];
        assert_eq!(encoded, expected.concat());
        let mut rest = &encoded[..];
        assert_eq!([0; 3].map(|_| Command::read(&mut rest).unwrap()), commands);
        assert!(rest.is_empty());
    }

    #[test]
    fn malformed_commands_are_rejected_without_consuming_input() {
        let grant = |keys: &[u8]| [&[1, b'G', 0, 1], keys].concat();
        let many: Vec<u8> = [17].into_iter().chain((b'a'..).take(17).flat_map(|key| [1, key])).collect();
        let cases = [
            (vec![2, b'G', 0, 1, 1, 1, b'k'], Malformed::Version { found: 2 }),
            (vec![1, b'X', 0, 1, 1, 1, b'k'], Malformed::Op { found: b'X' }),
            (vec![1, b'G', 0, 0, 1, 1, b'k'], Malformed::Lease),
            (vec![1, b'R', 0, 0, 0, 0, 0, 0, 0, 0, 1, 1, b'k'], Malformed::Token { token: 0 }),
            (grant(&[0]), InvalidKeys::Count { count: 0 }.into()),
            (grant(&many), InvalidKeys::Count { count: 17 }.into()),
            (grant(&[2, 1, b'b', 1, b'b']), InvalidKeys::Order { at: 1 }.into()),
            (grant(&[1, 0]), InvalidKeys::Key(InvalidKey::Empty).into()),
        ];
        for (bytes, malformed) in cases {
            let mut rest = &bytes[..];
            assert_eq!((Command::read(&mut rest), rest), (Err(malformed), &bytes[..]));
        }
        let whole = grant(&[2, 1, b'a', 2, b'b', b'c']);
        for len in 0..whole.len() {
            assert_eq!(Command::read(&mut &whole[..len]), Err(Malformed::Truncated), "{len} bytes");
        }
    }
}
