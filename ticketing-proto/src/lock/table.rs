mod due;
mod lifecycle;
mod notices;
mod once;
mod oversight;
mod record;
mod reservation;
mod resume;
mod sets;
mod sweep;
mod turns;

use alloc::collections::{BTreeSet, VecDeque};
use alloc::vec::Vec;
use core::time::Duration;

use super::TokenRange;
use super::admission::{Gate, GateUsage};
use super::column::Column;
use super::command::Command;
use super::encoding::Format;
use super::finished::{Finished, Horizon};
use super::holds::Site;
use super::journal::Journal;
use super::leases::{Inheritance, Leases};
use super::locks::{Left, Locks, unavailable};
use super::operation::{Caller, Completion, Operation, Pending, Status};
use super::waiting::{Kind, Waiting};
use super::{Acquire, Answer, Grant, Keys, Notice, Outcome, Release};
use crate::histogram::Histogram;
use crate::id::{ConnectionId, Token};
use crate::key::KeyRef;
use crate::limits::{EXPIRY_SWEEP, LeaseSecs, Limits};
use crate::time::Instant;

use notices::Notices;
use record::Record;
pub use reservation::RESUME_PERIOD;
use sweep::Sweep;

/// How many due deadlines, and how many other pieces of work of their size, one call does.
const BUDGET: usize = 1024;
/// So many answers may be kept room for.
const MAX_IDLE_ANSWERS: usize = 2 * BUDGET;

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
    /// Keys that are held, or reserved for a multi-key acquire.
    pub keys: GateUsage,
    /// Waiters in all queues.
    pub waiters: GateUsage,
}

/// The lock table of one node: holds, waiters, deadlines and admission limits.
///
/// Use it through [`Locks`]. A request completes immediately unless it queues or its lease must first be
/// [persisted](Self::keep_record).
///
/// Each request first processes its key's expired deadlines (`OP-6`), so a late timer never changes the
/// result. Work per call is bounded, with two exceptions. A disconnect removes all of the connection's
/// waiters, and an acquire that would be rejected first processes expired entries until there is capacity.
///
/// The [`Journal`] `J` receives every change to the holds.
#[derive(Debug)]
pub struct Table<J = ()> {
    leases: Leases<J>,
    /// The last token that may be given.
    last_token: u64,
    waiting: Waiting,
    /// Slots that may be free for those who wait there, as a connection has left that was first.
    unblocked: VecDeque<u32>,
    answers: VecDeque<Answer>,
    acquires: Gate,
    keys: Gate,
    waiters: Gate,
    waiters_per_key: u32,
    /// The tokens are used up, and those who waited then get `B` (`FI-6`).
    is_draining: bool,
    sweep: Sweep,
    record: Record,
    notices: Notices,
    statistics: LockStatistics,
    /// The connection of each slot's latest grant or renewal, if tracked.
    holders: Option<Column<Option<ConnectionId>>>,
    /// The connections that are there still of those over which somebody has asked who [may ask again](Locks::acquire_once).
    askers: BTreeSet<ConnectionId>,
    supports_extension: bool,
    /// The newest format that the journal accepts.
    format: Format,
    completions: VecDeque<Pending>,
    finished: Finished,
    /// The end of the [`RESUME_PERIOD`], until it has been processed.
    reserved_until: Option<Instant>,
}

/// Cumulative lock table statistics.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
#[non_exhaustive]
pub struct LockStatistics {
    /// Holds whose lease expired.
    pub expired: u64,
    /// Holds that an operator has [broken](super::Oversight::break_hold).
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
}

impl Table {
    /// Creates an empty table.
    #[must_use]
    pub fn new(now: Instant, config: TableConfig) -> Self {
        Self { supports_extension: true, format: Format::LATEST, ..Self::with_journal(now, config, ()) }
    }
}

