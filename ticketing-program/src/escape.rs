//! Escapes untrusted text for terminals and logs. `admin/web/elements.js` applies the same rules.

use std::fmt::{self, Write as _};

use unicode_normalization::char::is_combining_mark;

/// Displays untrusted text safely by escaping non-printable characters, including control characters, line
/// and paragraph separators, and direction marks. Text in any script is displayed unchanged.
pub struct Escaped<'a>(pub &'a str);

impl fmt::Display for Escaped<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        classify(self.0).try_for_each(|(character, is_plain)| match is_plain {
            true => f.write_char(character),
            false => write!(f, "{}", character.escape_unicode()),
        })
    }
}

/// Displays a key like [`Escaped`], in a form that [`unescape_key`] reverses.
pub struct EscapedKey<'a>(pub &'a str);

impl fmt::Display for EscapedKey<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Escaped(&self.0.replace(r"\u{", r"\u{5c}u{")).fmt(f)
    }
}

/// Replaces each `\u{HEX}` in `text` with its character. Other backslashes are ordinary characters.
#[must_use]
pub fn unescape_key(text: &str) -> String {
    unescape(text, unicode_escape)
}

/// Reverses the `Debug` form of a string, given the text between its quotes.
pub(crate) fn unescape_debug(text: &str) -> String {
    unescape(text, |rest| {
        let character = match rest.bytes().next()? {
            b'0' => '\0',
            b't' => '\t',
            b'n' => '\n',
            b'r' => '\r',
            byte @ (b'"' | b'\\') => char::from(byte),
            _ => return unicode_escape(rest),
        };
        Some((character, &rest[1..]))
    })
}

/// `decode` receives the text after a backslash, and returns the escaped character and the remaining text.
fn unescape(mut text: &str, decode: fn(&str) -> Option<(char, &str)>) -> String {
    let mut decoded = String::new();
    while let Some((before, after)) = text.split_once('\\') {
        let (character, rest) = decode(after).unwrap_or(('\\', after));
        decoded.push_str(before);
        decoded.push(character);
        text = rest;
    }
    decoded + text
}

fn unicode_escape(text: &str) -> Option<(char, &str)> {
    let (digits, rest) = text.strip_prefix("u{")?.split_once('}')?;
    Some((char::from_u32(u32::from_str_radix(digits, 16).ok()?)?, rest))
}

/// Returns each character, and whether it can be displayed as itself.
///
/// Uses the tables behind `escape_debug`, which every binary already contains.
pub(crate) fn classify(text: &str) -> impl Iterator<Item = (char, bool)> {
    // The visible character that a combining mark would attach to.
    let mut base = None::<char>;
    text.chars().map(move |character| {
        let is_plain = match character {
            // Letters and marks without a glyph.
            '\u{34f}' | '\u{115f}' | '\u{1160}' | '\u{17b4}' | '\u{17b5}' | '\u{3164}' | '\u{ffa0}' => false,
            // Joiners and variation selectors shape Persian, Indic scripts and emoji, but only hide in ASCII.
            '\u{200c}'
            | '\u{200d}'
            | '\u{180b}'..='\u{180f}'
            | '\u{fe00}'..='\u{fe0f}'
            | '\u{e0100}'..='\u{e01ef}' => base.is_some_and(|base| !base.is_ascii()),
            _ if matches!(character, ' '..='~') || character.escape_debug().len() == 1 => {
                base = Some(character).filter(|&base| base != ' ');
                true
            }
            _ => base.is_some() && is_combining_mark(character),
        };
        base = base.filter(|_| is_plain);
        (character, is_plain)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terminal_control_characters_are_escaped() {
        let text = "a\x1b[31m\r\n\0\u{2028}\u{202e}é\u{feff}\"\\";
        assert_eq!(
            Escaped(text).to_string(),
            "a\\u{1b}[31m\\u{d}\\u{a}\\u{0}\\u{2028}\\u{202e}é\\u{feff}\"\\"
        );
    }

    #[test]
    fn ordinary_scripts_are_unchanged() {
        for text in
            ["हिन्दी", "น้ำ", "שָׁלוֹם", "می\u{200c}روم", "cafe\u{301}", "❤\u{fe0f}\u{200d}🔥", r"C:\users"]
        {
            assert_eq!(EscapedKey(text).to_string(), text);
            assert_eq!(unescape_key(text), text);
        }
    }

    #[test]
    fn invisible_characters_are_escaped_reversibly() {
        for (key, shown) in [
            ("\u{301}a", r"\u{301}a"),
            ("a\u{200d}b\u{fe0f}\u{3164}", r"a\u{200d}b\u{fe0f}\u{3164}"),
            ("א\u{2067}ב\u{200f}ג\u{61c}", r"א\u{2067}ב\u{200f}ג\u{61c}"),
            ("a\u{9b}b\u{a0}", r"a\u{9b}b\u{a0}"),
            ("\\\t", r"\\u{9}"),
            (r"\u{9}", r"\u{5c}u{9}"),
        ] {
            assert_eq!(EscapedKey(key).to_string(), shown);
            assert_eq!(unescape_key(shown), key);
        }
        let malformed = r"\u{}\u{d800}\u{g}\u{9\";
        assert_eq!(unescape_key(malformed), malformed);
    }
}
