//! Queries that wait for the holders of a key to change (`WA-2`).

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::sync::Arc;

use crate::id::ConnectionId;
use crate::key::Key;
use crate::sharing::KeyState;
use crate::time::Instant;

/// The default limit on waiting queries (`WA-7`).
pub const DEFAULT_MAX_WATCHERS: u32 = 100_000;

/// All waiting queries. Each has a serial number, because a client may reuse its frame ids.
#[derive(Default, Debug)]
pub(super) struct Watchers {
    watchers: BTreeMap<u64, Watcher>,
    last_serial: u64,
    /// The watchers of each key that has not changed.
    by_key: BTreeMap<Key, BTreeSet<u64>>,
    /// The frame id and serial number of each connection's watchers.
    by_connection: BTreeMap<ConnectionId, BTreeSet<(u64, u64)>>,
    timeouts: BTreeSet<(Instant, u64)>,
    woken: VecDeque<Woken>,
}

#[derive(Debug)]
pub(super) struct Watcher {
    pub(super) connection: ConnectionId,
    pub(super) id: u64,
    pub(super) key: Key,
    pub(super) deadline: Instant,
}

/// The watchers of a key that has changed.
#[derive(Debug)]
struct Woken {
    serials: BTreeSet<u64>,
    /// The reply that they share, once the first one is answered.
    state: Option<Arc<KeyState>>,
}

impl Watchers {
    pub(super) fn len(&self) -> usize {
        self.watchers.len()
    }

    pub(super) fn len_of(&self, connection: ConnectionId) -> usize {
        self.by_connection.get(&connection).map_or(0, BTreeSet::len)
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.watchers.is_empty()
    }

    pub(super) fn insert(&mut self, watcher: Watcher) {
        self.last_serial += 1;
        let serial = self.last_serial;
        self.by_key.entry(watcher.key.clone()).or_default().insert(serial);
        self.by_connection.entry(watcher.connection).or_default().insert((watcher.id, serial));
        self.timeouts.insert((watcher.deadline, serial));
        self.watchers.insert(serial, watcher);
    }

    /// Ends the wait of every watcher of `key`, in constant work per key.
    pub(super) fn wake(&mut self, key: &Key) {
        self.woken.extend(self.by_key.remove(key).map(|serials| Woken { serials, state: None }));
    }

    /// Returns when a watcher must be answered next. `now` stands for a watcher that was woken.
    pub(super) fn next_due(&self, now: Instant) -> Option<Instant> {
        let deadline = self.timeouts.first()?.0;
        Some(if self.woken.is_empty() { deadline } else { now })
    }

    /// Removes a watcher that was woken or has timed out, and returns it with its reply.
    pub(super) fn pop_due(
        &mut self,
        now: Instant,
        describe: impl Fn(&Key) -> KeyState,
    ) -> Option<(Watcher, Arc<KeyState>)> {
        while let Some(mut woken) = self.woken.pop_front() {
            while let Some(serial) = woken.serials.pop_first() {
                // A watcher may have been stopped since it was woken.
                let Some(watcher) = self.remove(serial) else { continue };
                let state = Arc::clone(woken.state.get_or_insert_with(|| Arc::new(describe(&watcher.key))));
                self.woken.extend((!woken.serials.is_empty() && !self.is_empty()).then_some(woken));
                return Some((watcher, state));
            }
        }
        let &(_, serial) = self.timeouts.first().filter(|&&(deadline, _)| deadline <= now)?;
        let watcher = self.remove(serial)?;
        let state = Arc::new(describe(&watcher.key));
        Some((watcher, state))
    }

    /// Removes the watcher of `connection` that has this frame id, or with `None` any of its watchers.
    pub(super) fn pop_of(&mut self, connection: ConnectionId, id: Option<u64>) -> Option<Watcher> {
        let range = (id.unwrap_or(0), 0)..=(id.unwrap_or(u64::MAX), u64::MAX);
        let &(_, serial) = self.by_connection.get(&connection)?.range(range).next()?;
        self.remove(serial)
    }

    pub(super) fn pop_any(&mut self) -> Option<Watcher> {
        self.remove(*self.watchers.first_key_value()?.0)
    }

    fn remove(&mut self, serial: u64) -> Option<Watcher> {
        let watcher = self.watchers.remove(&serial)?;
        remove_from(&mut self.by_connection, &watcher.connection, &(watcher.id, serial));
        self.timeouts.remove(&(watcher.deadline, serial));
        remove_from(&mut self.by_key, &watcher.key, &serial);
        if self.watchers.is_empty() {
            self.woken = VecDeque::new();
        }
        Some(watcher)
    }
}

/// Removes `value` from the set of `key`, and the set once it is empty.
fn remove_from<K: Ord, V: Ord>(sets: &mut BTreeMap<K, BTreeSet<V>>, key: &K, value: &V) {
    if sets.get_mut(key).is_some_and(|set| set.remove(value) && set.is_empty()) {
        sets.remove(key);
    }
}