impl<J: Journal> Table<J> {
    /// Creates an empty table that reports changes to `journal`. The extended protocol is off until it is
    /// [enabled](Self::enable_extension).
    #[must_use]
    pub fn with_journal(now: Instant, config: TableConfig, journal: J) -> Self {
        let TableConfig { limits, tokens, hash_seed } = config;
        Self {
            leases: Leases::new(now, tokens.next, hash_seed, journal),
            last_token: tokens.last.value(),
            waiting: Waiting::new(tokens.next.value(), hash_seed),
            unblocked: VecDeque::new(),
            answers: VecDeque::new(),
            acquires: Gate::new(limits.acquires),
            keys: Gate::new(limits.keys),
            waiters: Gate::new(limits.waiters),
            waiters_per_key: limits.waiters_per_key,
            is_draining: false,
            sweep: Sweep::Off,
            record: Record::NONE,
            notices: Notices::default(),
            statistics: LockStatistics::default(),
            holders: None,
            askers: BTreeSet::new(),
            supports_extension: false,
            format: Format::Extended,
            completions: VecDeque::new(),
            finished: Finished::new(hash_seed),
            reserved_until: None,
        }
    }

    /// Enables or disables the extended protocol. Enable it only if every reader of the journal can decode a
    /// [`Change`](super::Change).
    pub const fn enable_extension(&mut self, is_enabled: bool) {
        self.supports_extension = is_enabled;
    }

    /// Sets the newest format that every reader of the journal can decode. Features that need a newer one stay off.
    ///
    /// The default with a journal is [`Format::Extended`], whose use [`enable_extension`](Self::enable_extension)
    /// controls.
    pub const fn allow_format(&mut self, format: Format) {
        self.format = format;
    }

    #[inline]
    pub(super) fn poll_pending(&mut self) -> Option<Pending> {
        let pending = self.completions.pop_front()?;
        if self.completions.is_empty() && self.completions.capacity() > MAX_IDLE_ANSWERS {
            self.completions = VecDeque::new();
        }
        Some(pending)
    }

    /// Goes on with these holds, and leaves there what it had. Nobody may wait; what is in flight stays so.
    pub(super) fn restart(&mut self, now: Instant, with: &mut Inheritance) {
        debug_assert_eq!(self.waiters.used(), 0, "waiters have left before");
        let now = self.leases.advance_clock(now);
        self.leases.restart(with);
        self.finished.invalidate_marks();
        self.waiting.set_epoch(with.epoch);
        self.reserved_until = self.leases.holds().has_extended().then(|| now + RESUME_PERIOD);
        if self.reserved_until.is_some() {
            self.waiting.start_numbering();
        }
        self.unblocked.clear();
        let held = self.leases.len();
        self.keys.lower(self.keys.used());
        self.keys.raise_by(held as u64);
        self.is_draining = false;
        self.holders = self.holders.take().map(|_| Column::default());
        self.sweep = if held == 0 { Sweep::Off } else { Sweep::At(now) };
    }

    pub(super) const fn journal(&self) -> &J {
        self.leases.journal()
    }

    pub(super) const fn journal_mut(&mut self) -> &mut J {
        self.leases.journal_mut()
    }

    pub(super) fn advance_clock(&mut self, now: Instant) {
        self.leases.advance_clock(now);
    }

    /// For how long the last hold lasts, be it one of the server's earlier life.
    fn longest_left(&self, now: Instant) -> Duration {
        let latest = self.leases.latest_deadline().unwrap_or(now);
        latest.max(self.record.earlier_until).saturating_since(now)
    }

    /// Extends the token range to `last`. The range never shrinks.
    pub fn extend_tokens(&mut self, last: Token) {
        self.record.is_unreserved &= last.value() <= self.last_token;
        self.last_token = self.last_token.max(last.value());
    }

