//! Distinguishes a file from its copies.

use std::fs::Metadata;
use std::time::UNIX_EPOCH;

/// Returns a file's birth time in nanoseconds since 1970, if the file system records it.
///
/// A copy has a birth time of its own. Renaming a file, writing to it, or changing its owner or mode has no effect.
pub(crate) fn birth_time(metadata: &Metadata) -> Option<u128> {
    let nanos = metadata.created().ok()?.duration_since(UNIX_EPOCH).ok()?.as_nanos();
    (nanos > 0).then_some(nanos)
}

/// Returns whether a file that has recorded its own birth time is a copy. Unless both times exist, it is not.
pub(crate) fn is_copy(recorded: Option<u128>, actual: Option<u128>) -> bool {
    recorded.zip(actual).is_some_and(|(recorded, actual)| recorded != actual)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn birth_times_are_compared_only_if_both_exist() {
        assert!(!is_copy(Some(7), Some(7)));
        assert!(is_copy(Some(7), Some(8)));
        assert!(is_copy(Some(8), Some(7)));
        assert!(!is_copy(Some(7), None));
        assert!(!is_copy(None, Some(7)));
    }
}
