//! Measures, pads and cuts text by the columns that it takes on a terminal.

use std::fmt::Display;
use std::io::{self, IsTerminal as _};
use std::sync::LazyLock;

use unicode_width::UnicodeWidthStr;

/// Returns the number of columns that `text` takes on a terminal.
pub(crate) fn width(text: &str) -> usize {
    UnicodeWidthStr::width(text)
}

/// Returns an upper bound of [`width`] that also holds on a terminal that draws each part of an emoji or a
/// ligature separately.
pub(crate) fn max_width(text: &str) -> usize {
    // Hangul Jamo is the first block with wide characters.
    text.chars().map(|character| if character < '\u{1100}' { 1 } else { 2 }).sum()
}

/// Returns the width of a cell on stdout. In a pipe, each character counts once, as scripts expect.
pub(crate) fn cell_width(text: &str) -> usize {
    static IS_TERMINAL: LazyLock<bool> = LazyLock::new(|| io::stdout().is_terminal());
    if *IS_TERMINAL { width(text) } else { text.chars().count() }
}

/// Appends spaces to a cell on stdout until it takes `columns`.
pub(crate) fn padded(cell: impl Display, columns: usize) -> String {
    let text = cell.to_string();
    let padding = " ".repeat(columns.saturating_sub(cell_width(&text)));
    text + &padding
}

/// Cuts `text` to `columns`, and marks the cut. Returns `None` if nothing of it fits.
pub(crate) fn shortened(text: String, columns: usize) -> Option<String> {
    shortened_by(width, text, columns)
}

/// Like [`shortened`], with another measure of width.
pub(crate) fn shortened_by(width: fn(&str) -> usize, mut text: String, columns: usize) -> Option<String> {
    if width(&text) > columns {
        while width(&text) + "...".len() > columns {
            text.pop()?;
        }
        text += "...";
    }
    Some(text)
}
