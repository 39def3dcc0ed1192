//! Validated lock names.

use alloc::boxed::Box;
use core::fmt;

use crate::scan;

mod set;

pub use set::{InvalidKeys, Keys, MAX_KEYS};

/// The maximum key length in bytes (`FI-4`).
pub const MAX_KEY_LEN: usize = 128;

/// Keys of up to this many bytes are stored without an allocation.
const INLINE: usize = 22;

/// The reason a key is invalid (`FI-4`, `CK-1`).
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidKey {
    /// The key is empty.
    #[error("the key is empty; use 1 to {MAX_KEY_LEN} bytes")]
    Empty,
    /// The key is longer than [`MAX_KEY_LEN`] bytes.
    #[error("the key has {len} bytes; use 1 to {MAX_KEY_LEN} bytes of UTF-8")]
    TooLong {
        /// The length in bytes.
        len: usize,
    },
    /// The key contains a space (U+0020).
    #[error("the key has a space at byte {at}; remove or replace it")]
    Space {
        /// The offset in bytes.
        at: usize,
    },
    /// The key contains a line feed (U+000A).
    #[error("the key has a line feed at byte {at}; remove or replace it")]
    LineFeed {
        /// The offset in bytes.
        at: usize,
    },
    /// The key contains a carriage return (U+000D). Clients reject it because a stray one would silently name
    /// a different lock (`FI-5`).
    #[error("the key has a carriage return at byte {at}; remove or replace it")]
    CarriageReturn {
        /// The offset in bytes.
        at: usize,
    },
    /// The key is not valid UTF-8.
    #[error("the key is not valid UTF-8 at byte {at}")]
    NotUtf8 {
        /// The offset of the first invalid byte.
        at: usize,
    },
}

/// A borrowed key: 1 to 128 bytes of UTF-8 without space or LF (`FI-4`), compared byte for byte.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyRef<'a>(
    /// Validated as UTF-8 on construction, so comparing and copying need no check.
    &'a [u8],
);

impl<'a> KeyRef<'a> {
    /// Validates a key by the server's rules, which allow carriage returns (`FI-4`).
    ///
    /// # Errors
    /// Returns [`InvalidKey`] with the violated rule.
    pub fn new(bytes: &'a [u8]) -> Result<Self, InvalidKey> {
        Self::new_scanned(bytes, scan::first_non_plain(bytes).is_none())
    }

    /// Like [`new`](Self::new), for scanned bytes. `is_plain` means that [`scan::first_non_plain`] found
    /// nothing.
    #[inline]
    pub(crate) fn new_scanned(bytes: &'a [u8], is_plain: bool) -> Result<Self, InvalidKey> {
        if is_plain && (1..=MAX_KEY_LEN).contains(&bytes.len()) {
            Ok(Self(bytes))
        } else {
            Self::validate(bytes)
        }
    }

    fn validate(bytes: &'a [u8]) -> Result<Self, InvalidKey> {
        if bytes.is_empty() {
            return Err(InvalidKey::Empty);
        }
        if bytes.len() > MAX_KEY_LEN {
            return Err(InvalidKey::TooLong { len: bytes.len() });
        }
        for (at, &byte) in bytes.iter().enumerate() {
            match byte {
                b' ' => return Err(InvalidKey::Space { at }),
                b'\n' => return Err(InvalidKey::LineFeed { at }),
                _ => {}
            }
        }
        match core::str::from_utf8(bytes) {
            Ok(_) => Ok(Self(bytes)),
            Err(error) => Err(InvalidKey::NotUtf8 { at: error.valid_up_to() }),
        }
    }

    /// Like [`new`](Self::new), but also rejects carriage returns, as clients must (`CK-1`).
    ///
    /// # Errors
    /// Returns [`InvalidKey`] with the violated rule.
    pub fn for_client(text: &'a str) -> Result<Self, InvalidKey> {
        let key = Self::new(text.as_bytes())?;
        match scan::position(text.as_bytes(), b'\r') {
            Some(at) => Err(InvalidKey::CarriageReturn { at }),
            None => Ok(key),
        }
    }

    /// Returns the key as a string. This checks UTF-8 again; [`as_bytes`](Self::as_bytes) does not.
    ///
    /// # Panics
    /// Never, because the key was validated on construction.
    #[must_use]
    pub fn as_str(self) -> &'a str {
        core::str::from_utf8(self.0).expect("keys are validated on construction")
    }

    /// Returns the key's bytes.
    #[must_use]
    #[inline]
    pub const fn as_bytes(self) -> &'a [u8] {
        self.0
    }

    /// Returns an owned copy. Allocates for keys longer than 22 bytes.
    #[must_use]
    #[inline]
    pub fn to_key(self) -> Key {
        let bytes = self.as_bytes();
        let mut inline = [0; INLINE];
        match inline.get_mut(..bytes.len()) {
            Some(dest) => {
                dest.copy_from_slice(bytes);
                Key(Repr::Inline { len: bytes.len() as u8, bytes: inline })
            }
            None => Key(Repr::Boxed(Box::from(bytes))),
        }
    }
}

