//! The lock table, and its implementations of [`Locks`] and [`Backend`] as adapters for the paths in the submodules.

// Rustdoc lists methods in the order of these declarations.
mod constructors;

mod acquire;
mod admin;
mod bound;
mod checkpoint;
mod deadlines;
mod events;
mod history;
mod persistence;
mod query;
mod queue;
mod release;
mod renew;
mod reservation;
mod restore;
mod retry;
mod sweep;
mod throttle;
mod unsaved;

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;

use super::TokenRange;
use super::admission::{Gate, GateUsage};
use super::backend::{Backend, ShutdownState, unavailable};
use super::column::Column;
use super::finished::{Finished, Horizon};
use super::history::{Ending, Notable};
use super::journal::Journal;
use super::leases::{Inheritance, Leases};
use super::locks::Locks;
use super::memory::MemoryGate;
use super::operation::{Caller, Completion, Detail, Operation, Status};
use super::record::KeyId;
use super::request::{Kind, Request};
use super::results::{Pending, Reply, Results, outcome_of};
use super::stream::Spill;
use super::waiting::Waiting;
use super::watchers::Watchers;
use super::{Acquire, Answer, Grant, Keys, Notice, Outcome, Release};
use crate::checkpoint::{MAX_NUMBER, Report, RunResult};
use crate::histogram::Histogram;
use crate::id::{ConnectionId, Token};
use crate::key::KeyRef;
use crate::limits::{LeaseSecs, Limits};
use crate::time::Instant;

use bound::LeaseBound;
use checkpoint::Storage;
use history::Collector;
pub use reservation::RESUME_PERIOD;
use sweep::Sweep;
use throttle::Shares;

/// The maximum number of deadlines, or of similar units of work, that one call processes.
const BUDGET: usize = 1024;

/// Configuration for a [`Table`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TableConfig {
    /// The admission limits. The table enforces `keys`, `acquires`, `waiters` and `waiters_per_key`.
    pub limits: Limits,
    /// The tokens that may be issued (`FI-8`).
    pub tokens: TokenRange,
    /// The seed for hashing keys. It must be random and secret, because clients choose the keys.
    pub hash_seed: [u64; 2],
}

/// The usage of a table's limits. An expired hold is counted until the table processes it, but never causes a
/// rejection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Usage {
    /// Acquires that were received and whose reply is not yet fully written.
    pub acquires: GateUsage,
    /// Keys that are held, once for each hold, or reserved for a multi-key acquire.
    pub keys: GateUsage,
    /// Waiters in all queues.
    pub waiters: GateUsage,
}

/// The lock table of one node: holds, waiters, deadlines and admission limits.
///
/// Use it through [`Locks`], as in the [module's example](super#example). A request completes immediately
/// unless it queues or its lease must first be [persisted](crate::server::Hub::restore).
///
/// Each request first processes its key's expired deadlines (`OP-6`), so a late timer never changes the
/// result. Work per call is bounded, with two exceptions. A disconnect removes all of the connection's
/// waiters. Before the table rejects an acquire, it removes expired entries until there is capacity.
///
/// The [`Journal`] `J` receives every change to the holds.
#[derive(Debug)]
pub struct Table<J = ()> {
    leases: Leases<J>,
    /// The last token that may be issued.
    last_token: u64,
    waiting: Waiting,
    /// Keys whose next waiter may fit, because the queue has lost an entry or promotion was interrupted.
    unblocked: VecDeque<KeyId>,
    pub(super) results: Results,
    acquires: Gate,
    keys: Gate,
    waiters: Gate,
    waiters_per_key: u32,
    memory: MemoryGate,
    /// Whether the tokens ran out and the remaining waiters are being rejected (`FI-6`).
    is_draining: bool,
    sweep: Sweep,
    bound: LeaseBound,
    /// The lock events not yet taken, if the table is watched.
    events: Option<Vec<Notice>>,
    history: Collector,
    statistics: LockStatistics,
    /// The connection of each hold's latest grant or renewal, if tracked.
    connections: Option<Column<Option<ConnectionId>>>,
    /// The open connections that have used [`acquire_once`](Backend::acquire_once).
    retrying: BTreeSet<ConnectionId>,
    finished: Finished,
    shares: Shares,
    /// The end of the [`RESUME_PERIOD`], until it has been processed.
    reserved_until: Option<Instant>,
    watchers: Watchers,
    max_watchers: u32,
    storage: Storage,
    max_checkpoints: u32,
    /// The details of results that the server has not taken, by connection and request.
    details: BTreeMap<(ConnectionId, u64), Detail>,
}

