//! Characters from web pages and word processors that look like ASCII.

/// Extends a parser's error `message` if `line` contains an invisible character, an unusual space, or a
/// typographic quote or dash. Does not quote the line.
#[must_use]
pub fn with_lookalike_hint(message: &str, line: &str) -> String {
    for character in line.chars().take_while(|&character| character != '#') {
        let kind = match character {
            '\u{2010}'..='\u{2015}' => "a typographic dash",
            '\u{2018}'..='\u{201f}' => "a typographic quote",
            '\u{200b}' | '\u{2060}' | '\u{feff}' => "an invisible character",
            _ if character.is_whitespace() && !character.is_ascii() => "a non-ASCII space",
            _ => continue,
        };
        return format!("{message}; the line contains {kind} (U+{:04X})", u32::from(character));
    }
    message.to_owned()
}
