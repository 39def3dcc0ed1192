//! Locks as table rows. In `locks list`, the key is the last field, where scripts expect it.

use ticketing_program::admin::{EndedHold, Labeled, Lock};
use ticketing_program::{Escaped, EscapedKey};

use crate::values::span;

pub(super) fn head(has_labels: bool) -> String {
    let label = label_cell("LABEL", has_labels);
    format!("    HELD     LEFT  WAITING   OLDEST  TOKEN             FROM                   {label}KEY")
}

/// The compact header that `top` uses.
pub(super) const SHORT_HEAD: &str = "    HELD     LEFT  WAITING   OLDEST  KEY                  LABEL";

/// Formats a row for [`head`].
pub(super) fn line(Labeled { inner: lock, label, via, .. }: &Labeled<Lock>, has_labels: bool) -> String {
    let label = label_cell(label.as_deref().unwrap_or_default(), has_labels);
    let from = peer(lock.peer.as_deref(), via.as_deref(), lock.connection);
    format!("{}  {:<17} {from:<22} {label}{}", times(lock), lock.token, EscapedKey(&lock.key))
}

/// Formats a row for [`SHORT_HEAD`].
pub(super) fn short_line(Labeled { inner: lock, label, .. }: &Labeled<Lock>) -> String {
    let key = EscapedKey(&lock.key).to_string();
    format!("{}  {key:<20} {}", times(lock), Escaped(label.as_deref().unwrap_or_default()))
}

/// The header of `locks recent`.
pub(super) const ENDED_HEAD: &str =
    "ENDED                 CAUSE        HELD  TOKEN             KEY                  LABEL";

/// Formats a row for [`ENDED_HEAD`].
pub(super) fn ended_line(
    EndedHold { keys, token, label, cause, ended_at, held_seconds, .. }: &EndedHold,
) -> String {
    let keys: Vec<_> = keys.iter().map(|key| EscapedKey(key).to_string()).collect();
    let (held, keys, label) =
        (span(*held_seconds), keys.join(","), Escaped(label.as_deref().unwrap_or_default()));
    format!("{ended_at:<21} {cause:<8} {held:>8}  {token:<17} {keys:<20} {label}").trim_end().to_owned()
}

fn label_cell(label: &str, is_shown: bool) -> String {
    if is_shown { format!("{:<24} ", Escaped(label).to_string()) } else { String::new() }
}

fn times(lock: &Lock) -> String {
    let oldest = lock.oldest_wait_seconds.map(span).unwrap_or_default();
    let (held, left) = (span(lock.held_seconds), span(lock.lease_left_seconds));
    format!("{held:>8} {left:>8} {:>8} {oldest:>8}", lock.waiters)
}

/// Formats a client's address, or a placeholder if there is none.
pub(super) fn peer(peer: Option<&str>, via: Option<&str>, connection: Option<u64>) -> String {
    match (peer, via, connection) {
        (Some(peer), ..) => peer.to_owned(),
        (None, Some(via), _) => format!("(via {})", Escaped(via)),
        // The lock outlived its connection, as after `ticketing acquire`.
        (None, None, Some(_)) => "(disconnected)".to_owned(),
        (None, None, None) => "(unknown)".to_owned(),
    }
}

#[cfg(test)]
pub(super) fn example(key: &str, waiters: u32) -> Labeled<Lock> {
    let lock = Lock {
        key: key.to_owned(),
        token: 1_884_837_828_011_768,
        others: Vec::new(),
        held_since: "2026-12-17T15:30:28Z".to_owned(),
        held_seconds: 12.34,
        lease_left_seconds: 237.66,
        waiters,
        oldest_wait_seconds: (waiters > 0).then_some(3.21),
        connection: Some(7),
        peer: Some("192.168.100.200:45208".to_owned()),
    };
    Labeled::new(lock, Some("ada@host\n".to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_align_with_their_headers() {
        let (header, line) = (head(true), line(&example("job/a", 4444), true));
        for (head, value) in [("HELD", "12.3s"), ("LEFT", "237.7s"), ("WAITING", "4444"), ("OLDEST", "3.2s")]
        {
            let end = |text: &str, part: &str| text.find(part).map(|at| at + part.len());
            assert_eq!(end(&header, head), end(&line, value), "{head}\n{header}\n{line}");
        }
        for (head, value) in [
            ("TOKEN", "1884837828011768"),
            ("FROM", "192.168"),
            ("LABEL", r"ada@host\u{a}"),
            ("KEY", "job/a"),
        ] {
            assert_eq!(header.find(head), line.find(value), "{head}\n{header}\n{line}");
        }
        assert_eq!(SHORT_HEAD.find("LABEL"), short_line(&example("job/a", 0)).find(r"ada@host\u{a}"));
    }
}