/// Cumulative lock table statistics.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
#[non_exhaustive]
pub struct LockStatistics {
    /// Holds whose lease expired.
    pub expired: u64,
    /// Holds that an operator has [broken](super::LockAdmin::break_hold).
    pub broken: u64,
    /// Wait times of acquires that queued and were granted.
    pub waits: Histogram,
    /// Durations of holds that were released, revoked or expired.
    pub holds: Histogram,
    /// Renewal requests that were applied to a hold.
    pub renewals: u64,
    /// Renewal requests that matched no hold.
    pub renewals_refused: u64,
    /// Resumed acquires that found their hold.
    pub resumed_holds: u64,
    /// Resumed acquires that kept their queue position.
    pub resumed_waiters: u64,
    /// Acquires and renewals that failed because the state cannot be written.
    pub storage_failures: u64,
    /// Advances that were executed, including those that only read (`CP-2`).
    pub advances: u64,
    /// Advances that raised a number.
    pub checkpoints_raised: u64,
    /// Advances that were refused by the limit on checkpoints (`CP-5`).
    pub checkpoints_refused: u64,
    /// Failed attempts to save checkpoints on a standalone server (`CP-3`).
    pub checkpoint_sync_failures: u64,
    /// Acquires that a leader postponed because its commits were behind (`XO-3`).
    pub postponed: u64,
}

impl<J: Journal> Table<J> {
    /// Makes new holds, waiters, watchers and checkpoints pass `memory` (`AD-4`).
    #[doc(hidden)]
    pub const fn limit_memory(&mut self, memory: MemoryGate) {
        self.memory = memory;
    }

    /// Swaps the holds with those in `with`. There must be no waiters. The count of acquires in flight is
    /// kept.
    pub(super) fn restart(&mut self, now: Instant, with: &mut Inheritance) {
        debug_assert_eq!(self.waiters.used(), 0, "waiters have left before");
        let now = self.leases.advance_clock(now);
        self.leases.restart(with);
        self.finished.invalidate_marks();
        self.waiting.set_epoch(with.epoch);
        self.reserved_until = self.leases.holds.has_extended().then(|| now + RESUME_PERIOD);
        if self.reserved_until.is_some() {
            self.waiting.start_numbering();
        }
        self.unblocked.clear();
        let held = self.leases.holds.len();
        self.keys.lower(self.keys.used());
        self.keys.raise_by(held as u64);
        self.is_draining = false;
        self.connections = self.connections.take().map(|_| Column::default());
        self.sweep = if held == 0 { Sweep::Off } else { Sweep::At(now) };
    }

    pub(super) const fn journal(&self) -> &J {
        &self.leases.journal
    }

    pub(super) const fn journal_mut(&mut self) -> &mut J {
        &mut self.leases.journal
    }

    pub(super) const fn now(&self) -> Instant {
        self.leases.now()
    }

    pub(super) fn advance_clock(&mut self, now: Instant) {
        self.leases.advance_clock(now);
    }

    /// Counts a postponed acquire as in flight.
    pub(super) fn count_postponed(&mut self) {
        self.acquires.raise();
        self.statistics.postponed += 1;
    }

    /// Extends the token range to `last`. The range never shrinks.
    pub fn extend_tokens(&mut self, last: Token) {
        self.bound.is_unreserved &= last.value() <= self.last_token;
        self.last_token = self.last_token.max(last.value());
    }
}

impl<J: Journal> Table<J> {
    /// Returns `status`, or withholds it if it confirms a lease that is longer than the persisted bound.
    #[inline]
    fn confirm(
        &mut self,
        caller: Caller<'_>,
        operation: &Operation<'_>,
        status: Status,
        lease: LeaseSecs,
    ) -> Option<Status> {
        if !self.bound.covers(lease)
            && matches!(status, Status::Granted { .. } | Status::Found(_) | Status::Renewed)
        {
            self.bound.withhold(lease, Reply::Extended(Pending::new(caller, operation, status)));
            return None;
        }
        Some(status)
    }
}

