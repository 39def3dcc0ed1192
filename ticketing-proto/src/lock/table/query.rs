//! Queries for a key's holders, and the details that accompany other results (`WA`, `SH-13`).

use alloc::boxed::Box;
use alloc::sync::Arc;
use core::time::Duration;

use super::Table;
use crate::id::ConnectionId;
use crate::key::KeyRef;
use crate::lock::describe::Describer;
use crate::lock::record::Record;
use crate::lock::results::{Pending, Reply};
use crate::lock::watchers::Watcher;
use crate::lock::{Caller, Cancelled, Completion, Detail, Journal, OperationKind, Resumable, Status, Work};
use crate::sharing::Version;
use crate::time::Instant;

/// Waits end at multiples of this, so that the replies to unchanged queries share commits (`WA-3`).
const TICK_NANOS: u64 = 250_000_000;

impl<J: Journal> Table<J> {
    /// Sets the limit on waiting queries, which is [`DEFAULT_MAX_WATCHERS`](crate::lock::DEFAULT_MAX_WATCHERS)
    /// at first.
    pub const fn limit_watchers(&mut self, limit: u32) {
        self.max_watchers = limit;
    }

    pub(super) const fn describe(&self, now: Instant) -> Describer<'_, J> {
        Describer { now, leases: &self.leases, waiting: &self.waiting }
    }

    /// Answers a query, or returns `None` if it waits for a change.
    #[inline(never)]
    pub(super) fn query(
        &mut self,
        now: Instant,
        Caller { connection, id, .. }: Caller<'_>,
        key: KeyRef<'_>,
        known: Option<Version>,
        wait: Duration,
        connection_limit: u32,
    ) -> Option<Status> {
        self.begin(now);
        let entry = self.look_up(now, key).id();
        if wait.is_zero() || known != Some(entry.map_or_default(|key| self.leases.holds.version(key))) {
            let state = self.describe(now).key_state(key);
            self.details.insert((connection, id), Detail::Holders(Arc::new(state)));
            return Some(Status::Holders);
        }
        if self.watchers.len() >= self.max_watchers as usize
            || self.watchers.len_of(connection) >= connection_limit as usize
            || !self.memory.admits(Work::Watcher, self.watchers.len())
        {
            return Some(Status::Busy);
        }
        let ticks = (now + wait).nanos_since(Instant::ORIGIN).div_ceil(TICK_NANOS);
        let deadline = Instant::from_origin(Duration::from_nanos(ticks.saturating_mul(TICK_NANOS)));
        self.watchers.insert(Watcher { connection, id, key: key.to_key(), deadline });
        None
    }

    /// Removes a waiting query, which completes as timed out (`WA-6`).
    #[inline(never)]
    pub(super) fn stop(&mut self, connection: ConnectionId, query: u64) -> Status {
        let Some(watcher) = self.watchers.pop_of(connection, Some(query)) else {
            return Status::Cancelled(Cancelled::Nothing);
        };
        self.complete_query(&watcher, Status::TimedOut);
        Status::Cancelled(Cancelled::Waiter)
    }

    /// Wakes the watchers of the keys of a hold that has started or is ending.
    #[cold]
    pub(super) fn wake_watchers(&mut self, hold: Record) {
        for &key in self.leases.holds.keys(&hold) {
            self.watchers.wake(self.leases.holds.key(key));
        }
    }

    /// Answers one watcher that was woken or has timed out. Returns whether there was one.
    pub(super) fn answer_watcher(&mut self, now: Instant) -> bool {
        if self.watchers.is_empty() {
            return false;
        }
        let describer = Describer { now, leases: &self.leases, waiting: &self.waiting };
        let due = self.watchers.pop_due(now, |key| describer.key_state(key.as_key_ref()));
        let Some((watcher, state)) = due else { return false };
        self.details.insert((watcher.connection, watcher.id), Detail::Holders(state));
        self.complete_query(&watcher, Status::Holders);
        true
    }

    /// Completes every waiting query as unknown, because the node has stopped leading (`WA-7`).
    pub(in crate::lock) fn fail_watchers(&mut self) {
        while let Some(watcher) = self.watchers.pop_any() {
            self.complete_query(&watcher, Status::Unknown);
        }
    }

    fn complete_query(&mut self, &Watcher { connection, id, .. }: &Watcher, status: Status) {
        let completion = Completion { connection, id, kind: OperationKind::Watch, status };
        self.results.push(Reply::Extended(Pending { completion, hold: None, is_shared: false }));
    }

    pub(super) fn remove_detail(&mut self, origin: (ConnectionId, u64)) -> Option<Detail> {
        self.details.remove(&origin)
    }

    /// Records the slot of a hold for the request that is granted it or finds it.
    pub(super) fn add_slot(&mut self, origin: (ConnectionId, u64), hold: Record) {
        self.details.insert(origin, Detail::Slot(self.leases.holds.share(hold).0));
    }

    /// Records the detail of an acquire's immediate result.
    pub(super) fn add_detail(&mut self, caller: Caller<'_>, copy: &Resumable<'_>, status: Status) {
        let origin = (caller.connection, caller.id);
        let holds = &self.leases.holds;
        if status == Status::TimedOut && copy.explains_timeout {
            let keys = copy.keys.as_slice().iter().filter_map(|&key| holds.look_up(key).id());
            let blocker = self.describe(self.leases.now()).blocker(keys, None);
            self.details.extend(blocker.map(|blocker| (origin, Detail::Blocker(Box::new(blocker)))));
        } else if matches!(status, Status::Granted { .. } | Status::Found(_))
            && let Some(hold) = holds.find_request(copy.request)
        {
            self.add_slot(origin, hold);
        }
    }

    /// Records the cause of a waiter's timeout, if its copy has asked for it. The waiter must still be queued.
    pub(super) fn explain_timeout(&mut self, waiter: u32) {
        if self.waiting.copy_of(waiter).is_some_and(|copy| copy.explains_timeout)
            && let Some(blocker) =
                self.describe(self.leases.now()).blocker(self.waiting.keys_of(waiter), Some(waiter))
        {
            self.details.insert(self.waiting.origin(waiter), Detail::Blocker(Box::new(blocker)));
        }
    }
}
