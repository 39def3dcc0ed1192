//! Looks up keys, and resolves keys and prefixes that contain `\u{HEX}`.
//!
//! Such text is either an exact key, as scripts pass it, or the form that `locks list` prints. The exact
//! reading wins if it matches a held lock.

use ticketing_program::admin::{Lock, LockDetails, Locks};
use ticketing_program::unescape_key;

use super::args::KeyArgs;
use super::endpoint::{AdminClient, encoded};
use crate::exit::{Failure, NOT_ACQUIRED, USAGE};

pub(super) fn find(endpoint: &AdminClient, key: &str) -> Result<LockDetails, Failure> {
    endpoint.fetch(&format!("/api/locks/{}", encoded(key)))
}

/// Completes `holds`, the oldest holds of one key, with the ones that the server left out.
pub(super) fn with_remaining(endpoint: &AdminClient, mut holds: Vec<Lock>) -> Result<Vec<Lock>, Failure> {
    while let Some(Lock { key, token, sharing: Some(sharing), .. }) = holds.last_mut()
        && std::mem::take(&mut sharing.has_more)
    {
        let path = format!("/api/lock?limit=1000&after={token}&key={}", encoded(key));
        match endpoint.fetch::<LockDetails>(&path) {
            Ok(found) => holds.extend(found.holders),
            // The last hold has ended meanwhile.
            Err(Failure { code: NOT_ACQUIRED, .. }) => {}
            Err(failure) => return Err(failure),
        }
    }
    Ok(holds)
}

/// Returns every hold of a key, oldest first.
pub(super) fn all_holds(endpoint: &AdminClient, found: &LockDetails) -> Result<Vec<Lock>, Failure> {
    let first = if found.holders.is_empty() { vec![found.lock.clone()] } else { found.holders.clone() };
    with_remaining(endpoint, first)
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
            Ok(found) => {
                token.is_none() || all_holds(endpoint, &found)?.iter().any(|hold| Some(hold.token) == token)
            }
            // The text is not held, or is too long to be a key.
            Err(Failure { code: NOT_ACQUIRED | USAGE, .. }) => false,
            Err(failure) => return Err(failure),
        };
    Ok(if is_exact { args.key.clone() } else { decoded })
}

pub(super) fn resolve_prefix(endpoint: &AdminClient, text: &str) -> Result<String, Failure> {
    let decoded = unescape_key(text);
    let path = format!("/api/locks?limit=1&order=key&prefix={}", encoded(text));
    let is_exact = decoded == text || !endpoint.fetch::<Locks>(&path)?.locks.is_empty();
    Ok(if is_exact { text.to_owned() } else { decoded })
}
