//! Feature negotiation inside the base handshake (`XN`).

use alloc::vec::Vec;

use crate::wire::auth::TEXT_LEN;

const MARK: &[u8; 8] = b"Tkt-Ext_";
const JOBS_BIT: u16 = 1 << 7;
const DIGITS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

/// A 12-bit mask of protocol features (`XN-4`).
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash, Debug)]
pub struct Features(u16);

impl Features {
    /// No features: the base protocol.
    pub const NONE: Self = Self(0);
    /// Bit 0: resumable acquires, renewal, labels and key sets.
    pub const EXTENDED: Self = Self(1);
    /// Bits 0 and 1: a follower forwards the connection to the leader (`XP-1`). Bit 1 is not valid on its
    /// own.
    pub const FORWARDED: Self = Self(3);
    /// Bits 0 and 2: limits, slots, blockers and queries (`SH-10`). Bit 2 is not valid on its own.
    pub const SHARING: Self = Self(5);
    /// Bits 0 and 3: the connection is over the connection limit, and the client may learn that from its errors
    /// (`XC-2`). Bit 3 is not valid on its own.
    pub const RESTRICTED: Self = Self(9);
    /// Bits 0 and 4: checkpoints (`CP-7`). Bit 4 is not valid on its own.
    pub const CHECKPOINTS: Self = Self(17);
    /// Bits 0 and 5: the server is not part of a cluster (`XN-5`). Selecting bit 5 has no effect.
    pub const STANDALONE: Self = Self(33);
    /// Bits 0 and 6: the server accepts any secret (`XN-5`). Selecting bit 6 has no effect.
    pub const NO_SECRET: Self = Self(65);
    /// Bits 0, 4 and 7: the results and due times of jobs (`JB-14`). Bit 7 is not valid on its own.
    pub const JOBS: Self = Self(Self::CHECKPOINTS.0 | JOBS_BIT);

    /// Creates a mask, or returns `None` if `bits` does not fit in 12 bits.
    #[must_use]
    pub const fn from_bits(bits: u16) -> Option<Self> {
        if bits < 1 << 12 { Some(Self(bits)) } else { None }
    }

    /// Returns the mask as a number.
    #[must_use]
    pub const fn bits(self) -> u16 {
        self.0
    }

    /// Returns whether every feature of `other` is in this mask.
    #[must_use]
    pub const fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// Returns the features that are in either mask.
    #[must_use]
    pub const fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    #[expect(clippy::indexing_slicing, reason = "the index has 6 bits")]
    fn encode(self) -> [u8; 2] {
        [self.0 >> 6, self.0].map(|digit| DIGITS[usize::from(digit & 63)])
    }

    fn decode(high: u8, low: u8) -> Option<Self> {
        let value = |digit| DIGITS.iter().position(|&known| known == digit);
        Some(Self((value(high)? << 6 | value(low)?) as u16))
    }
}

/// Marks a nonce with the features that a server offers (`XN-1`). [`Features::NONE`] leaves it unchanged.
pub fn offer(features: Features, nonce_text: &mut [u8; TEXT_LEN]) {
    if features != Features::NONE {
        nonce_text[..8].copy_from_slice(MARK);
        nonce_text[8..10].copy_from_slice(&features.encode());
    }
}

/// Returns the features that a nonce offers, including unknown ones (`XN-1`).
#[must_use]
pub fn offered(nonce_text: &[u8]) -> Features {
    match nonce_text.strip_prefix(MARK) {
        Some(&[high, low, ..]) if nonce_text.len() == TEXT_LEN => {
            Features::decode(high, low).unwrap_or_default()
        }
        _ => Features::NONE,
    }
}

/// Appends a client's selection, which goes between its response and the LF (`XN-2`).
pub fn encode_selection(features: Features, out: &mut Vec<u8>) {
    out.push(b' ');
    out.extend_from_slice(&features.encode());
}

/// Splits a response line, without its LF, into the base response and the selected features (`XN-2`).
///
/// A line without a valid selection is returned whole with [`Features::NONE`], so that
/// [`verify`](crate::wire::auth::verify) reports an invalid selection as malformed.
#[must_use]
pub fn split_selection(line: &[u8], offered: Features) -> (&[u8], Features) {
    if let Some((response, &[b' ', high, low])) = line.split_at_checked(TEXT_LEN)
        && let Some(selected) = Features::decode(high, low)
        && selected.contains(Features::EXTENDED)
        && (selected.0 & JOBS_BIT == 0 || selected.contains(Features::JOBS))
        && offered.contains(selected)
    {
        (response, selected)
    } else {
        (line, Features::NONE)
    }
}
