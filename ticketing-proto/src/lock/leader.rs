mod backlog;
mod pacing;
mod postponed;
mod turns;

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::fmt;
use core::time::Duration;

use self::backlog::Backlog;
use self::postponed::Kind;
use super::backend::{Backend, ShutdownState, unavailable};
use super::finished::Horizon;
use super::history::{Ending, Notable};
use super::journal::Journal;
use super::leases::Inheritance;
use super::locks::Locks;
use super::operation::{Caller, Cancelled, Completion, Detail, Operation, OperationKind, Status};
use super::results::{Pending, Reply, Results};
use super::stream::Spill;
use super::table::{LockStatistics, Table, TableConfig, Usage};
use super::{
    Acquire, Answer, CheckpointError, Checkpoints, Durability, GateUsage, Grant, HoldCheck, HoldView, Keys,
    Listing, LockAdmin, Notice, Outcome, Receipt, Release, RequestKind, ReservedView, WaiterView,
};
use crate::checkpoint::Checkpoint;
use crate::id::{ConnectionId, Token};
use crate::key::{Key, KeyRef};
use crate::label::Label;
use crate::sharing::{Blocker, Holder, Limit};
use crate::time::Instant;

/// The commands of the entry that is being written.
#[derive(Default)]
struct Entry(Vec<u8>);

/// Omits the bytes, which contain request ids.
impl fmt::Debug for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Entry").field("len", &self.0.len()).finish()
    }
}

impl Journal for Entry {
    fn append(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        write(&mut self.0);
    }
}

/// The lock table of a cluster node. On the leader, it runs ahead of the Raft log.
///
/// Each request is applied to a [`Table`] immediately, so later requests see its effect (`CL-5`). The
/// resulting [`Change`](super::Change)s are batched into log entries, and replies that depend on them are
/// withheld until the entry commits (`CL-4`). Replicas that apply the entries in order reach the same holds.
/// Waiters and their deadlines exist only on the leader (`CL-3`, `CL-6`).
///
/// After each call that takes `now`, the Raft driver calls [`take_entry`](Self::take_entry), unless too many
/// entries are in flight, and proposes the result. It calls [`handle_committed`](Self::handle_committed) for
/// each entry in order, and [`step_down`](Self::step_down) when leadership is lost.
#[derive(Debug)]
pub struct Leader {
    table: Table<Entry>,
    is_leading: bool,
    /// The number of the entry that is being written.
    entry: u64,
    /// The number of the last committed entry.
    committed: u64,
    /// The number of the last entry before the current leader epoch.
    abandoned: u64,
    /// Whether a reply waits for the entry that is being written, even if it has no commands.
    is_needed: bool,
    /// Replies, in order, with the entries that must commit first.
    withheld: VecDeque<(u64, Reply)>,
    ready: Results,
    /// Undelivered grants that were reported while this node was not the leader.
    returned: Vec<Grant>,
    backlog: Backlog,
    /// Waits, in order, each with the entry that must commit first and the time at which it ended. Until then,
    /// another node may be the leader, and a grant may never take effect.
    unconfirmed_waits: VecDeque<(u64, Instant, Notable)>,
    /// The entry of each break that has not committed, in order.
    unconfirmed_breaks: VecDeque<u64>,
}

impl Leader {
    /// Creates the table of a node that is not yet the leader. `config.tokens` is ignored, because the token
    /// counter is replicated.
    #[must_use]
    pub fn new(now: Instant, config: TableConfig) -> Self {
        let mut table = Table::with_journal(now, config, Entry::default());
        table.journal_checkpoints();
        Self {
            table,
            is_leading: false,
            entry: 1,
            committed: 0,
            abandoned: 0,
            is_needed: false,
            withheld: VecDeque::new(),
            ready: Results::default(),
            returned: Vec::new(),
            backlog: Backlog::default(),
            unconfirmed_waits: VecDeque::new(),
            unconfirmed_breaks: VecDeque::new(),
        }
    }

