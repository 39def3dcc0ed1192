//! Keeps acquires from filling the log, in which renewals would wait behind them (`XO-3`).
//!
//! To a client, a postponed acquire looks like one that was slow to arrive.

use super::postponed::{CopyTerms, Kind, Postponed};
use super::{Leader, answer_needs_commit, needs_commit};
use crate::id::{ConnectionId, RequestId};
use crate::key::KeyRef;
use crate::lock::results::{Pending, Reply};
use crate::lock::{
    Acquire, Answer, Backend as _, Caller, Completion, Locks as _, Operation, OperationKind, Outcome,
    RequestKind, Resumable, Status,
};
use crate::time::Instant;

/// The maximum number of postponed acquires that one call executes.
const BUDGET: usize = 1024;

impl Leader {
    /// The `floor` that a server passes to [`pace_acquires`](Self::pace_acquires).
    #[doc(hidden)]
    pub const MIN_WINDOW: u32 = 45;

    /// Postpones acquires while commits are behind, but lets at least `floor` wait for a commit. An idle leader
    /// admits the square of `floor`.
    ///
    /// A [`Completion`] can then be [`Status::Queued`], which a [`Hub`](crate::server::Hub) handles.
    #[doc(hidden)]
    pub const fn pace_acquires(&mut self, floor: u32) {
        self.backlog.enable(floor);
    }

    /// Returns whether a new acquire must be postponed. At the limit on acquires in flight, the table refuses it.
    #[inline]
    pub(super) fn must_postpone(&self) -> bool {
        !self.backlog.admits() && !self.table.usage().acquires.is_closed
    }

