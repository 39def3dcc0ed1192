//! The credentials file: one `NAME SECRET PREFIX...` per line.
//!
//! It is not TOML, because the minimal binary has no TOML parser. Errors give line numbers and never quote the
//! file, since a misplaced secret can be in any column.

use std::path::Path;

use ticketing_host::input::{MAX_CONFIG_FILE, MIN_SECRET, bearer_token, read_text, secret_hint};
use ticketing_proto::server::{Credential, Credentials};
use ticketing_proto::wire::auth::Secret;

use crate::escape::{classify, unescape_key};
use crate::failure::Failure;

const FORMAT: &str = "expected `NAME SECRET PREFIX...`, where the prefix `*` covers all keys";

/// Reads the file. No entry may repeat the `shared` secret, which would bypass its prefixes.
pub(super) fn read(path: &Path, shared: &Secret) -> Result<Credentials, Failure> {
    read_text(path, MAX_CONFIG_FILE)
        .map_err(|error| error.to_string())
        .and_then(|text| parse(&text, shared))
        .map_err(|why| Failure::usage(format_args!("credentials file {}: {why}", path.display())))
}

fn parse(text: &str, shared: &Secret) -> Result<Credentials, String> {
    // A file that is being rewritten must not revoke every secret.
    if text.trim_ascii().is_empty() {
        return Err("the file is empty; to have no credentials, leave a # comment in it".to_owned());
    }
    let (mut credentials, mut numbers) = (Vec::<Credential>::new(), Vec::new());
    for (number, line) in (1_usize..).zip(text.lines()) {
        let wrong = |why: &str| format!("line {number}: {why}");
        let Some(credential) = parse_line(line).map_err(|why| wrong(&why))? else { continue };
        if credential.secret().expose() == bearer_token(shared.expose()) {
            return Err(wrong("the secret equals the shared secret, which covers all keys; use another"));
        }
        if let Some(at) = credentials.iter().position(|other| other.secret() == credential.secret()) {
            return Err(wrong(&format!("the secret is already used on line {}", numbers[at])));
        }
        if credentials.len() == Credentials::MAX_LEN {
            return Err(wrong(&format!("more than {} credentials", Credentials::MAX_LEN)));
        }
        credentials.push(credential);
        numbers.push(number);
    }
    Credentials::new(credentials).map_err(|error| error.to_string())
}

/// Returns `None` for a blank line or a comment.
fn parse_line(line: &str) -> Result<Option<Credential>, String> {
    // Concatenated files have a byte order mark in the middle.
    let line = line.strip_prefix('\u{feff}').unwrap_or(line).trim_ascii();
    if line.contains('\r') {
        return Err("stray carriage return; use LF or CRLF line endings".to_owned());
    }
    let mut fields = line.split_ascii_whitespace();
    let Some(name) = fields.next().filter(|name| !name.starts_with('#')) else { return Ok(None) };
    let secret = Secret::new(visible(fields.next().ok_or(FORMAT)?)?.as_bytes());
    if secret.len() < MIN_SECRET {
        return Err(format!("the secret is shorter than {MIN_SECRET} bytes; {FORMAT}"));
    }
    if let Some(hint) = secret_hint(&secret) {
        return Err(format!("the secret {hint}; {FORMAT}"));
    }
    let mut prefixes = Vec::new();
    for field in fields.take_while(|field| !field.starts_with('#')) {
        let prefix = visible(field)?.strip_suffix('*').unwrap_or(field);
        if prefix.contains(['*', ',', '"', '\'']) {
            return Err(
                "a prefix contains a comma, a quote or an inner `*`; separate plain prefixes with spaces"
                    .to_owned(),
            );
        }
        prefixes.push(unescape_key(prefix));
    }
    if prefixes.is_empty() {
        return Err(FORMAT.to_owned());
    }
    Credential::new(visible(name)?, secret, prefixes).map(Some).map_err(|error| error.to_string())
}

fn visible(field: &str) -> Result<&str, String> {
    match classify(field).find(|&(_, is_plain)| !is_plain) {
        Some((character, _)) => Err(format!("remove the invisible character {}", character.escape_unicode())),
        None => Ok(field),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `$` stands for the start of a secret.
    fn parsed(text: &str) -> Result<Credentials, String> {
        parse(&text.replace('$', "hunter2-hunter2-"), &Secret::new(*b"hunter2-hunter2-shared "))
    }

    #[test]
    fn comments_whitespace_wildcards_and_repeated_names_are_accepted() {
        let all =
            parsed("# teams\r\n\r\n a\t$1  a/ b/* # c/\r\n\u{feff}a #$2 \\u{2c}\nroot $3 *").expect("valid");
        let entries: Vec<_> =
            all.as_slice().iter().map(|entry| (entry.name(), entry.prefixes().collect())).collect();
        assert_eq!(entries, [("a", vec!["a/", "b/"]), ("a", vec![","]), ("root", vec![""])]);
        assert_eq!(all.as_slice()[1].secret().expose(), b"#hunter2-hunter2-2");
        assert_eq!(parsed("# none"), Ok(Credentials::default()));
    }

    #[test]
    fn errors_name_the_line_and_cause_without_quoting_a_secret() {
        let many: String = (0..257).map(|at| format!("a ${at} *\n")).collect();
        for (text, cause) in [
            (" \n", "the file is empty"),
            ("\n$", "line 2: expected `NAME"),
            ("a $ # a/", "line 1: expected `NAME"),
            ("$ a a/", "shorter than 16"),
            ("a = $ a/", "shorter than 16"),
            ("a \"$\" a/", "enclosed in quotes"),
            ("a $ a/, $", "comma"),
            ("a $ */a", "inner `*`"),
            ("a $ a/\u{a0}b/", r"\u{a0}"),
            ("a $1 a/\rb $2 *", "carriage return"),
            ("a $ $$$$$$$$$", "invalid key prefix"),
            ("$$$$$ $ a/", "invalid credential name"),
            ("#\n$a $ a/\n$b $ b/", "line 3: the secret is already used on line 2"),
            ("a $shared a/", "equals the shared secret"),
            (&many, "line 257: more than 256"),
        ] {
            let error = parsed(text).expect_err(text);
            assert!(error.contains(cause) && !error.contains("hunter2"), "{text}: {error}");
        }
    }
}