    /// Returns the table, to set its limits. Requests must go through the leader.
    pub const fn table_mut(&mut self) -> &mut Table<impl Journal> {
        &mut self.table
    }

    /// Starts leading with the committed holds in `with`. The previous state is swapped into `with`, so the
    /// caller can drop it off the request path.
    pub fn lead(&mut self, now: Instant, with: &mut Inheritance) {
        self.step_down();
        self.table.restart(now, with);
        self.table.journal_mut().0.clear();
        self.is_leading = true;
        for grant in core::mem::take(&mut self.returned) {
            self.table.take_back(now, grant);
        }
    }

    /// Stops leading. Requests that depend on uncommitted entries complete with [`Outcome::Unknown`]
    /// (`CL-10`). Queued waiters receive no answer.
    pub fn step_down(&mut self) {
        self.withhold_waits();
        self.is_leading = false;
        self.backlog.abandon_entries();
        self.table.fail_watchers();
        self.collect();
        for (_, reply) in self.withheld.drain(..) {
            self.ready.push(match reply {
                Reply::Base(answer) => Reply::Base(Answer { outcome: Outcome::Unknown, ..answer }),
                Reply::Extended(pending) => Reply::Extended(pending.failed(Status::Unknown)),
            });
        }
        let committed = self.committed;
        self.unconfirmed_waits
            .retain(|(entry, _, wait)| *entry <= committed || wait.outcome != Ending::Waiting);
        for (_, _, wait) in self.unconfirmed_waits.iter_mut().filter(|(entry, ..)| *entry > committed) {
            wait.outcome = Ending::Interrupted;
            wait.token = None;
        }
        self.unconfirmed_breaks.clear();
        self.committed = self.entry;
        self.abandoned = self.entry;
        self.entry += 1;
        self.is_needed = false;
    }

    /// Takes the next log entry to propose, if any. It contains encoded commands, or is empty if it only
    /// confirms leadership.
    #[must_use]
    pub fn take_entry(&mut self) -> Option<Vec<u8>> {
        self.collect();
        if !self.has_entry() {
            return None;
        }
        self.entry += 1;
        self.is_needed = false;
        Some(core::mem::take(&mut self.table.journal_mut().0))
    }

    /// Returns the number of entries taken but not yet committed.
    #[must_use]
    pub const fn entries_under_way(&self) -> u64 {
        self.entry - 1 - self.committed
    }

    /// Returns the number of replies that wait for a commit, once all available answers have been polled.
    #[must_use]
    pub fn withheld_replies(&self) -> usize {
        self.withheld.len()
    }

    /// Reports that the oldest in-flight entry was committed and applied.
    pub fn handle_committed(&mut self, now: Instant) {
        self.table.advance_clock(now);
        if self.entries_under_way() > 0 {
            self.committed += 1;
        }
        while let Some((_, reply)) = self.withheld.pop_front_if(|(entry, _)| *entry <= self.committed) {
            if let Reply::Extended(pending) = reply
                && let Some(failure) = self.table.failure_of(pending)
            {
                // The end of the hold must commit before it is reported.
                self.route(Reply::Extended(failure));
            } else {
                self.ready.push(reply);
            }
        }
        while self.unconfirmed_breaks.pop_front_if(|entry| *entry <= self.committed).is_some() {
            self.table.count_break();
        }
        self.backlog.handle_committed(now, self.committed);
        self.resume_postponed(now);
    }

    /// Moves the table's new waits behind the entry that is being written.
    #[inline]
    fn withhold_waits(&mut self) {
        for wait in self.table.take_history() {
            let entry = if self.is_leading { self.entry } else { self.committed };
            self.unconfirmed_waits.push_back((entry, self.table.now(), wait));
            self.is_needed |= self.is_leading;
        }
    }