    /// Judges an acquire of one key.
    #[inline(always)]
    fn judge(&mut self, now: Instant, acquire: Acquire, key: KeyRef<'_>) -> Option<Outcome> {
        let now = self.begin(now);
        if !self.admit(acquire.lease) {
            return Some(self.refuse_base(acquire.lease));
        }
        let hash = self.leases.hash(key);
        let found = self.leases.find(hash, key).map(|found| found.slot);
        if let Some(slot) = found {
            if self.token_of(now, slot).is_some() {
                return self.queue(now, slot, acquire);
            }
            if self.leases.is_used(slot) {
                return self.queue_for_all(now, acquire, &[Site::Slot(slot)], Kind::One);
            }
        }
        if !self.has_room_for_keys(now, 1) || self.tokens_left() == 0 {
            return Some(self.refuse_base(acquire.lease));
        }
        let grant = match found {
            None => self.leases.grant_new(now, hash, key, acquire.lease),
            Some(slot) => self.leases.grant_idle(now, slot, acquire.lease),
        };
        let Some(grant) = grant else { return Some(Outcome::Busy) };
        self.keys.raise();
        self.granted_at_once(now, acquire, key, false, grant)
    }

    /// What comes before any request. While somebody waits for several keys, what becomes of one may depend on the
    /// deadlines of others: then all is done first that is due, as far as one call may.
    #[inline(always)]
    fn begin(&mut self, now: Instant) -> Instant {
        let now = self.leases.advance_clock(now);
        if self.waiting.has_seats() || self.reserved_until.is_some() {
            self.catch_up(now);
        }
        now
    }

    /// The gate for all acquires is judged as it stood before this one, which is in flight from now on.
    #[inline(always)]
    fn admit(&mut self, lease: LeaseSecs) -> bool {
        let is_admitted = !self.acquires.is_closed() && !self.record.refuses(lease);
        self.acquires.raise();
        is_admitted
    }

    /// What follows from a grant to who has not waited, and what that one is told now.
    #[inline(always)]
    fn granted_at_once(
        &mut self,
        now: Instant,
        acquire: Acquire,
        key: KeyRef<'_>,
        is_set: bool,
        grant: Grant,
    ) -> Option<Outcome> {
        self.track_grant(now, acquire.connection, grant);
        if acquire.lease.secs() > self.record.longest {
            return self.grant_longer(acquire, key, is_set, grant);
        }
        Some(Outcome::Granted(grant))
    }

    /// Updates the holder, the token supply and the sweep timer after a grant or renewal.
    #[inline(always)]
    fn track_grant(&mut self, now: Instant, connection: ConnectionId, grant: Grant) {
        if let Some(holders) = &mut self.holders {
            holders.set_all(self.leases.slots_of(&grant), Some(connection));
        }
        self.token_given();
        if let Sweep::Off = self.sweep {
            self.sweep = Sweep::At(now + EXPIRY_SWEEP);
        }
    }

    /// The token of a slot, if it is this one and the hold lasts.
    #[inline(always)]
    fn current(&mut self, now: Instant, slot: u32, token: u64) -> Option<Token> {
        self.token_of(now, slot).filter(|current| current.value() == token)
    }

    /// Ends the hold of one key, and grants that to the first waiter. `remove` removes the slot if nobody needs it.
    #[inline(always)]
    fn end(&mut self, now: Instant, slot: u32, token: Token, remove: impl FnOnce(&mut Leases<J>)) {
        // Only the general path retires resumed and inherited holds.
        if self.leases.holds().extension(slot).is_some_and(|extension| extension.is_resumed) {
            return self.end_set(now, slot, token);
        }
        let (held_for, is_awaited) = (self.leases.held_for(now, slot), !self.leases.queue(slot).is_empty());
        if is_awaited {
            self.time_out_first(slot, |deadline| deadline <= now);
        }
        self.statistics.holds.record(held_for);
        self.leases.end_hold(Command::Release { keys: Site::Slot(slot), token });
        match is_awaited.then(|| self.leases.queue(slot).first()).flatten() {
            Some(place) => self.promote(now, slot, place),
            None => {
                remove(&mut self.leases);
                self.keys.lower(1);
            }
        }
    }