impl<J: Journal> Locks for Table<J> {
    #[cfg_attr(not(ticketing_small), inline(always))]
    fn acquire(&mut self, now: Instant, acquire: Acquire, key: KeyRef<'_>) -> Option<Outcome> {
        self.acquire_base(now, Request { acquire, keys: &[key], kind: Kind::Single })
    }

    #[cfg_attr(not(ticketing_small), inline(always))]
    fn release(&mut self, now: Instant, release: Release, key: KeyRef<'_>) -> Option<Outcome> {
        let caller = Caller::new(release.connection, release.id);
        outcome_of(self.release_keys(now, caller, release.token, &[key], true))
    }

    fn acquire_set(&mut self, now: Instant, acquire: Acquire, keys: &Keys<'_>) -> Option<Outcome> {
        self.acquire_base(now, Request { acquire, keys: keys.as_slice(), kind: Kind::Set })
    }

    fn release_set(&mut self, now: Instant, release: Release, keys: &Keys<'_>) -> Option<Outcome> {
        let caller = Caller::new(release.connection, release.id);
        outcome_of(self.release_keys(now, caller, release.token, keys.as_slice(), true))
    }

    fn poll_answer(&mut self) -> Option<Answer> {
        self.results.pop_answer()
    }

    fn answered(&mut self, count: usize) {
        self.acquires.lower(count as u64);
    }

    fn take_back(&mut self, now: Instant, grant: Grant) {
        let now = self.begin(now);
        if let Some(hold) = self.leases.find_grant(grant) {
            self.revoke(now, hold);
        }
    }

    /// Returns the next deadline. Lease deadlines are included only while there are waiters or watchers, or key
    /// admission has stopped. Otherwise expired holds are swept every 5 s (`EX-1`, `EX-2`).
    fn poll_timeout(&self) -> Option<Instant> {
        if self.is_draining || !self.unblocked.is_empty() || self.leases.idle_len() > BUDGET {
            return Some(self.leases.now());
        }
        let sweep = match self.sweep {
            Sweep::Off => None,
            Sweep::At(then) => Some(then),
            Sweep::In { .. } => return Some(self.leases.now()),
        };
        let mut sweep = sweep;
        let mut watches_holds = self.waiters.used() > 0 || self.keys.is_closed();
        if !self.watchers.is_empty() {
            sweep = sweep.into_iter().chain(self.watchers.next_due(self.leases.now())).min();
            watches_holds = true;
        }
        let expiry = self.leases.deadlines().earliest().filter(|_| watches_holds);
        [expiry, self.waiting.timeouts().earliest(), sweep, self.reserved_until].into_iter().flatten().min()
    }

    /// Processes up to about 1024 due deadlines in order (`OP-6`), and sweeps if a sweep is due.
    fn handle_timeout(&mut self, now: Instant) {
        let now = self.leases.advance_clock(now);
        // Deadlines are visible to clients, so they precede memory reclamation.
        if self.process_due(now) {
            self.leases.reclaim(BUDGET);
            self.sweep_step(now);
        }
    }

    fn disconnect(&mut self, now: Instant, connection: ConnectionId, mut each: impl FnMut(u64)) {
        self.leases.advance_clock(now);
        self.retrying.remove(&connection);
        while let Some(waiter) = self.waiting.waiter_of(connection) {
            each(self.waiting.origin(waiter).1);
            self.record_wait(waiter, Ending::Disconnected);
            self.remove_waiter(waiter);
            self.acquires.lower(1);
        }
    }

