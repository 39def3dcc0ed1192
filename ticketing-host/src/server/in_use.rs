//! The credentials that a server's clients use.

use std::collections::HashMap;
use std::hash::BuildHasher as _;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ticketing_proto::server::Credential;
use ticketing_proto::time::Instant;

/// How long a secret counts after its last use. A daily job connects only for a moment.
const PERIOD: Duration = Duration::from_hours(24);

/// One credential for each secret that is in use, or was in the last day.
#[derive(Default)]
pub struct InUse(Mutex<HashMap<u64, Entry>>);

struct Entry {
    /// Each open connection has a clone.
    credential: Arc<Credential>,
    used: Instant,
}

impl Entry {
    fn is_connected(&self) -> bool {
        Arc::strong_count(&self.credential) > 1
    }
}

impl InUse {
    /// Notes a use of the secret of `credential`, which counts as connected until the result is dropped.
    pub fn enter(&self, now: Instant, credential: &Credential) -> Arc<Credential> {
        let mut all = self.lock();
        // A keyed hash avoids another copy of the secret.
        let key = all.hasher().hash_one(credential.secret().expose());
        if !all.contains_key(&key) {
            expire(now, &mut all);
        }
        let entry =
            all.entry(key).or_insert_with(|| Entry { credential: Arc::new(credential.clone()), used: now });
        entry.used = now;
        Arc::clone(&entry.credential)
    }

    /// Returns the credentials of the open connections.
    pub(super) fn connected(&self) -> Vec<Credential> {
        let all = self.lock();
        let connected = all.values().filter(|entry| entry.is_connected());
        connected.map(|entry| Credential::clone(&entry.credential)).collect()
    }

    /// Returns the credentials of the last day. An open connection counts as a use at each call.
    #[must_use]
    pub fn recent(&self, now: Instant) -> Vec<Credential> {
        self.within(now, PERIOD)
    }

    /// Like [`recent`](Self::recent), for a `span` of at most a day.
    #[must_use]
    pub fn within(&self, now: Instant, span: Duration) -> Vec<Credential> {
        let mut all = self.lock();
        expire(now, &mut all);
        let used = all.values().filter(|entry| now.saturating_since(entry.used) < span);
        used.map(|entry| Credential::clone(&entry.credential)).collect()
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<u64, Entry>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn expire(now: Instant, all: &mut HashMap<u64, Entry>) {
    all.retain(|_, entry| {
        if entry.is_connected() {
            entry.used = now;
        }
        now.saturating_since(entry.used) < PERIOD
    });
}

#[cfg(all(test, not(loom)))]
mod tests {
    use ticketing_proto::wire::auth::Secret;

    use super::*;

    fn credential(name: &str) -> Credential {
        Credential::new(name, Secret::new(name.as_bytes()), [""]).expect("valid")
    }

    #[test]
    fn a_secret_counts_for_a_day_after_its_last_use() {
        let in_use = InUse::default();
        let start = Instant::ORIGIN;
        in_use.enter(start, &credential("old"));
        in_use.enter(start, &credential("new"));
        in_use.enter(start + PERIOD / 2, &credential("new"));
        assert_eq!(in_use.connected(), []);
        assert_eq!(in_use.recent(start + PERIOD / 2).len(), 2);
        assert_eq!(in_use.within(start + PERIOD / 2, PERIOD / 4), [credential("new")]);
        assert_eq!(in_use.recent(start + PERIOD), [credential("new")]);
    }

    #[test]
    fn the_day_starts_when_a_long_connection_has_closed() {
        let in_use = InUse::default();
        let day = |count: u32| Instant::ORIGIN + count * PERIOD;
        let connection = in_use.enter(day(0), &credential("daemon"));
        assert_eq!(in_use.recent(day(2)), in_use.connected());
        drop(connection);
        assert_eq!(in_use.recent(day(2) + PERIOD / 2), [credential("daemon")]);
        assert_eq!(in_use.recent(day(3)), []);
    }
}
