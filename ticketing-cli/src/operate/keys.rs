//! Resolves keys and prefixes that contain `\u{HEX}`.
//!
//! Such text is either an exact key, as scripts pass it, or the form that `locks list` prints. The exact
//! reading wins if it matches a held lock.

use ticketing_program::admin::{LabeledDetails, LabeledLocks};
use ticketing_program::unescape_key;

use super::args::KeyArgs;
use super::endpoint::{AdminClient, encoded};
use crate::exit::{Failure, NOT_ACQUIRED, USAGE};

pub(super) fn find(endpoint: &AdminClient, key: &str) -> Result<LabeledDetails, Failure> {
    endpoint.fetch(&format!("/api/locks/{}", encoded(key)))
}

/// Returns the key that `args` names. With a `token`, the exact key wins only if that token holds it.
pub(super) fn resolve_key(
    endpoint: &AdminClient,
    args: &KeyArgs,
    token: Option<u64>,
) -> Result<String, Failure> {
    let decoded = unescape_key(&args.key);
    let is_exact = args.literal
        || decoded == args.key
        || match find(endpoint, &args.key) {
            Ok(found) => token.is_none_or(|token| token == found.lock.inner.token),
            // The text is not held, or is too long to be a key.
            Err(Failure { code: NOT_ACQUIRED | USAGE, .. }) => false,
            Err(failure) => return Err(failure),
        };
    Ok(if is_exact { args.key.clone() } else { decoded })
}

pub(super) fn resolve_prefix(endpoint: &AdminClient, text: &str) -> Result<String, Failure> {
    let decoded = unescape_key(text);
    let path = format!("/api/locks?limit=1&order=key&prefix={}", encoded(text));
    let is_exact = decoded == text || !endpoint.fetch::<LabeledLocks>(&path)?.locks.is_empty();
    Ok(if is_exact { text.to_owned() } else { decoded })
}
