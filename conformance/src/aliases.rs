//! Deprecated case ids, still accepted in selections and known-gaps files.

use std::iter;

/// Pairs of a current id and its deprecated alias.
const ALIASES: [(&str, &str); 2] = [
    ("handshake/any-response-without-secret", "handshake/any-response-without-token"),
    ("client/handshake/response-without-a-secret", "client/handshake/response-without-a-token"),
];

/// Returns `id` followed by its aliases.
pub(crate) fn names(id: &str) -> impl Iterator<Item = &str> {
    let aliases = ALIASES.iter().filter(move |(current, _)| *current == id);
    iter::once(id).chain(aliases.map(|(_, alias)| *alias))
}

/// Returns whether `id` or one of its aliases starts with `prefix`.
pub(crate) fn has_prefix(id: &str, prefix: &str) -> bool {
    names(id).any(|name| name.starts_with(prefix))
}