impl fmt::Debug for KeyRef<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.as_str().fmt(f)
    }
}

/// An owned key. It occupies 24 bytes and stores keys of up to 22 bytes inline.
#[derive(Clone)]
pub struct Key(Repr);

#[derive(Clone)]
enum Repr {
    Inline { len: u8, bytes: [u8; INLINE] },
    Boxed(Box<[u8]>),
}

impl Key {
    /// Validates a key like [`KeyRef::new`] and copies it.
    ///
    /// # Errors
    /// Returns [`InvalidKey`] with the violated rule.
    pub fn new(bytes: &[u8]) -> Result<Self, InvalidKey> {
        KeyRef::new(bytes).map(KeyRef::to_key)
    }

    /// Returns the key's bytes.
    #[must_use]
    #[inline]
    pub fn as_bytes(&self) -> &[u8] {
        match &self.0 {
            Repr::Inline { len, bytes } => bytes.get(..usize::from(*len)).unwrap_or(bytes),
            Repr::Boxed(bytes) => bytes,
        }
    }

    /// Borrows the key.
    #[must_use]
    pub fn as_key_ref(&self) -> KeyRef<'_> {
        KeyRef(self.as_bytes())
    }

    /// Returns the key as a string. This checks UTF-8 again; [`as_bytes`](Self::as_bytes) does not.
    ///
    /// # Panics
    /// Never, because the key was validated on construction.
    #[must_use]
    pub fn as_str(&self) -> &str {
        self.as_key_ref().as_str()
    }
}

impl PartialEq for Key {
    fn eq(&self, other: &Self) -> bool {
        self.as_bytes() == other.as_bytes()
    }
}

impl Eq for Key {}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Self) -> Option<core::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Key {
    fn cmp(&self, other: &Self) -> core::cmp::Ordering {
        self.as_bytes().cmp(other.as_bytes())
    }
}

impl core::hash::Hash for Key {
    fn hash<H: core::hash::Hasher>(&self, state: &mut H) {
        self.as_bytes().hash(state);
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.as_key_ref().fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::String;

    #[test]
    fn a_key_has_1_to_128_bytes_not_characters() {
        assert_eq!(KeyRef::new(b""), Err(InvalidKey::Empty));
        assert!(KeyRef::new(&[b'x'; 128]).is_ok());
        assert_eq!(KeyRef::new(&[b'x'; 129]), Err(InvalidKey::TooLong { len: 129 }));
        let korean: String = core::iter::repeat_n('열', 42).collect();
        assert!(KeyRef::new(korean.as_bytes()).is_ok());
        let korean: String = core::iter::repeat_n('열', 43).collect();
        assert_eq!(KeyRef::new(korean.as_bytes()), Err(InvalidKey::TooLong { len: 129 }));
    }

    #[test]
    fn only_space_and_line_feed_are_rejected() {
        assert_eq!(KeyRef::new(b"a b"), Err(InvalidKey::Space { at: 1 }));
        assert_eq!(KeyRef::new(b"ab\n"), Err(InvalidKey::LineFeed { at: 2 }));
        for legal in ["\0", "\r", "\t", "\u{a0}", "\u{feff}k", "e\u{301}", "\u{202e}"] {
            assert_eq!(KeyRef::new(legal.as_bytes()).map(KeyRef::as_str), Ok(legal));
        }
    }

    #[test]
    fn a_client_refuses_a_carriage_return() {
        assert_eq!(KeyRef::for_client("k\r"), Err(InvalidKey::CarriageReturn { at: 1 }));
        assert!(KeyRef::for_client("k").is_ok());
    }

    #[test]
    fn invalid_utf8_is_rejected_with_its_offset() {
        assert_eq!(KeyRef::new(b"k\xed\xa0\x80"), Err(InvalidKey::NotUtf8 { at: 1 }));
    }

    #[test]
    fn short_and_long_keys_keep_their_bytes() {
        assert_eq!(size_of::<Key>(), 24);
        assert_eq!(size_of::<Option<Key>>(), 24);
        for len in [1, 21, 22, 23, 128] {
            let bytes = alloc::vec![b'x'; len];
            let key = Key::new(&bytes).expect("a legal key");
            assert_eq!(key.as_bytes(), bytes);
            assert_eq!(key.clone(), key);
            assert_eq!(key.as_key_ref().to_key(), key);
        }
    }
}
