//! What a server needs from its lock table, beyond the calls of [`Locks`].

use alloc::vec::Vec;
use core::fmt::{self, Debug};
use core::time::Duration;

use super::history::Notable;
use super::{Acquire, Horizon, LockStatistics, Locks, Operation, Outcome, Spill, Status, Usage};
use crate::id::ConnectionId;
use crate::key::KeyRef;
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

/// The lock table of a [`Hub`](crate::server::Hub).
///
/// No method has a default, so a wrapper that omits one does not compile.
pub trait Backend: Locks {
    // Requests

    /// Like [`acquire`](Locks::acquire), but treats a repeated `id` and key, on any connection, as a retry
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

    /// Counts an acquire as in flight when the caller rejects it as busy under a limit of its own.
    fn refuse(&mut self);

    /// Returns the period for which all finished request ids are remembered (`XA-4`).
    #[must_use]
    fn horizon(&self) -> Horizon;

    /// Processes the deadlines that must precede new input (`OP-6`). A server calls it once before each
    /// batch of requests. It is optional for a [`Table`](super::Table), where a request first processes the
    /// deadlines of its own key.
    fn handle_deadlines(&mut self, now: Instant);

    // Closed connections

    /// Removes the connection's waiting queries without a result, and passes their IDs to `each` (`WA-6`).
    fn remove_queries(&mut self, connection: ConnectionId, each: &mut dyn FnMut(u64));

    /// Executes the acquires that are postponed for a connection whose input has ended (`TR-10`).
    fn finish_input(&mut self, now: Instant, connection: ConnectionId);

    // Persistence

    /// Returns whether there is data to persist or replicate.
    #[must_use]
    fn has_entry(&self) -> bool;

    /// Returns whether [`Table::take_checkpoint_changes`](super::Table::take_checkpoint_changes) has records
    /// to save.
    #[must_use]
    fn has_unsaved_checkpoints(&self) -> bool;

    /// Returns whether acquires are being rejected because state cannot be persisted.
    #[must_use]
    fn is_unrecorded(&self) -> bool;

    /// Returns the holds to persist if the server stops at `now`, and their longest remaining lease, in linear time.
    ///
    /// With `spill`, passes the start of the holds to it in chunks and returns only the rest, so that they are never
    /// in memory as a whole.
    #[must_use]
    fn left(&self, now: Instant, spill: Option<Spill<'_>>) -> ShutdownState;

    // History

    /// Starts collecting notable events. The caller must then [take](Self::take_history) them after each call.
    fn keep_history(&mut self);

    /// Reports each wait that has become long since the last call, which should be a few seconds ago.
    fn note_long_waits(&mut self, now: Instant);

    /// Takes the notable events since the last call, in order.
    #[must_use]
    fn take_history(&mut self) -> Vec<Notable>;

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
    fn watchers(&self) -> usize;
}

/// Rejects `operation` without executing it.
#[cold]
pub(super) fn unavailable(locks: &mut impl Backend, operation: &Operation<'_>) -> Status {
    if operation.kind().is_acquire() {
        locks.refuse();
    }
    Status::Unavailable
}
