//! Formats values for failure messages, whose readers need not know Rust.

use std::fmt::Write as _;
use std::time::Duration;

/// Formats bytes as pairs of hexadecimal digits.
#[must_use]
pub fn hex(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len() * 3);
    for (index, byte) in bytes.iter().enumerate() {
        let space = if index == 0 { "" } else { " " };
        // Writing to a `String` never fails.
        _ = write!(text, "{space}{byte:02x}");
    }
    text
}

/// Formats bytes for display. Escapes everything except printable ASCII and truncates long input.
#[must_use]
pub fn readable(bytes: &[u8]) -> String {
    const MAX: usize = 64;
    let shown = &bytes[..bytes.len().min(MAX)];
    let more = if bytes.len() > MAX { format!("... ({} bytes)", bytes.len()) } else { String::new() };
    format!("\"{}\"{more}", shown.escape_ascii())
}

/// A value that a failure message can show.
pub(crate) trait Show {
    fn show(&self) -> String;

    /// Formats a list of such values.
    fn show_all(items: &[Self]) -> String
    where
        Self: Sized,
    {
        format!("[{}]", items.iter().map(Self::show).collect::<Vec<_>>().join(", "))
    }
}

impl Show for u8 {
    fn show(&self) -> String {
        self.to_string()
    }

    /// Formats a key or label as text, and other bytes in hexadecimal.
    fn show_all(bytes: &[Self]) -> String {
        let is_text = str::from_utf8(bytes).is_ok_and(|text| !text.contains(char::is_control));
        if is_text { readable(bytes) } else { hex(bytes) }
    }
}

/// Implements [`Show`] with a format string.
macro_rules! show_as {
    ($format:literal: $($type:ty),*) => {$(
        impl Show for $type {
            fn show(&self) -> String {
                format!($format, self)
            }
        }
    )*};
}

show_as!("{}": bool, char, u16, u32, u64, usize);
show_as!("{:?}": str, String, Duration);

impl<T: Show + ?Sized> Show for &T {
    fn show(&self) -> String {
        T::show(self)
    }
}

impl<T: Show> Show for Option<T> {
    fn show(&self) -> String {
        self.as_ref().map_or_else(|| "none".to_owned(), T::show)
    }
}

impl<T: Show> Show for [T] {
    fn show(&self) -> String {
        T::show_all(self)
    }
}

impl<T: Show, const N: usize> Show for [T; N] {
    fn show(&self) -> String {
        T::show_all(self)
    }
}

impl<T: Show> Show for Vec<T> {
    fn show(&self) -> String {
        T::show_all(self)
    }
}

macro_rules! show_tuple {
    ($($type:ident $index:tt),*) => {
        impl<$($type: Show),*> Show for ($($type,)*) {
            fn show(&self) -> String {
                format!("({})", [$(self.$index.show()),*].join(", "))
            }
        }
    };
}

show_tuple!(A 0, B 1);
show_tuple!(A 0, B 1, C 2);
show_tuple!(A 0, B 1, C 2, D 3);
show_tuple!(A 0, B 1, C 2, D 3, E 4);