    #[cold]
    pub(super) fn postpone(&mut self, now: Instant, acquire: Acquire, keys: &[KeyRef<'_>], kind: Kind) {
        self.table.count_postponed();
        self.backlog.turns.push(Postponed::new(now, acquire, keys, kind));
    }

    /// Postpones an extended acquire, unless it resumes a request or is about to be refused. Returns whether it did.
    #[cold]
    pub(super) fn postpone_copy(&mut self, now: Instant, caller: Caller<'_>, copy: &Resumable<'_>) -> bool {
        // A finished id may be forgotten later (`XA-4`), and a waiter must resume promptly (`XA-7`).
        if copy.is_over_limit || copy.position.is_some() || self.table.knows(copy.request) {
            return false;
        }
        let Caller { connection, id, account, .. } = caller;
        let acquire = Acquire { connection, id, wait: Some(copy.wait), lease: copy.lease };
        let terms = CopyTerms::new(copy, account, self.table.horizon().mark);
        self.postpone(now, acquire, copy.keys.as_slice(), Kind::Copy(terms));
        true
    }

    /// Executes the postponed acquires that fit into the window.
    pub(super) fn resume_postponed(&mut self, now: Instant) {
        for _ in 0..BUDGET {
            if !(self.is_leading && self.backlog.is_due()) {
                return;
            }
            let Some(postponed) = self.backlog.turns.pop() else { return };
            self.execute_postponed(now, &postponed);
        }
    }

    /// Executes the acquires that a release of `keys` must not overtake, and those before them (`OP-8`).
    #[cold]
    pub(super) fn resume_before_release(
        &mut self,
        now: Instant,
        connection: ConnectionId,
        keys: &[KeyRef<'_>],
    ) {
        let overlaps =
            |postponed: &Postponed| postponed.keys.iter().any(|key| keys.contains(&key.as_key_ref()));
        self.resume_through_last(now, connection, overlaps);
    }

    /// Executes the acquires of `connection` up to the last that `filter` accepts, and those that must precede them,
    /// regardless of the window. Only the limit on acquires in flight bounds their number.
    pub(super) fn resume_through_last(
        &mut self,
        now: Instant,
        connection: ConnectionId,
        filter: impl FnMut(&Postponed) -> bool,
    ) {
        let mut left = self.backlog.turns.count_through_last(connection, filter);
        while left > 0
            && let Some(postponed) = self.backlog.turns.pop_for(connection)
        {
            left -= usize::from(postponed.acquire.connection == connection);
            self.execute_postponed(now, &postponed);
        }
    }

    /// Removes a postponed copy like a waiter (`XA-5`), and returns whether there was one.
    #[cold]
    pub(super) fn withdraw_postponed(
        &mut self,
        connection: ConnectionId,
        request: RequestId,
        id: u64,
    ) -> bool {
        let is_named = |postponed: &Postponed| {
            postponed.acquire.id == id
                && matches!(&postponed.kind, Kind::Copy(terms) if terms.request == request)
        };
        if self.backlog.turns.take_first(connection, is_named).is_none() {
            return false;
        }
        self.complete_unexecuted(Caller::new(connection, id), Status::TimedOut);
        true
    }

    fn complete_unexecuted(&mut self, caller: Caller<'_>, status: Status) {
        let completion = Completion::new(caller, OperationKind::Acquire, status);
        self.ready.push(Reply::Extended(Pending { completion, hold: None, is_shared: false }));
    }

    fn execute_postponed(&mut self, now: Instant, postponed: &Postponed) {
        self.collect();
        let acquire = postponed.remainder(now);
        let key = postponed.keys[0].as_key_ref();
        if let Kind::Copy(terms) = &postponed.kind {
            return self.execute_copy(now, postponed, terms);
        }
        // The table counts the acquire as in flight again.
        self.table.answered(1);
        let outcome = match postponed.kind {
            _ if postponed.is_expired(now, false) => {
                self.table.refuse();
                Some(Outcome::Busy)
            }
            Kind::Set => self.table.acquire_set(now, acquire, &postponed.key_set()),
            Kind::Once => self.table.acquire_once(now, acquire, key),
            _ => self.table.acquire(now, acquire, key),
        };
        let Some(outcome) = outcome else { return };
        if answer_needs_commit(RequestKind::Acquire, outcome) {
            self.backlog.count(now, self.entry);
        }
        self.collect();
        let Acquire { connection, id, .. } = acquire;
        let is_set = matches!(postponed.kind, Kind::Set);
        self.route(Reply::Base(Answer {
            connection,
            asked: RequestKind::Acquire,
            id,
            key: key.to_key(),
            is_set,
            outcome,
        }));
    }

    fn execute_copy(&mut self, now: Instant, postponed: &Postponed, terms: &CopyTerms) {
        let acquire = postponed.remainder(now);
        let caller = Caller { account: terms.account, ..Caller::new(acquire.connection, acquire.id) };
        let mut copy = terms.to_copy(acquire, postponed.key_set());
        // A gateway outlasts a short wait (`XA-3`). Any other copy may be a plain acquire, which does not, so in an
        // overload every grant to it would come just too late.
        let is_patient = copy.is_shared() || !self.backlog.is_overloaded();
        copy.is_over_limit = postponed.is_expired(now, is_patient);
        let may_be_finished = terms.mark < self.table.horizon().floor;
        // `Busy` for a shared copy would need room in the log too.
        if may_be_finished || copy.is_over_limit && copy.is_shared() {
            return self.complete_unexecuted(caller, Status::Unknown);
        }
        // The table counts the acquire as in flight again.
        self.table.answered(1);
        let operation = Operation::Acquire(copy);
        let Some(mut status) = self.table.execute(now, caller, &operation) else { return };
        if let Status::Granted { queued, .. } = &mut status {
            *queued += now.saturating_since(postponed.arrived_at);
        }
        let pending = Pending::new(caller, &operation, status);
        // `Queued` must precede the waiter's final result, so only a withheld reply follows the table's.
        if needs_commit(pending) {
            self.backlog.count(now, self.entry);
            self.collect();
        }
        self.route(Reply::Extended(pending));
    }
}
