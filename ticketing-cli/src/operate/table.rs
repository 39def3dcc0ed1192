//! Locks as lines. The key comes last: it may have any length, and letters of any width.

use ticketing_program::EscapedKey;
use ticketing_program::admin::Lock;

pub(super) const HEAD: &str =
    "    HELD     LEFT  WAITING   OLDEST  TOKEN             FROM                   KEY";

/// The same for narrow terminals.
pub(super) const SHORT_HEAD: &str = "    HELD     LEFT  WAITING   OLDEST  KEY";

/// A lock under that head.
pub(super) fn line(lock: &Lock) -> String {
    let from = peer(lock.peer.as_deref(), lock.connection);
    format!("{}  {:<17} {from:<22} {}", times(lock), lock.token, EscapedKey(&lock.key))
}

/// The same for narrow terminals.
pub(super) fn short_line(lock: &Lock) -> String {
    format!("{}  {}", times(lock), EscapedKey(&lock.key))
}

fn times(lock: &Lock) -> String {
    let oldest = lock.oldest_wait_seconds.map(span).unwrap_or_default();
    let (held, left) = (span(lock.held_seconds), span(lock.lease_left_seconds));
    format!("{held:>8} {left:>8} {:>8} {oldest:>8}", lock.waiters)
}

/// Where a connection comes from, as far as that is known.
pub(super) fn peer(peer: Option<&str>, connection: Option<u64>) -> String {
    match (peer, connection) {
        (Some(peer), _) => peer.to_owned(),
        // The lock outlives it, as one of `ticketing acquire` does.
        (None, Some(_)) => "(disconnected)".to_owned(),
        (None, None) => "(unknown)".to_owned(),
    }
}

/// A span in seconds.
pub(super) fn span(seconds: f64) -> String {
    if seconds < 1000.0 { format!("{seconds:.1}s") } else { format!("{seconds:.0}s") }
}

#[cfg(test)]
pub(super) fn example(key: &str, waiters: u32) -> Lock {
    Lock {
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
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_stand_under_their_heads() {
        let line = line(&example("job/a", 4444));
        for (head, value) in [("HELD", "12.3s"), ("LEFT", "237.7s"), ("WAITING", "4444"), ("OLDEST", "3.2s")]
        {
            let end = |text: &str, part: &str| text.find(part).map(|at| at + part.len());
            assert_eq!(end(HEAD, head), end(&line, value), "{head}\n{HEAD}\n{line}");
        }
        for (head, value) in [("TOKEN", "1884837828011768"), ("FROM", "192.168"), ("KEY", "job/a")] {
            assert_eq!(HEAD.find(head), line.find(value), "{head}\n{HEAD}\n{line}");
        }
    }
}
