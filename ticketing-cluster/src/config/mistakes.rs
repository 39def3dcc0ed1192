//! Explains mistakes in TOML files. No message quotes a line, which may contain a misplaced secret.

use serde::de::DeserializeOwned;
use ticketing_host::input::with_lookalike_hint;
use toml::de::DeTable;

/// Parses a TOML document.
///
/// # Errors
/// Returns the line number and an explanation of the first mistake.
pub fn parse_toml<T: DeserializeOwned>(text: &str) -> Result<T, String> {
    toml::from_str(text).map_err(|error| {
        let (line, why) = explain_toml(text, &error);
        let advice = advise_on_field::<T>(error.message());
        format!("line {line}: {}", advice.unwrap_or(why))
    })
}

/// Returns the line number and an explanation of an `error` in the document `text`.
#[must_use]
pub fn explain_toml(text: &str, error: &toml::de::Error) -> (usize, String) {
    let offset = error.span().map_or(0, |span| span.start);
    let start = text[..offset].rfind('\n').map_or(0, |end| end + 1);
    let (before, rest) = text.split_at(start);
    let line = rest.lines().next().unwrap_or_default();
    let is_syntax_error = DeTable::parse(text).is_err();
    let why = if !is_syntax_error {
        error.message()
    } else if line.contains('\r') {
        "a line ends with CR alone; save the file with LF or CRLF line ends"
    } else if without_strings(line).contains(is_invisible) {
        "invalid TOML"
    } else if has_unquoted_text(before, line) {
        r#"text such as an address or a path needs quotes, as in "10.0.0.1:5225"; true and false need none"#
    } else {
        error.message()
    };
    (1 + before.matches('\n').count(), with_lookalike_hint(why, line))
}

/// Returns the key that `typed` is most likely a misspelling of, and the number of edits between them. Case,
/// separators and the prefix of environment variables do not count.
pub fn nearest_key<'a>(typed: &str, keys: impl IntoIterator<Item = &'a str>) -> Option<(usize, &'a str)> {
    let letters = |name: &str| name.to_ascii_lowercase().replace(['-', '_', ' '], "");
    let typed = letters(typed);
    let typed = typed.trim_prefix("ticketing");
    let distances = keys.into_iter().map(|key| (strsim::osa_distance(typed, &letters(key)), key));
    // Two edits turn a very short key into any other.
    distances.filter(|&(distance, key)| distance <= if key.len() > 3 { 2 } else { 1 }).min()
}

/// Replaces serde's `message` about an unknown field, if the field is misspelt or belongs at the top of a `T`.
fn advise_on_field<T: DeserializeOwned>(message: &str) -> Option<String> {
    let (typed, expected) = unknown_field(message)?;
    let at_top = toml::from_str::<T>(&format!("{typed:?} = 0"));
    if !at_top.is_err_and(|error| unknown_field(error.message()).is_some()) {
        return Some(format!("`{typed}` does not belong in this section; move it above the first section"));
    }
    let (_, key) = nearest_key(typed, expected.split('`').skip(1).step_by(2))?;
    Some(format!("unknown field `{typed}`; did you mean `{key}`?"))
}

/// Splits serde's message about an unknown field into its name and the list of expected ones.
fn unknown_field(message: &str) -> Option<(&str, &str)> {
    message.strip_prefix("unknown field `")?.rsplit_once("`, expected ")
}

/// Returns whether a value in `line`, which follows the lines `before`, is text without quotes.
fn has_unquoted_text(before: &str, line: &str) -> bool {
    let continues_array = DeTable::parse(&format!("{before}]")).is_ok();
    let values = match line.split_once('=') {
        Some((_, values)) => values,
        None if continues_array => line,
        None => return false,
    };
    let is_value = |word: &str| DeTable::parse(&format!("key = {word}")).is_ok();
    // In an inline table, each value follows its own key.
    let words = without_strings(values);
    let mut words = words.split([',', '{']).filter_map(|item| item.rsplit('=').next());
    words.any(|word| {
        let word = word.trim_matches([' ', '\t', '[', ']', '}']);
        !word.is_empty() && !is_value(word)
    })
}

/// Returns whether a character looks like a space or like nothing, but is not white space in TOML.
fn is_invisible(character: char) -> bool {
    let is_space = character.is_whitespace() && !character.is_ascii();
    is_space || matches!(character, '\u{200b}' | '\u{2060}' | '\u{feff}')
}

/// Removes the quoted strings and the comment from a line.
fn without_strings(line: &str) -> String {
    let mut rest = String::new();
    let mut quote = None;
    for character in line.chars() {
        match (quote, character) {
            (None, '#') => break,
            (None, '"' | '\'') => quote = Some(character),
            (None, _) => rest.push(character),
            (Some(open), _) if open == character => quote = None,
            (Some(_), _) => {}
        }
    }
    rest
}

#[cfg(test)]
mod tests {
    use super::*;

    fn explained(text: &str) -> (usize, String) {
        explain_toml(text, &DeTable::parse(text).expect_err(text))
    }

    #[test]
    fn unquoted_text_is_recognized_wherever_it_is() {
        for (text, line) in [
            ("a = 10.0.0.1:5225", 1),
            ("a = 10.0.0.1", 1),
            ("a = 1\r\nb = lock1:5225 # the first\r\n", 2),
            ("a = [::1]:5225", 1),
            ("a = ['b:1', 10.0.0.2:5225]", 1),
            ("a = [\n  'b:1',\n  10.0.0.2:5225,\n]", 3),
            ("a = /etc/ticketing/ca.pem", 1),
            ("a = 1500ms", 1),
            ("a = { b = 'c', d = ca.pem }", 1),
        ] {
            let (number, why) = explained(text);
            assert!(number == line && why.contains("needs quotes"), "{text}: {number}: {why}");
        }
    }

    #[test]
    fn line_ends_and_invisible_characters_are_not_blamed_on_quotes() {
        for (text, start) in [
            ("a = 'b'\rc = 1\r", "a line ends with CR"),
            ("a = 1\r", "a line ends with CR"),
            ("# note\r[a]\rb = true", "a line ends with CR"),
            ("a =\u{a0}'b'", "invalid TOML; the line contains a non-ASCII space"),
            ("a\u{a0}= 1", "invalid TOML; the line contains a non-ASCII space"),
            ("a = [\n\u{3000}'b',\n]", "invalid TOML; the line contains a non-ASCII space"),
            ("a = true\u{200b}", "invalid TOML; the line contains an invisible character"),
        ] {
            let (_, why) = explained(text);
            assert!(why.starts_with(start) && !why.contains("quote"), "{text:?}: {why}");
        }
    }

    #[test]
    fn other_syntax_errors_keep_their_message() {
        for text in
            ["a = 'open", "a = 1\na = 2", "a =", "a: b", "[a", "a = ['b' 'c']", "a = { b = 1, b = 2 }", "é"]
        {
            let (_, why) = explained(text);
            assert!(!why.contains("needs quotes"), "{text}: {why}");
        }
    }
}
