//! The keys that one token holds together.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::{InvalidKey, KeyRef};

/// The maximum number of keys that one token can hold.
pub const MAX_KEYS: usize = 16;

/// The reason a key set is invalid.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidKeys {
    /// The set is empty or has more than 16 keys.
    #[error("the set has {count} keys; use 1 to {MAX_KEYS}")]
    Count {
        /// The number of keys.
        count: usize,
    },
    /// The keys are not in strictly ascending byte order, which makes the encoding canonical.
    #[error("key {at} is out of order; sort the keys and remove duplicates")]
    Order {
        /// The zero-based index of the misplaced key.
        at: usize,
    },
    /// A key is invalid.
    #[error(transparent)]
    Key(#[from] InvalidKey),
}

/// The 1 to 16 keys of one hold, in ascending order. A single key does not allocate.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Keys<'a>(Repr<'a>);

#[derive(Clone, PartialEq, Eq, Debug)]
enum Repr<'a> {
    One(KeyRef<'a>),
    /// Two or more keys.
    Several(Box<[KeyRef<'a>]>),
}

impl<'a> Keys<'a> {
    /// Creates a set with one key.
    #[must_use]
    pub const fn one(key: KeyRef<'a>) -> Self {
        Self(Repr::One(key))
    }

    /// Creates a set of 1 to 16 keys in ascending order.
    ///
    /// # Errors
    /// Returns [`InvalidKeys::Count`] or [`InvalidKeys::Order`].
    pub fn set(keys: Vec<KeyRef<'a>>) -> Result<Self, InvalidKeys> {
        if let Some(at) = keys.array_windows().position(|[key, next]| key >= next) {
            return Err(InvalidKeys::Order { at: at + 1 });
        }
        match keys[..] {
            [key] => Ok(Self::one(key)),
            _ if (1..=MAX_KEYS).contains(&keys.len()) => Ok(Self(Repr::Several(keys.into()))),
            _ => Err(InvalidKeys::Count { count: keys.len() }),
        }
    }

    /// Returns the keys.
    #[must_use]
    pub const fn as_slice(&self) -> &[KeyRef<'a>] {
        match &self.0 {
            Repr::One(key) => core::slice::from_ref(key),
            Repr::Several(keys) => keys,
        }
    }
}
