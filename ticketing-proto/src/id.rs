//! Identifiers for holds, requests and connections.

use alloc::string::String;
use core::fmt;
use core::num::NonZeroU64;
use core::str::FromStr;

/// A fencing token (`FI-6`): never 0, and greater than every token granted before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct Token(NonZeroU64);

impl Token {
    /// Creates a token, or returns `None` for 0.
    #[must_use]
    pub const fn new(value: u64) -> Option<Self> {
        match NonZeroU64::new(value) {
            Some(value) => Some(Self(value)),
            None => None,
        }
    }

    /// Returns the numeric value.
    #[must_use]
    pub const fn value(self) -> u64 {
        self.0.get()
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The nonzero, client-chosen correlation ID of an acquire (`FI-3`). It confers no rights over the lock.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct Owner(NonZeroU64);

impl Owner {
    /// The lowest owner ID.
    pub const FIRST: Self = Self(NonZeroU64::MIN);

    /// Returns the next owner ID, or `None` on overflow (`CO-1`).
    #[must_use]
    pub const fn next(self) -> Option<Self> {
        match self.0.checked_add(1) {
            Some(next) => Some(Self(next)),
            None => None,
        }
    }

    /// Creates an owner ID, or returns `None` for 0.
    #[must_use]
    pub const fn new(value: u64) -> Option<Self> {
        match NonZeroU64::new(value) {
            Some(value) => Some(Self(value)),
            None => None,
        }
    }

    /// Returns the numeric value.
    #[must_use]
    pub const fn value(self) -> u64 {
        self.0.get()
    }
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Identifies a connection. A server or client never reuses an ID.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct ConnectionId(u64);

impl ConnectionId {
    /// Creates an ID. Callers that assign their own IDs must not reuse a number.
    #[must_use]
    pub const fn new(number: u64) -> Self {
        Self(number)
    }

    /// Returns the numeric value.
    #[must_use]
    pub const fn value(self) -> u64 {
        self.0
    }
}

impl fmt::Display for ConnectionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The random 128-bit ID of a resumable acquire (`XA-1`). It is never 0.
///
/// The ID authorizes renewal and cancellation, so `Debug` hides it and there is no `Display`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId([u8; 16]);

impl RequestId {
    /// Creates an ID, or returns `None` if all bytes are 0.
    #[must_use]
    pub const fn from_bytes(bytes: [u8; 16]) -> Option<Self> {
        if u128::from_ne_bytes(bytes) == 0 { None } else { Some(Self(bytes)) }
    }

    /// Returns the raw bytes. Keep them out of logs, metrics and process arguments.
    #[must_use]
    pub const fn expose(self) -> [u8; 16] {
        self.0
    }

    /// Returns the ID as 32 lowercase hexadecimal digits, which [`str::parse`] accepts.
    #[must_use]
    pub fn expose_hex(self) -> String {
        alloc::format!("{:032x}", u128::from_be_bytes(self.0))
    }

    /// Returns the ID in the hyphenated form of a UUID, which [`str::parse`] accepts.
    #[must_use]
    pub fn expose_uuid(self) -> String {
        let mut text = self.expose_hex();
        for at in UUID_HYPHENS {
            text.insert(at, '-');
        }
        text
    }
}

const UUID_HYPHENS: [usize; 4] = [8, 13, 18, 23];

impl FromStr for RequestId {
    type Err = InvalidRequestId;

    /// Parses 32 hexadecimal digits or a hyphenated UUID, in either case.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let hyphens: &[usize] = match text.len() {
            32 => &[],
            36 if UUID_HYPHENS.iter().all(|&at| text.as_bytes()[at] == b'-') => &UUID_HYPHENS,
            _ => return Err(InvalidRequestId::Syntax),
        };
        let mut value = 0_u128;
        for (_, digit) in text.char_indices().filter(|(at, _)| !hyphens.contains(at)) {
            value = value << 4 | u128::from(digit.to_digit(16).ok_or(InvalidRequestId::Syntax)?);
        }
        Self::from_bytes(value.to_be_bytes()).ok_or(InvalidRequestId::Zero)
    }
}

impl fmt::Debug for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RequestId(hidden)")
    }
}

/// The reason a text is not a [`RequestId`]. The message never includes the text.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidRequestId {
    /// The text is neither a UUID nor 32 hexadecimal digits.
    #[error("the request id is malformed; use a UUID or 32 hexadecimal digits")]
    Syntax,
    /// All digits are 0.
    #[error("the request id is 0; use a random UUID")]
    Zero,
}

/// A waiter's position in the total order that spans leaders (`XA-7`). Lower positions are granted first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct Position {
    /// The leader epoch or process run in which the waiter first queued.
    pub epoch: u64,
    /// The arrival number within the epoch.
    pub sequence: u64,
}

impl Position {
    /// Creates a position.
    #[must_use]
    pub const fn new(epoch: u64, sequence: u64) -> Self {
        Self { epoch, sequence }
    }

    /// Decodes a position.
    #[must_use]
    pub const fn from_bytes(bytes: [u8; 16]) -> Self {
        let value = u128::from_be_bytes(bytes);
        Self::new((value >> 64) as u64, value as u64)
    }

    /// Returns the encoding: the epoch, then the sequence number, both big-endian.
    #[must_use]
    pub const fn to_bytes(self) -> [u8; 16] {
        ((self.epoch as u128) << 64 | self.sequence as u128).to_be_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_id_parses_from_both_text_forms() {
        let id: RequestId = "00112233-4455-6677-8899-AABBCCDDEEFF".parse().expect("a UUID");
        assert_eq!(id.expose(), core::array::from_fn(|at| at as u8 * 0x11));
        assert_eq!(id.expose_uuid(), "00112233-4455-6677-8899-aabbccddeeff");
        assert_eq!(id.expose_hex().parse(), Ok(id));
        assert_eq!(alloc::format!("{id:?}"), "RequestId(hidden)");
    }

    #[test]
    fn malformed_and_zero_request_ids_are_rejected() {
        let signed = alloc::format!("+{}", "1".repeat(31));
        for text in ["", &signed, &"é".repeat(16), &"1".repeat(36), &"-".repeat(36)] {
            assert_eq!(text.parse::<RequestId>(), Err(InvalidRequestId::Syntax), "{text}");
        }
        assert_eq!("0".repeat(32).parse::<RequestId>(), Err(InvalidRequestId::Zero));
    }

    #[test]
    fn positions_sort_by_epoch_first() {
        assert!(Position::new(1, u64::MAX) < Position::new(2, 0));
    }
}