    /// Runs an operator's request for checkpoints. Its receipt is the next entry, which also confirms leadership.
    fn administer<T>(
        &mut self,
        change: impl FnOnce(&mut Table<Entry>) -> Result<(T, Receipt), CheckpointError>,
    ) -> Result<(T, Receipt), CheckpointError> {
        self.checkpoints()?;
        let (result, _) = change(&mut self.table)?;
        self.is_needed = true;
        Ok((result, Receipt(self.entry)))
    }

    /// Takes over the table's deferred results.
    #[inline]
    fn collect(&mut self) {
        while let Some(reply) = self.table.results.pop() {
            self.route(reply);
        }
    }

    #[inline]
    fn route(&mut self, reply: Reply) {
        let is_withheld = match &reply {
            Reply::Base(answer) => answer_needs_commit(answer.asked, answer.outcome),
            Reply::Extended(pending) => needs_commit(*pending),
        };
        if is_withheld {
            self.is_needed = true;
            self.withheld.push_back((self.entry, reply));
        } else {
            self.ready.push(reply);
        }
    }

    /// Returns the table's immediate `outcome` of a base request, unless it must wait for a commit.
    #[inline]
    fn withhold_if_needed(
        &mut self,
        now: Instant,
        (connection, id): (ConnectionId, u64),
        asked: RequestKind,
        (key, is_set): (KeyRef<'_>, bool),
        outcome: Outcome,
    ) -> Option<Outcome> {
        if !answer_needs_commit(asked, outcome) {
            return Some(outcome);
        }
        if asked == RequestKind::Acquire {
            self.backlog.count(now, self.entry);
        }
        self.collect();
        self.route(Reply::Base(Answer { connection, asked, id, key: key.to_key(), is_set, outcome }));
        None
    }
}

/// Like [`needs_commit`], for the base protocols.
const fn answer_needs_commit(asked: RequestKind, outcome: Outcome) -> bool {
    matches!(asked, RequestKind::Release) || matches!(outcome, Outcome::Granted(_))
}

/// Returns whether a result states that a hold does or does not exist, which only a current leader can know.
fn needs_commit(pending: Pending) -> bool {
    let Completion { kind, status, .. } = pending.completion;
    match status {
        // A withdrawal concerns only one copy, and waiting writes nothing to the log (`XA-7`).
        Status::Cancelled(Cancelled::Nothing | Cancelled::Waiter) => {
            !matches!(kind, OperationKind::Withdraw | OperationKind::Stop)
        }
        Status::Granted { .. }
        | Status::Found(_)
        | Status::Renewed
        | Status::Released
        | Status::NotHeld
        | Status::Finished
        | Status::Cancelled(Cancelled::Hold) => true,
        // The commit makes the described state durable, and confirms the leadership (`WA-3`).
        Status::Holders => true,
        // A later leader may have created or raised the checkpoint (`CP-3`).
        Status::Checkpoint | Status::TooManyCheckpoints => true,
        // Another copy of a shared request may hold the lock at a later leader.
        Status::TimedOut | Status::Busy | Status::StorageFailed | Status::Mismatch => pending.is_shared,
        Status::Queued(_)
        | Status::Superseded
        | Status::Forbidden
        | Status::NotExclusive
        | Status::NoStateDir
        | Status::Throttled
        | Status::Unavailable
        | Status::Unknown => false,
    }
}

impl Locks for Leader {
    /// Tries to acquire `key`. `TimedOut` and `Busy` do not depend on the log, so they are returned
    /// immediately (`OP-4`).
    fn acquire(&mut self, now: Instant, acquire: Acquire, key: KeyRef<'_>) -> Option<Outcome> {
        if self.must_postpone() {
            self.postpone(now, acquire, &[key], Kind::Single);
            return None;
        }
        let outcome = self.table.acquire(now, acquire, key)?;
        self.withhold_if_needed(
            now,
            (acquire.connection, acquire.id),
            RequestKind::Acquire,
            (key, false),
            outcome,
        )
    }

