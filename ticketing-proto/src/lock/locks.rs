use alloc::vec::Vec;
use core::fmt::Debug;

use super::{
    Acquire, Answer, Caller, Completion, Detail, Grant, Keys, Notice, Operation, Outcome, Release, Status,
};
use crate::id::ConnectionId;
use crate::key::KeyRef;
use crate::time::Instant;

/// The calls that drive a lock table: a [`Table`](super::Table) when standalone, or a [`Leader`](super::Leader) in a
/// cluster.
///
/// Results are immediate or deferred, and deferred results may arrive in any order. After each call that
/// takes `now`, drain [`poll_answer`](Self::poll_answer) and check [`poll_timeout`](Self::poll_timeout). A
/// `now` that goes backwards is clamped.
///
/// A caller needs six methods, which the [module's example](super#example) shows: [`acquire`](Self::acquire),
/// [`release`](Self::release), [`poll_answer`](Self::poll_answer), [`answered`](Self::answered),
/// [`poll_timeout`](Self::poll_timeout) and [`handle_timeout`](Self::handle_timeout). If clients can leave before
/// they receive a result, it also needs [`disconnect`](Self::disconnect) and [`take_back`](Self::take_back).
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

    // Results

    /// Returns the next deferred result.
    #[must_use]
    fn poll_answer(&mut self) -> Option<Answer>;

    /// Reports that `count` acquire replies were fully written or dropped, and are no longer in flight.
    ///
    /// # Panics
    /// If fewer than `count` acquires are in flight.
    fn answered(&mut self, count: usize);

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

    // Closed connections

    /// Removes the connection's waiters from the queues and the in-flight count, and passes their request IDs
    /// to `each` (`OP-7`).
    ///
    /// Its other deferred results still appear in [`poll_answer`](Self::poll_answer) and stay in flight until
    /// [`answered`](Self::answered).
    fn disconnect(&mut self, now: Instant, connection: ConnectionId, each: impl FnMut(u64));

    // Extended protocol

    /// Executes a request of the extended protocol. Returns `None` if its [`Completion`] is deferred. An
    /// acquire that joins a queue returns [`Status::Queued`], which is not a final result.
    ///
    /// Every acquire counts as in flight until its final result is [`answered`](Self::answered).
    fn execute(&mut self, now: Instant, caller: Caller<'_>, operation: &Operation<'_>) -> Option<Status>;

    /// Returns the next deferred result of [`execute`](Self::execute). Drain it together with
    /// [`poll_answer`](Self::poll_answer).
    #[must_use]
    fn poll_completion(&mut self) -> Option<Completion>;

    /// Takes the [`Detail`] of the request with this connection and ID, once its final result is returned.
    ///
    /// Call it for every final result of a query or an advance, and of an acquire that has a limit above 1 or
    /// explains its timeout, even if the connection has closed. Ignore a detail that does not match the
    /// status.
    #[must_use]
    fn take_detail(&mut self, connection: ConnectionId, id: u64) -> Option<Detail>;

    // Lock events

    /// Enables or disables lock events. They are disabled by default.
    fn watch(&mut self, is_watched: bool);

    /// Takes the lock events since the last call, in order. See [`watch`](Self::watch).
    #[must_use]
    fn take_notices(&mut self) -> Vec<Notice>;
}
