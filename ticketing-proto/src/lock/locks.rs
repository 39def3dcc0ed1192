use alloc::vec::Vec;
use core::fmt::{self, Debug};
use core::time::Duration;

use super::history::Notable;
use super::{
    Acquire, Answer, Caller, Completion, Detail, Grant, Horizon, Keys, LockStatistics, Notice, Operation,
    Outcome, Release, Status, Usage,
};
use crate::id::ConnectionId;
use crate::key::KeyRef;
use crate::label::Label;
use crate::time::Instant;

/// The lock state to persist when a server stops (`FI-8`).
#[derive(Clone, PartialEq, Eq)]
pub struct ShutdownState {
    /// The longest remaining lease.
    pub longest: Duration,
    /// The [encoded](super::Holds::write) holds, with their remaining leases rounded up to whole seconds.
    /// `None` if unknown holds from before the last restart may still be live.
    ///
    /// The bytes contain request ids, which are secrets (`XA-1`).
    pub holds: Option<Vec<u8>>,
}

impl Debug for ShutdownState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let holds_len = self.holds.as_ref().map(Vec::len);
        f.debug_struct("ShutdownState")
            .field("longest", &self.longest)
            .field("holds_len", &holds_len)
            .finish()
    }
}

/// A server's lock backend: a [`Table`](super::Table) when standalone, or a [`Leader`](super::Leader) in a
/// cluster.
///
/// Results are immediate or deferred, and deferred results may arrive in any order. After each call that
/// takes `now`, drain [`poll_answer`](Self::poll_answer) and check [`poll_timeout`](Self::poll_timeout). A
/// `now` that goes backwards is clamped.
///
/// **A caller** needs six methods, which the [module's example](super#example) shows: [`acquire`](Self::acquire),
/// [`release`](Self::release), [`poll_answer`](Self::poll_answer), [`answered`](Self::answered),
/// [`poll_timeout`](Self::poll_timeout) and [`handle_timeout`](Self::handle_timeout). If clients can leave before
/// they receive a result, it also needs [`disconnect`](Self::disconnect) and [`take_back`](Self::take_back).
///
/// **A new backend** must implement the required methods. With the defaults of the provided methods, it does not
/// offer the extended protocol, persists nothing and reports no lock events.
///
/// | Purpose | Required | Provided |
/// | --- | --- | --- |
/// | Requests | [`acquire`](Self::acquire), [`release`](Self::release), [`acquire_set`](Self::acquire_set), [`release_set`](Self::release_set), [`acquire_once`](Self::acquire_once) | |
/// | Results | [`poll_answer`](Self::poll_answer), [`answered`](Self::answered), [`refuse`](Self::refuse), [`take_back`](Self::take_back) | |
/// | Time | [`poll_timeout`](Self::poll_timeout), [`handle_timeout`](Self::handle_timeout), [`handle_deadlines`](Self::handle_deadlines) | |
/// | Closed connections | [`disconnect`](Self::disconnect) | [`remove_queries`](Self::remove_queries) |
/// | Extended protocol | | [`execute`](Self::execute), [`poll_completion`](Self::poll_completion), [`take_detail`](Self::take_detail), [`horizon`](Self::horizon) |
/// | Supported features | | [`supports_extension`](Self::supports_extension), [`supports_sharing`](Self::supports_sharing), [`supports_checkpoints`](Self::supports_checkpoints), [`supports_jobs`](Self::supports_jobs) |
/// | Persistence | | [`has_entry`](Self::has_entry), [`has_unsaved_checkpoints`](Self::has_unsaved_checkpoints), [`is_unrecorded`](Self::is_unrecorded), [`left`](Self::left) |
/// | Lock events | | [`watch`](Self::watch), [`take_notices`](Self::take_notices) |
/// | Monitoring | [`tokens_left`](Self::tokens_left), [`usage`](Self::usage), [`statistics`](Self::statistics) | [`watchers`](Self::watchers) |
pub trait Locks: Debug {
    // Requests