    /// Ends all that a token holds, if it holds this slot. Whether it did.
    fn end_any(&mut self, now: Instant, slot: u32, token: u64) -> bool {
        let Some(token) = self.current(now, slot, token) else { return false };
        if self.leases.holds().is_set(token) {
            self.end_set(now, slot, token);
        } else {
            self.end(now, slot, token, |leases| leases.remove_slot(slot));
        }
        true
    }

    /// Judges the gate for so many keys more. What is overdue never counts, neither to refuse nor to close it (`AD-1`).
    #[inline(always)]
    fn has_room_for_keys(&mut self, now: Instant, count: u64) -> bool {
        while self.keys.is_tight_for(count) && self.process_first(now) {}
        self.keys.has_room_for(count)
    }

    /// With the last token, those who wait can no longer be granted (`FI-6`).
    fn token_given(&mut self) {
        if self.tokens_left() == 0 && self.waiters.used() > 0 {
            self.is_draining = true;
        }
    }
}

impl<J: Journal> Locks for Table<J> {
    fn acquire(&mut self, now: Instant, acquire: Acquire, key: KeyRef<'_>) -> Option<Outcome> {
        let outcome = self.judge(now, acquire, key);
        if self.notices.are_wanted() {
            self.note_acquire(acquire, key, outcome);
        }
        outcome
    }

    fn release(&mut self, now: Instant, release: Release, key: KeyRef<'_>) -> Option<Outcome> {
        let now = self.begin(now);
        let found = self.leases.find(self.leases.hash(key), key);
        if self.notices.are_wanted() {
            self.note_release(release, key, found.map(|found| found.slot));
        }
        let Some(found) = found else { return Some(Outcome::NotHeld) };
        let Some(token) = self.current(now, found.slot, release.token) else { return Some(Outcome::NotHeld) };
        if self.leases.holds().is_set(token) {
            return Some(Outcome::OtherKeys);
        }
        self.end(now, found.slot, token, |leases| leases.remove(found));
        Some(Outcome::Released)
    }

    fn acquire_set(&mut self, now: Instant, acquire: Acquire, keys: &Keys<'_>) -> Option<Outcome> {
        let outcome = self.judge_set(now, acquire, keys);
        if self.notices.are_wanted() {
            keys.as_slice().iter().for_each(|&key| self.note_acquire(acquire, key, outcome));
        }
        outcome
    }

    fn release_set(&mut self, now: Instant, release: Release, keys: &Keys<'_>) -> Option<Outcome> {
        Some(self.end_exactly(now, release, keys))
    }

    fn acquire_once(&mut self, now: Instant, acquire: Acquire, key: KeyRef<'_>) -> Option<Outcome> {
        let outcome = self.judge_once(now, acquire, key);
        if self.notices.are_wanted() {
            self.note_acquire(acquire, key, outcome);
        }
        outcome
    }

    fn supports_extension(&self) -> bool {
        self.supports_extension
    }

    fn execute(&mut self, now: Instant, caller: Caller<'_>, operation: &Operation<'_>) -> Option<Status> {
        if !self.supports_extension {
            return Some(unavailable(self, operation));
        }
        let now = self.leases.advance_clock(now);
        let (status, lease) = match *operation {
            Operation::Acquire(ref copy) => (self.acquire_resumable(now, caller, copy), copy.lease),
            Operation::Renew { request, token, lease, key } => {
                (self.renew(now, caller, (request, token), lease, key), lease)
            }
            Operation::Release { token, key } => return Some(self.release_hold(now, caller, token, key)),
            Operation::Cancel { request } => return Some(self.cancel(now, caller, request)),
            Operation::Withdraw { request, acquire, token } => {
                return Some(self.withdraw(now, caller, request, acquire, token));
            }
        };
        let confirms_lease = matches!(status, Status::Granted { .. } | Status::Found(_) | Status::Renewed);
        if confirms_lease && !self.record.covers(lease) {
            self.record.withhold(lease, Pending::new(caller, operation, status));
            return None;
        }
        Some(status)
    }

