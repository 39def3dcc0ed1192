//! Holder labels (`XA-8`).

use alloc::sync::Arc;
use core::fmt;
use core::str::FromStr;

/// The maximum label length in bytes.
pub const MAX_LABEL_LEN: usize = 128;

/// The reason a label is invalid.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidLabel {
    /// The label is longer than [`MAX_LABEL_LEN`] bytes.
    #[error("the label has {len} bytes; use at most {MAX_LABEL_LEN} bytes of UTF-8")]
    TooLong {
        /// The length in bytes.
        len: usize,
    },
    /// The label is not valid UTF-8.
    #[error("the label is not valid UTF-8 at byte {at}")]
    NotUtf8 {
        /// The offset of the first invalid byte.
        at: usize,
    },
}

/// Describes a holder to operators: 0 to 128 bytes of UTF-8.
///
/// Clones share one allocation, and the empty label has none. A label may contain control characters, so
/// escape it for display.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Label(Option<Arc<str>>);

impl Label {
    /// The empty label.
    pub const EMPTY: Self = Self(None);

    /// Validates and copies a label.
    ///
    /// # Errors
    /// Returns [`InvalidLabel::TooLong`] above 128 bytes.
    pub fn new(text: &str) -> Result<Self, InvalidLabel> {
        match text.len() {
            0 => Ok(Self::EMPTY),
            1..=MAX_LABEL_LEN => Ok(Self(Some(text.into()))),
            len => Err(InvalidLabel::TooLong { len }),
        }
    }

    /// Like [`new`](Self::new), for bytes.
    ///
    /// # Errors
    /// Returns [`InvalidLabel`] with the violated rule.
    #[inline]
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, InvalidLabel> {
        if bytes.is_empty() {
            return Ok(Self::EMPTY);
        }
        Self::from_utf8(bytes)
    }

    fn from_utf8(bytes: &[u8]) -> Result<Self, InvalidLabel> {
        Self::new(str::from_utf8(bytes).map_err(|error| InvalidLabel::NotUtf8 { at: error.valid_up_to() })?)
    }

    /// Creates a label from as many whole characters of `text` as fit.
    #[must_use]
    pub fn truncated(text: &str) -> Self {
        (0..=MAX_LABEL_LEN).rev().find_map(|len| Self::new(text.get(..len)?).ok()).unwrap_or_default()
    }

    /// Returns the text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        self.0.as_deref().unwrap_or_default()
    }

    /// Returns the text as bytes.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        self.as_str().as_bytes()
    }

    /// Returns whether the label is empty.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.0.is_none()
    }
}

impl FromStr for Label {
    type Err = InvalidLabel;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::new(text)
    }
}

impl fmt::Debug for Label {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.as_str().fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_label_has_at_most_128_bytes_of_utf8() {
        assert_eq!(Label::new(""), Ok(Label::EMPTY));
        assert!(Label::from_bytes(&[b'\n'; 128]).is_ok());
        assert_eq!(Label::new(&"열".repeat(43)), Err(InvalidLabel::TooLong { len: 129 }));
        assert_eq!(Label::from_bytes(b"a\xff"), Err(InvalidLabel::NotUtf8 { at: 1 }));
    }

    #[test]
    fn truncation_keeps_whole_characters() {
        assert_eq!(Label::truncated(&"열".repeat(43)).as_str(), "열".repeat(42));
        assert_eq!(Label::truncated("short").as_str(), "short");
    }
}
