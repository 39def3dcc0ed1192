//! Finds mistakes in a line of the credentials file that would still parse, but grant something else.
//!
//! The checks see each field as written. A `\u{HEX}` escape therefore hides a character from them, and a
//! final `*` marks a field as a prefix.

use ticketing_host::input::MIN_SECRET;

use crate::guessable::{guessable, has_expression, looks_random};

/// The comment markers of other formats that no name starts with.
const COMMENTED_NAME: [&str; 10] = ["//", "/*", "*", ";", "--", "%", "!", "<!--", "::", "＃"];
/// The comment markers that no prefix starts with.
const COMMENTS: [&str; 8] = ["//", ";", "--", "%", "!", "<", "(*", "＃"];
const QUOTES: [char; 9] = ['"', '\'', '`', '‘', '’', '“', '”', '„', '«'];
/// The characters that end a prefix of whole words.
const SEPARATORS: [char; 6] = ['/', ':', '.', '-', '_', '#'];
const ESCAPE: &str = r"if it is a prefix, write the character as \u{HEX}";

/// Checks the first two fields.
pub(super) fn check_identity(name: &str, secret: &str, prefixes: &[&str]) -> Result<(), String> {
    let is_keyword = ["rem", "dnl"].iter().any(|word| name.eq_ignore_ascii_case(word));
    if COMMENTED_NAME.iter().any(|marker| name.starts_with(marker))
        || name.chars().all(|character| character.is_ascii_punctuation())
        || (name.starts_with(QUOTES) && !name.ends_with(QUOTES))
        || (is_keyword && (secret.len() < MIN_SECRET || prefixes.len() > 1))
    {
        return Err("the line starts like a comment, but only `#` starts one".to_owned());
    }
    if name.ends_with([',', ';']) {
        return Err("the name ends with a comma or semicolon; separate the fields with spaces".to_owned());
    }
    if has_expression(name) {
        return Err("the name is an unexpanded variable or template".to_owned());
    }
    if let Some(why) = guessable(secret.as_bytes()) {
        return Err(format!("the secret {why}"));
    }
    if secret.starts_with(QUOTES) && secret.ends_with(QUOTES) {
        return Err("the secret is enclosed in quotes".to_owned());
    }
    let is_words = |text: &str| {
        !looks_random(text)
            && text.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || SEPARATORS.contains(&c))
    };
    // An empty variable in place of the secret moves the first prefix there.
    if secret.trim_end_matches('*').strip_suffix(['/', ':']).is_some_and(is_words) {
        return Err("the secret looks like a prefix, so the real secret is probably missing".to_owned());
    }
    if name.len() >= MIN_SECRET && looks_random(name) && is_words(secret) {
        return Err("the name and the secret seem to be swapped".to_owned());
    }
    Ok(())
}

/// Checks the prefixes, which start at field 3.
pub(super) fn check_prefixes(fields: &[&str]) -> Result<(), String> {
    for at in 0..fields.len() {
        if let Some(slip) = slip(fields, at) {
            return Err(format!("field {} {slip}", at + 3));
        }
    }
    if fields.len() > 1 && fields.contains(&"*") {
        return Err("`*` covers all keys, so it must be the only prefix; are two lines joined?".to_owned());
    }
    Ok(())
}

fn slip(fields: &[&str], at: usize) -> Option<String> {
    let (field, later) = (fields[at], &fields[at + 1..]);
    let prefix = field.strip_suffix('*').unwrap_or(field);
    // `USER#`, `/*` and `a//b` are plausible prefixes, but not before prose.
    let is_inner_comment = (prefix.contains(['#', ';'])
        || prefix.ends_with("--")
        || prefix.replace("://", "").contains("//")
        || (field == "/*" && at > 0))
        && later.iter().any(|field| is_word(field));
    let is_unclosed = |(open, close)| prefix.starts_with(open) && !prefix.contains(close);
    let is_variable = has_expression(prefix)
        || prefix.strip_prefix('$').is_some_and(|rest| rest.starts_with(char::is_alphabetic));
    let is_operator = !prefix.is_empty() && prefix.chars().all(|character| r"-=|&>+\–—→".contains(character));
    Some(if is_joined_secret(fields, at) {
        "looks like the secret of a joined line; if it is a prefix, append `*`".to_owned()
    } else if is_variable {
        format!("is an unexpanded variable or template; {ESCAPE}")
    } else if COMMENTS.iter().any(|marker| prefix.starts_with(marker))
        || is_inner_comment
        || is_operator
        || [('(', ')'), ('[', ']'), ('{', '}')].into_iter().any(is_unclosed)
        || (field == "REM" && !later.is_empty())
    {
        format!("looks like a comment or separator, but only `#` after a space starts a comment; {ESCAPE}")
    } else if prefix.contains(['*', ',', '"', '\'', '，'])
        || prefix.starts_with(QUOTES)
        || prefix.ends_with(';')
        || prefix.contains("/;")
    {
        format!(
            "contains a comma, a semicolon, a quote or an inner `*`; separate prefixes with spaces, or {ESCAPE}"
        )
    } else {
        return None;
    })
}

/// Returns whether the fields around `at` have the form `NAME SECRET PREFIX`.
fn is_joined_secret(fields: &[&str], at: usize) -> bool {
    let (Some(before), Some(after)) = (at.checked_sub(1).map(|at| fields[at]), fields.get(at + 1)) else {
        return false;
    };
    // A list of generated ids has no names between them.
    let is_generated = looks_random(fields[at]) && !looks_random(before);
    let breaks_pattern = fields[0].contains(['/', ':']) && is_open(before) && !is_open(after);
    may_be_secret(fields, at) && (is_generated || (breaks_pattern && !fields[at].contains(['/', ':'])))
}

/// Returns whether the prefix at `at` could be a misplaced secret, so that it must not be printed.
pub(super) fn may_be_secret(fields: &[&str], at: usize) -> bool {
    let field = fields[at];
    if field.len() < MIN_SECRET || field.ends_with('*') || field.contains(r"\u{") {
        return false;
    }
    // Base64 can end with a slash.
    let is_base64 = field.len().is_multiple_of(4)
        && field.bytes().any(|byte| byte.is_ascii_uppercase())
        && field.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+/".contains(&byte));
    let is_inner = at > 0 && at + 1 < fields.len() && is_open(fields[at - 1]);
    match looks_random(field) {
        true => is_open(field) || is_base64,
        false => is_open(field) && is_inner && !field.contains(['/', ':']),
    }
}

/// Returns whether the prefix at `at` could be a word of a remark that lacks its `#`.
pub(super) fn may_be_prose(fields: &[&str], at: usize) -> bool {
    at > 0 && !is_open(fields[0]) && is_word(fields[at]) && fields[at].chars().count() <= 3
}

/// Returns whether `field` ends in the middle of a word.
fn is_open(field: &str) -> bool {
    !field.ends_with(SEPARATORS) && !field.ends_with('*')
}

fn is_word(field: &str) -> bool {
    field.chars().all(char::is_alphabetic)
}