    #[inline]
    fn poll_completion(&mut self) -> Option<Completion> {
        self.poll_pending().map(|pending| pending.completion)
    }

    fn horizon(&self) -> Horizon {
        self.finished.horizon()
    }

    fn take_back(&mut self, now: Instant, grant: Grant) {
        let now = self.begin(now);
        if let Some(slot) = self.leases.held_by(grant) {
            self.revoke(now, slot, grant.token);
        }
    }

    fn disconnect(&mut self, now: Instant, connection: ConnectionId, mut each: impl FnMut(u64)) {
        self.leases.advance_clock(now);
        self.askers.remove(&connection);
        while let Some(waiter) = self.waiting.waiter_of(connection) {
            each(self.leave(waiter).id);
            self.acquires.lower(1);
        }
    }

    fn refuse(&mut self) {
        self.acquires.raise();
    }

    fn answered(&mut self, count: usize) {
        self.acquires.lower(count as u64);
    }

    fn poll_answer(&mut self) -> Option<Answer> {
        if !self.answers.is_empty() {
            return self.answers.pop_front();
        }
        if self.answers.capacity() > MAX_IDLE_ANSWERS {
            self.answers = VecDeque::new();
        }
        None
    }

    /// Returns the next deadline. Lease deadlines are included only while there are waiters or key admission
    /// has stopped. Otherwise expired holds are swept every [`EXPIRY_SWEEP`] (`EX-1`, `EX-2`).
    fn poll_timeout(&self) -> Option<Instant> {
        if self.is_draining || !self.unblocked.is_empty() || self.leases.idle_len() > BUDGET {
            return Some(self.leases.now());
        }
        let sweep = match self.sweep {
            Sweep::Off => None,
            Sweep::At(then) => Some(then),
            Sweep::In { .. } => return Some(self.leases.now()),
        };
        let watches_holds = self.waiters.used() > 0 || self.keys.is_closed();
        let expiry = self.leases.deadlines().earliest().filter(|_| watches_holds);
        [expiry, self.waiting.timeouts().earliest(), sweep, self.reserved_until].into_iter().flatten().min()
    }

    /// Processes up to about 1024 due deadlines in order (`OP-6`), and sweeps if a sweep is due.
    fn handle_timeout(&mut self, now: Instant) {
        let now = self.leases.advance_clock(now);
        // What can be observed comes first.
        if self.process_due(now) {
            self.leases.reclaim(BUDGET);
            self.go_on_sweeping(now);
        }
    }

    /// Like [`handle_timeout`](Self::handle_timeout), but does not reclaim memory.
    fn handle_deadlines(&mut self, now: Instant) {
        let now = self.leases.advance_clock(now);
        self.process_due(now);
    }

    fn has_entry(&self) -> bool {
        self.record.is_wanting()
    }

    fn is_unrecorded(&self) -> bool {
        self.record.is_refusing()
    }

    fn watch(&mut self, is_watched: bool) {
        self.notices.want(is_watched);
    }

    fn take_notices(&mut self) -> Vec<Notice> {
        self.notices.take()
    }

    fn left(&self, now: Instant) -> Left {
        let are_known = self.record.earlier_until <= now;
        Left { longest: self.longest_left(now), holds: are_known.then(|| self.leases.written(now)) }
    }

    fn tokens_left(&self) -> u64 {
        self.last_token.saturating_sub(self.leases.last_given())
    }

    fn usage(&self) -> Usage {
        Usage { acquires: self.acquires.usage(), keys: self.keys.usage(), waiters: self.waiters.usage() }
    }

    fn statistics(&self) -> &LockStatistics {
        &self.statistics
    }
}
