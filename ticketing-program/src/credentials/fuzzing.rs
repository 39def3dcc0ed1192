//! The fuzzing check of the credentials file.

use ticketing_host::input::MIN_SECRET;
use ticketing_proto::server::Credential;
use ticketing_proto::wire::auth::Secret;

use super::file::{Parsed, parse};

/// Checks that valid credentials survive being written again, and that no message reveals a secret.
pub fn credentials(text: &str) {
    let shared = Secret::new(*b"the-shared-secret");
    let Parsed { credentials, listing, warnings } = match parse(text, &shared, "") {
        Ok(parsed) => parsed,
        Err(error) => {
            let mut possible_secrets =
                text.split_ascii_whitespace().filter(|field| field.len() >= MIN_SECRET);
            return assert!(!possible_secrets.any(|field| error.contains(field)), "{error}");
        }
    };
    let printed = [listing, warnings].concat().join("\n");
    let mut written = "# written again\n".to_owned();
    for credential in credentials.as_slice() {
        let secret = str::from_utf8(credential.secret().expose()).expect("the file is text");
        assert!(secret.len() >= MIN_SECRET && *credential.secret() != shared);
        // Names and prefixes are printed, and the file may repeat a secret inside one.
        let is_public =
            |other: &Credential| other.prefixes().chain([other.name()]).any(|it| it.contains(secret));
        assert!(!printed.contains(secret) || credentials.as_slice().iter().any(is_public), "{printed}");

        let marker = if credential.is_read_only() { " read-only" } else { "" };
        let prefixes: String =
            credential.prefixes().map(|prefix| format!(" {}*", prefix.escape_unicode())).collect();
        written += &format!("{}{marker} {secret}{prefixes}\n", credential.name());
    }
    assert_eq!(parse(&written, &shared, "").map(|parsed| parsed.credentials), Ok(credentials), "{written}");
}
