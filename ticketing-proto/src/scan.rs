//! Byte searches that process eight bytes at a time (SWAR).

/// A one in each byte.
const ONES: u64 = u64::MAX / 255;
/// The top bit of each byte.
const TOPS: u64 = ONES << 7;

/// Returns the index of the first `needle`.
#[inline]
pub(crate) fn position(bytes: &[u8], needle: u8) -> Option<usize> {
    let (words, rest) = bytes.as_chunks::<8>();
    let mut before = 0;
    for &word in words {
        let hits = zeros(u64::from_le_bytes(word) ^ repeated(needle));
        if hits != 0 {
            return Some(before + hits.trailing_zeros() as usize / 8);
        }
        before += 8;
    }
    rest.iter().position(|&byte| byte == needle).map(|at| before + at)
}

/// Returns the index of the first space, ASCII control character below it, or non-ASCII byte.
#[inline]
pub(crate) fn first_non_plain(bytes: &[u8]) -> Option<usize> {
    let (words, rest) = bytes.as_chunks::<8>();
    let mut before = 0;
    for &word in words {
        let word = u64::from_le_bytes(word);
        // A byte below `!` borrows from the next byte, so only the lowest hit is reliable.
        let hits = (word.wrapping_sub(repeated(b'!')) | word) & TOPS;
        if hits != 0 {
            return Some(before + hits.trailing_zeros() as usize / 8);
        }
        before += 8;
    }
    rest.iter().position(|&byte| !(b'!'..0x80).contains(&byte)).map(|at| before + at)
}

const fn repeated(byte: u8) -> u64 {
    byte as u64 * ONES
}

/// Sets the top bit of the lowest zero byte, and possibly of higher bytes. Returns 0 if no byte is zero.
const fn zeros(word: u64) -> u64 {
    word.wrapping_sub(ONES) & !word & TOPS
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;
    use proptest::prelude::*;

    /// Generates bytes biased towards delimiters and boundary values.
    fn bytes() -> impl Strategy<Value = Vec<u8>> {
        let byte = prop_oneof![
            1 => any::<u8>(),
            1 => prop::sample::select(b"\n\x0b\x09 \x21\x1f\0\x01\x7f\x80\x8a\xa0\xff".to_vec()),
            3 => Just(b'x'),
        ];
        prop::collection::vec(byte, 0..40)
    }

    proptest! {
        #[test]
        fn position_matches_naive_search(bytes in bytes(), needle in prop::sample::select(b"\n \0\x80\xff".to_vec())) {
            let expected = bytes.iter().position(|&byte| byte == needle);
            prop_assert_eq!(position(&bytes, needle), expected);
        }

        #[test]
        fn first_non_plain_matches_naive_search(bytes in bytes()) {
            let expected = bytes.iter().position(|&byte| byte <= b' ' || byte >= 0x80);
            prop_assert_eq!(first_non_plain(&bytes), expected);
        }
    }

    #[test]
    fn every_byte_is_detected_at_every_offset() {
        for len in 1..20 {
            for at in 0..len {
                for byte in 0..=u8::MAX {
                    let mut bytes = alloc::vec![b'x'; len];
                    bytes[at] = byte;
                    let non_plain = (byte <= b' ' || byte >= 0x80).then_some(at);
                    assert_eq!(first_non_plain(&bytes), non_plain, "{byte:#04x} at {at} of {len}");
                    if byte != b'x' {
                        assert_eq!(position(&bytes, byte), Some(at), "{byte:#04x} at {at} of {len}");
                    }
                }
            }
        }
    }
}