    /// Releases `key`. Even `NotHeld` is withheld until leadership is confirmed (`CL-12`).
    fn release(&mut self, now: Instant, release: Release, key: KeyRef<'_>) -> Option<Outcome> {
        if !self.backlog.is_empty() {
            self.resume_before_release(now, release.connection, &[key]);
        }
        let outcome = self.table.release(now, release, key)?;
        self.withhold_if_needed(
            now,
            (release.connection, release.id),
            RequestKind::Release,
            (key, false),
            outcome,
        )
    }

    fn acquire_set(&mut self, now: Instant, acquire: Acquire, keys: &Keys<'_>) -> Option<Outcome> {
        if self.must_postpone() {
            self.postpone(now, acquire, keys.as_slice(), Kind::Set);
            return None;
        }
        let outcome = self.table.acquire_set(now, acquire, keys)?;
        self.withhold_if_needed(
            now,
            (acquire.connection, acquire.id),
            RequestKind::Acquire,
            (keys.as_slice()[0], true),
            outcome,
        )
    }

    fn release_set(&mut self, now: Instant, release: Release, keys: &Keys<'_>) -> Option<Outcome> {
        if !self.backlog.is_empty() {
            self.resume_before_release(now, release.connection, keys.as_slice());
        }
        let outcome = self.table.release_set(now, release, keys)?;
        self.withhold_if_needed(
            now,
            (release.connection, release.id),
            RequestKind::Release,
            (keys.as_slice()[0], true),
            outcome,
        )
    }

    #[inline]
    fn poll_answer(&mut self) -> Option<Answer> {
        self.collect();
        let answer = self.ready.pop_answer()?;
        Some(if self.is_leading { self.table.recheck(answer) } else { answer })
    }

    fn answered(&mut self, count: usize) {
        self.table.answered(count);
    }

    fn take_back(&mut self, now: Instant, grant: Grant) {
        if self.is_leading {
            self.table.take_back(now, grant);
        } else {
            self.returned.push(grant);
        }
    }

    fn poll_timeout(&self) -> Option<Instant> {
        let due = if self.backlog.is_due() { Some(self.table.now()) } else { self.table.poll_timeout() };
        due.filter(|_| self.is_leading)
    }

    fn handle_timeout(&mut self, now: Instant) {
        if self.is_leading {
            self.table.handle_timeout(now);
            self.resume_postponed(now);
        }
    }

    fn disconnect(&mut self, now: Instant, connection: ConnectionId, mut each: impl FnMut(u64)) {
        self.table.disconnect(now, connection, &mut each);
        let postponed = self.backlog.turns.remove(connection);
        self.table.answered(postponed.len());
        postponed.into_iter().for_each(each);
    }

    fn execute(&mut self, now: Instant, caller: Caller<'_>, operation: &Operation<'_>) -> Option<Status> {
        if !self.is_leading {
            return Some(unavailable(self, operation));
        }
        match *operation {
            Operation::Acquire(ref copy) if self.must_postpone() && self.postpone_copy(now, caller, copy) => {
                return None;
            }
            Operation::Withdraw { request, acquire, token: 0 }
                if !self.backlog.is_empty()
                    && self.withdraw_postponed(caller.connection, request, acquire) =>
            {
                return Some(Status::Cancelled(Cancelled::Waiter));
            }
            _ => {}
        }
        let status = self.table.execute(now, caller, operation)?;
        let pending = Pending::new(caller, operation, status);
        if !needs_commit(pending) {
            return Some(status);
        }
        if operation.kind().is_acquire() {
            self.backlog.count(now, self.entry);
        }
        self.collect();
        self.route(Reply::Extended(pending));
        None
    }

    fn poll_completion(&mut self) -> Option<Completion> {
        self.collect();
        self.ready.pop_completion()
    }

    fn take_detail(&mut self, connection: ConnectionId, id: u64) -> Option<Detail> {
        self.table.take_detail(connection, id)
    }