    #[cfg_attr(not(ticketing_small), inline(always))]
    fn execute(&mut self, now: Instant, caller: Caller<'_>, operation: &Operation<'_>) -> Option<Status> {
        let now = self.leases.advance_clock(now);
        match *operation {
            Operation::Acquire(ref copy) if copy.limit.is_exclusive() || copy.keys.as_slice().len() == 1 => {
                let status = match copy.is_shared() && self.is_metering() {
                    true => self.acquire_metered(now, caller, copy),
                    false => self.acquire_copy(now, caller, copy),
                };
                self.confirm(caller, operation, status, copy.lease)
            }
            Operation::Release { token, key } => Some(self.release_keys(now, caller, token, &[key], false)),
            Operation::Renew { request, token, lease, key } => {
                let status = self.renew(now, caller, (request, token), lease, key);
                self.confirm(caller, operation, status, lease)
            }
            Operation::Cancel { request }
                if self.is_metering() && !self.admit_cancel(now, caller, request) =>
            {
                Some(Status::Throttled)
            }
            Operation::Cancel { request } => Some(self.cancel(now, caller, request)),
            Operation::Withdraw { request, acquire, token } => {
                Some(self.withdraw(now, caller, request, acquire, token))
            }
            Operation::Query { key, version, wait, connection_limit } => {
                self.query(now, caller, key, version, wait, connection_limit)
            }
            Operation::Stop { query } => Some(self.stop(caller.connection, query)),
            Operation::Advance { request, token, number, time, key } if number.max(time) <= MAX_NUMBER => {
                let report = Report::new(RunResult::Success, number, time, 0);
                self.advance(now, caller, (request, token), &report, key, Detail::Checkpoint)
            }
            Operation::Report { request, token, key, ref report } if report.is_in_range() => {
                self.advance(now, caller, (request, token), report, key, Detail::Job)
            }
            _ => Some(unavailable(self, operation)),
        }
    }

    #[inline]
    fn poll_completion(&mut self) -> Option<Completion> {
        self.results.pop_completion()
    }

    #[cfg_attr(not(ticketing_small), inline(always))]
    fn take_detail(&mut self, connection: ConnectionId, id: u64) -> Option<Detail> {
        if self.details.is_empty() { None } else { self.remove_detail((connection, id)) }
    }

    fn watch(&mut self, is_watched: bool) {
        self.events = is_watched.then(|| self.events.take().unwrap_or_default());
    }

    fn take_notices(&mut self) -> Vec<Notice> {
        self.events.as_mut().map_or_default(core::mem::take)
    }
}

impl<J: Journal> Backend for Table<J> {
    fn acquire_once(&mut self, now: Instant, acquire: Acquire, key: KeyRef<'_>) -> Option<Outcome> {
        self.acquire_base(now, Request { acquire, keys: &[key], kind: Kind::Once })
    }

    fn refuse(&mut self) {
        self.acquires.raise();
    }

    fn horizon(&self) -> Horizon {
        self.finished.horizon()
    }

    /// Like [`handle_timeout`](Self::handle_timeout), but does not reclaim memory.
    fn handle_deadlines(&mut self, now: Instant) {
        let now = self.leases.advance_clock(now);
        self.process_due(now);
    }

    fn remove_queries(&mut self, connection: ConnectionId, each: &mut dyn FnMut(u64)) {
        while let Some(watcher) = self.watchers.pop_of(connection, None) {
            each(watcher.id);
        }
    }

    /// A table postpones no acquires.
    fn finish_input(&mut self, _: Instant, _: ConnectionId) {}

    fn has_entry(&self) -> bool {
        self.bound.needs_write()
    }

    fn has_unsaved_checkpoints(&self) -> bool {
        matches!(&self.storage, Storage::Host(unsaved) if unsaved.has_batch())
    }

    fn is_unrecorded(&self) -> bool {
        self.bound.is_failing()
    }

    fn left(&self, now: Instant, spill: Option<Spill<'_>>) -> ShutdownState {
        self.remaining(now, spill)
    }

    fn keep_history(&mut self) {
        self.collect_waits();
        self.collect_holds_and_jobs();
    }

    fn note_long_waits(&mut self, _: Instant) {}

    #[inline]
    fn take_history(&mut self) -> Vec<Notable> {
        core::mem::take(&mut self.history.events)
    }

    fn tokens_left(&self) -> u64 {
        self.last_token.saturating_sub(self.leases.holds.last_given())
    }

    fn usage(&self) -> Usage {
        Usage { acquires: self.acquires.usage(), keys: self.keys.usage(), waiters: self.waiters.usage() }
    }

    fn statistics(&self) -> &LockStatistics {
        &self.statistics
    }

    fn watchers(&self) -> usize {
        self.watchers.len()
    }
}