    /// Tries to acquire `key` (`OP-10`). The request counts as in flight until [`answered`](Self::answered).
    ///
    /// Returns `None` if the [`Answer`] is deferred. A waiter removed by [`disconnect`](Self::disconnect) is
    /// never answered.
    fn acquire(&mut self, now: Instant, acquire: Acquire, key: KeyRef<'_>) -> Option<Outcome>;

    /// Releases `key` if the token holds it (`OP-5`). Returns `None` if the [`Answer`] is deferred.
    fn release(&mut self, now: Instant, release: Release, key: KeyRef<'_>) -> Option<Outcome>;

    /// Like [`acquire`](Self::acquire), for several keys under one token and lease.
    ///
    /// The grant is atomic. The request queues for all keys together, so no later request overtakes it on any
    /// of them.
    fn acquire_set(&mut self, now: Instant, acquire: Acquire, keys: &Keys<'_>) -> Option<Outcome>;

    /// Releases `keys` if the token holds exactly that set. Otherwise releases nothing.
    fn release_set(&mut self, now: Instant, release: Release, keys: &Keys<'_>) -> Option<Outcome>;

    /// Like [`acquire`](Self::acquire), but treats a repeated `id` and key, on any connection, as a retry
    /// after a lost reply.
    ///
    /// If the original is waiting, the retry takes its queue position with a new wait and lease, and the
    /// original completes with [`Outcome::TakenOver`]. If the original was granted, its hold is replaced by a
    /// new grant, ahead of all waiters.
    ///
    /// Forked processes may share IDs, so the result is [`Outcome::Busy`] while the hold belongs to another
    /// open connection. The client must retry until the server sees that connection close or the lease
    /// expires. After a leader change or restart, a retry is an ordinary acquire.
    fn acquire_once(&mut self, now: Instant, acquire: Acquire, key: KeyRef<'_>) -> Option<Outcome>;

    // Results

    /// Returns the next deferred result.
    #[must_use]
    fn poll_answer(&mut self) -> Option<Answer>;

    /// Reports that `count` acquire replies were fully written or dropped, and are no longer in flight.
    ///
    /// # Panics
    /// If fewer than `count` acquires are in flight.
    fn answered(&mut self, count: usize);

    /// Counts an acquire as in flight when the caller rejects it as busy under a limit of its own.
    fn refuse(&mut self);

    /// Revokes a grant that was not delivered to its client (`OP-7`). An extended hold stays if it has since
    /// been found, renewed or inherited (`XA-5`).
    fn take_back(&mut self, now: Instant, grant: Grant);

    // Time

    /// Returns when to call [`handle_timeout`](Self::handle_timeout), or `None` if no timer is set.
    #[must_use]
    fn poll_timeout(&self) -> Option<Instant>;

    /// Handles a bounded batch of due timeouts. If more remain, [`poll_timeout`](Self::poll_timeout) is due
    /// immediately.
    fn handle_timeout(&mut self, now: Instant);

    /// Processes the deadlines that must precede new input (`OP-6`). A server calls it once before each
    /// batch of requests. It is optional for a [`Table`](super::Table), where a request first processes the
    /// deadlines of its own key.
    fn handle_deadlines(&mut self, now: Instant);

    // Closed connections

    /// Removes the connection's waiters from the queues and the in-flight count, and passes their request IDs
    /// to `each` (`OP-7`).
    ///
    /// Its other deferred results still appear in [`poll_answer`](Self::poll_answer) and stay in flight until
    /// [`answered`](Self::answered).
    fn disconnect(&mut self, now: Instant, connection: ConnectionId, each: impl FnMut(u64));

    /// Removes the connection's waiting queries without a result, and passes their IDs to `each` (`WA-6`).
    fn remove_queries(&mut self, connection: ConnectionId, each: &mut dyn FnMut(u64)) {
        let _ = (connection, each);
    }

    /// Executes the acquires that are postponed for a connection whose input has ended (`TR-10`). The default does
    /// nothing.
    #[doc(hidden)]
    fn finish_input(&mut self, now: Instant, connection: ConnectionId) {
        let _ = (now, connection);
    }

    // Extended protocol

    /// Executes a request of the extended protocol. Returns `None` if its [`Completion`] is deferred. An
    /// acquire that joins a queue returns [`Status::Queued`], which is not a final result.
    ///
    /// Every acquire counts as in flight until its final result is [`answered`](Self::answered). The default
    /// implementation returns [`Status::Unavailable`].
    fn execute(&mut self, now: Instant, caller: Caller<'_>, operation: &Operation<'_>) -> Option<Status> {
        let _ = (now, caller);
        Some(unavailable(self, operation))
    }

    /// Returns the next deferred result of [`execute`](Self::execute). Drain it together with
    /// [`poll_answer`](Self::poll_answer).
    #[must_use]
    fn poll_completion(&mut self) -> Option<Completion> {
        None
    }

    /// Takes the [`Detail`] of the request with this connection and ID, once its final result is returned.
    ///
    /// Call it for every final result of a query or an advance, and of an acquire that has a limit above 1 or
    /// explains its timeout, even if the connection has closed. Ignore a detail that does not match the
    /// status.
    #[must_use]
    fn take_detail(&mut self, connection: ConnectionId, id: u64) -> Option<Detail> {
        let _ = (connection, id);
        None
    }

    /// Returns the period for which all finished request ids are remembered (`XA-4`).
    #[must_use]
    fn horizon(&self) -> Horizon {
        Horizon::default()
    }

    // Supported features

    /// Returns whether the server may offer the extended protocol. The default is `false`.
    #[must_use]
    fn supports_extension(&self) -> bool {
        false
    }

    /// Returns whether the server may offer limits and queries (`SH-10`). The default is `false`.
    #[must_use]
    fn supports_sharing(&self) -> bool {
        false
    }

    /// Returns whether the server may offer checkpoints (`CP-7`). The default is `false`.
    #[must_use]
    fn supports_checkpoints(&self) -> bool {
        false
    }

    /// Returns whether the server may offer jobs (`JB-14`), which need checkpoints. The default is `false`.
    #[must_use]
    fn supports_jobs(&self) -> bool {
        false
    }

    // Persistence

    /// Returns whether there is data to persist or replicate.
    #[must_use]
    fn has_entry(&self) -> bool {
        false
    }

    /// Returns whether [`Table::take_checkpoint_changes`](super::Table::take_checkpoint_changes) has records
    /// to save. The default is `false`.
    #[must_use]
    fn has_unsaved_checkpoints(&self) -> bool {
        false
    }

    /// Returns whether acquires are being rejected because state cannot be persisted.
    #[must_use]
    fn is_unrecorded(&self) -> bool {
        false
    }

    /// Returns the holds to persist if the server stops at `now`, and their longest remaining lease.
    ///
    /// An in-memory table reports all live holds, in linear time. The default implementation reports none.
    #[must_use]
    fn left(&self, now: Instant) -> ShutdownState {
        let _ = now;
        ShutdownState { longest: Duration::ZERO, holds: None }
    }

    /// Like [`left`](Self::left), but passes the start of the holds to `spill` in chunks and returns only the
    /// rest, so that they are never in memory as a whole.
    #[doc(hidden)] // Not public API.
    #[must_use]
    fn spill_left(&self, now: Instant, spill: &mut dyn FnMut(&[u8])) -> ShutdownState {
        let _ = spill;
        self.left(now)
    }

    // Lock events

    /// Enables or disables lock events. They are disabled by default.
    fn watch(&mut self, is_watched: bool) {
        let _ = is_watched;
    }

    /// Takes the lock events since the last call, in order. See [`watch`](Self::watch).
    #[must_use]
    fn take_notices(&mut self) -> Vec<Notice> {
        Vec::new()
    }

    /// Like [`take_notices`](Self::take_notices), with each client's label. The default implementation has none.
    #[doc(hidden)]
    #[must_use]
    fn take_labeled_notices(&mut self) -> Vec<(Notice, Label)> {
        self.take_notices().into_iter().map(|notice| (notice, Label::EMPTY)).collect()
    }

    /// Starts collecting notable events. The caller must then [take](Self::take_history) them after each call.
    #[doc(hidden)]
    fn keep_history(&mut self) {}

    /// Reports each wait that has become long since the last call, which should be a few seconds ago.
    #[doc(hidden)]
    fn note_long_waits(&mut self, now: Instant) {
        let _ = now;
    }

    /// Takes the notable events since the last call, in order.
    #[doc(hidden)]
    #[must_use]
    fn take_history(&mut self) -> Vec<Notable> {
        Vec::new()
    }

    // Monitoring

    /// Returns the number of fencing tokens that can still be issued (`FI-6`).
    #[must_use]
    fn tokens_left(&self) -> u64;

    /// Returns the usage of each admission limit.
    #[must_use]
    fn usage(&self) -> Usage;

    /// Returns the cumulative statistics.
    #[must_use]
    fn statistics(&self) -> &LockStatistics;

    /// Returns the number of waiting queries.
    #[must_use]
    fn watchers(&self) -> usize {
        0
    }
}

/// Rejects `operation` without executing it.
#[cold]
pub(super) fn unavailable(locks: &mut (impl Locks + ?Sized), operation: &Operation<'_>) -> Status {
    if operation.kind().is_acquire() {
        locks.refuse();
    }
    Status::Unavailable
}