    fn watch(&mut self, is_watched: bool) {
        self.table.watch(is_watched);
    }

    fn take_notices(&mut self) -> Vec<Notice> {
        self.table.take_notices()
    }
}

impl Backend for Leader {
    fn acquire_once(&mut self, now: Instant, acquire: Acquire, key: KeyRef<'_>) -> Option<Outcome> {
        if self.must_postpone() {
            self.postpone(now, acquire, &[key], Kind::Once);
            return None;
        }
        let outcome = self.table.acquire_once(now, acquire, key)?;
        self.withhold_if_needed(
            now,
            (acquire.connection, acquire.id),
            RequestKind::Acquire,
            (key, false),
            outcome,
        )
    }

    fn refuse(&mut self) {
        self.table.refuse();
    }

    fn horizon(&self) -> Horizon {
        self.table.horizon()
    }

    fn handle_deadlines(&mut self, now: Instant) {
        if self.is_leading {
            self.table.handle_deadlines(now);
        }
    }

    fn remove_queries(&mut self, connection: ConnectionId, each: &mut dyn FnMut(u64)) {
        self.table.remove_queries(connection, each);
    }

    fn finish_input(&mut self, now: Instant, connection: ConnectionId) {
        if self.is_leading {
            self.resume_through_last(now, connection, |_| true);
        }
    }

    fn has_entry(&self) -> bool {
        self.is_leading && (self.is_needed || !self.table.journal().0.is_empty())
    }

    fn has_unsaved_checkpoints(&self) -> bool {
        false
    }

    fn is_unrecorded(&self) -> bool {
        false
    }

    /// A cluster keeps its holds in the Raft log.
    fn left(&self, _: Instant, _: Option<Spill<'_>>) -> ShutdownState {
        ShutdownState { longest: Duration::ZERO, holds: None }
    }

    /// Holds and jobs are left to the replica, which sees only those that commit.
    fn keep_history(&mut self) {
        self.table.collect_waits();
    }

    fn note_long_waits(&mut self, now: Instant) {
        self.table.record_long_waits(now);
    }

    #[inline]
    fn take_history(&mut self) -> Vec<Notable> {
        self.withhold_waits();
        let mut confirmed = Vec::new();
        while let Some((_, ended, mut wait)) =
            self.unconfirmed_waits.pop_front_if(|(entry, ..)| *entry <= self.committed)
        {
            wait.ago = self.table.now().saturating_since(ended);
            confirmed.push(wait);
        }
        confirmed
    }

    fn tokens_left(&self) -> u64 {
        self.table.tokens_left()
    }

    fn usage(&self) -> Usage {
        let usage = self.table.usage();
        match self.is_leading {
            true => usage,
            false => Usage { keys: GateUsage { used: 0, is_closed: false, ..usage.keys }, ..usage },
        }
    }

    fn statistics(&self) -> &LockStatistics {
        self.table.statistics()
    }

    fn watchers(&self) -> usize {
        self.table.watchers()
    }
}

/// Views and breaks run ahead of the log until they are [confirmed](LockAdmin::confirm_holds). A node that is not the leader reports no holds.
impl LockAdmin for Leader {
    fn remember_holders(&mut self) {
        self.table.remember_holders();
    }

    fn list(&self, now: Instant, from: u32, prefix: &[u8], out: &mut Vec<HoldView>) -> Option<u32> {
        if self.is_leading { self.table.list(now, from, prefix, out) } else { None }
    }

    fn inspect(&self, now: Instant, key: KeyRef<'_>, at_most: usize) -> Option<(HoldView, Vec<WaiterView>)> {
        if self.is_leading { self.table.inspect(now, key, at_most) } else { None }
    }

    fn holders(&self, now: Instant, key: KeyRef<'_>, after: u64, at_most: usize) -> Vec<(HoldView, Holder)> {
        if self.is_leading { self.table.holders(now, key, after, at_most) } else { Vec::new() }
    }

    fn queue(
        &self,
        now: Instant,
        key: KeyRef<'_>,
        at_most: usize,
    ) -> Option<(Blocker, Vec<(WaiterView, Limit)>)> {
        if self.is_leading { self.table.queue(now, key, at_most) } else { None }
    }

    fn needs(&self, key: KeyRef<'_>) -> Vec<Key> {
        if self.is_leading { self.table.needs(key) } else { Vec::new() }
    }

    fn list_reserved(&self, now: Instant, from: u32, prefix: &[u8], out: &mut Vec<ReservedView>) {
        if self.is_leading {
            self.table.list_reserved(now, from, prefix, out);
        }
    }

    fn holder_count(&self, key: KeyRef<'_>) -> u16 {
        if self.is_leading { self.table.holder_count(key) } else { 0 }
    }

    fn check_holds(&self, _: HoldCheck<'_>) -> bool {
        false
    }

    fn hold_label(&self, hold: &HoldView) -> Option<Label> {
        if self.is_leading { self.table.hold_label(hold) } else { None }
    }

    fn waiter_labels(&self, key: KeyRef<'_>, at_most: usize) -> Vec<Option<Label>> {
        if self.is_leading { self.table.waiter_labels(key, at_most) } else { Vec::new() }
    }

    fn kept_for(&self, key: KeyRef<'_>) -> u32 {
        if self.is_leading { self.table.kept_for(key) } else { 0 }
    }

    fn break_hold(&mut self, now: Instant, key: KeyRef<'_>, token: Token) -> bool {
        let is_broken = self.is_leading && self.table.break_uncounted(now, key, token);
        if is_broken {
            self.unconfirmed_breaks.push_back(self.entry);
        }
        is_broken
    }

    fn confirm_holds(&mut self) -> Option<Receipt> {
        self.is_needed |= self.is_leading;
        Some(Receipt(if self.is_leading { self.entry } else { self.abandoned }))
    }

    fn checkpoints(&self) -> Result<&Checkpoints, CheckpointError> {
        if self.is_leading { self.table.checkpoints() } else { Err(CheckpointError::NotLeader) }
    }

    fn list_checkpoints(
        &mut self,
        prefix: &[u8],
        after: Option<KeyRef<'_>>,
        at_most: usize,
    ) -> Result<Listing, CheckpointError> {
        let (listing, receipt) = self.administer(|table| {
            let listing = table.list_checkpoints(prefix, after, at_most)?;
            Ok((listing, Receipt(0)))
        })?;
        Ok(Listing { receipt, ..listing })
    }

    fn clear_checkpoint(
        &mut self,
        now: Instant,
        key: KeyRef<'_>,
    ) -> Result<(Option<Checkpoint>, Receipt), CheckpointError> {
        self.administer(|table| table.clear_checkpoint(now, key))
    }

    fn max_checkpoints(&self) -> u32 {
        self.table.max_checkpoints()
    }

    fn forget_checkpoint(
        &mut self,
        now: Instant,
        key: KeyRef<'_>,
    ) -> Result<(Option<Checkpoint>, Receipt), CheckpointError> {
        self.administer(|table| table.forget_checkpoint(now, key))
    }

    fn import_checkpoints(
        &mut self,
        now: Instant,
        from: &Checkpoints,
    ) -> Result<(usize, Receipt), CheckpointError> {
        self.administer(|table| table.import_checkpoints(now, from))
    }

    fn durability(&self, Receipt(entry): Receipt) -> Durability {
        if entry <= self.abandoned {
            Durability::Unknown
        } else if entry <= self.committed {
            Durability::Durable
        } else {
            Durability::Pending
        }
    }

    fn last_token(&self) -> u64 {
        self.table.last_token()
    }

    fn oldest_wait(&self, now: Instant) -> Option<Duration> {
        self.table.oldest_wait(now)
    }
}

#[cfg(test)]
mod tests;
