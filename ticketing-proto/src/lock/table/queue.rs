//! Queueing, promotion and the removal of waiters.
//!
//! A request for several keys joins all their queues in one step. It is granted once it is first in each and
//! all keys are free. The queues therefore share one order, so waiting requests cannot deadlock or starve each
//! other. A key that is free in the meantime counts as used, so later requests queue behind.

use alloc::vec::Vec;
use core::time::Duration;

use super::Table;
use crate::key::MAX_KEYS;
use crate::lock::history::Ending;
use crate::lock::holds::KeyLookup;
use crate::lock::index::Found;
use crate::lock::record::{HoldId, KeyId};
use crate::lock::request::{Kind, Request};
use crate::lock::results::{Pending, Reply, outcome_of};
use crate::lock::waiting::{QueuedCopy, Recipient};
use crate::lock::{Answer, Backend as _, Completion, Journal, OperationKind, RequestKind, Status, Work};
use crate::sharing::Limit;
use crate::time::Instant;

/// The most waiters that one promotion grants a key to. The rest follow in later steps (`SH-7`).
const PROMOTION_STEP: usize = 4;
/// A client sends its wait in whole seconds, so it may give up this long before the table's deadline.
const WAIT_ROUNDING: Duration = Duration::from_secs(1);

impl<J: Journal> Table<J> {
    /// Queues a request for keys of which at least one is in use (`OP-2`, `OP-3`).
    #[inline(never)]
    pub(super) fn enqueue(
        &mut self,
        now: Instant,
        request: Request<'_>,
        lookups: &[KeyLookup<'_>],
    ) -> Status {
        if self.cannot_wait(request.acquire, lookups.iter().filter_map(|lookup| lookup.id())) {
            return Status::TimedOut;
        }
        let is_direct = matches!(request.kind, Kind::Single | Kind::Resumable(..))
            && matches!(*lookups, [KeyLookup::Known(key)] if self.leases.holds.is_held(key));
        // Making room may use the last token.
        if self.is_draining
            || !self.has_room_to_wait(now, lookups, request.limit())
            || self.tokens_left() == 0
            || !self.memory.admits(Work::Waiter, self.waiters.used() as usize)
            || !self.waiting.prepare_timer(request.acquire.wait)
        {
            return Status::Busy;
        }
        let mut keys = [KeyId::NONE; MAX_KEYS];
        let keys = self.use_keys(lookups, &mut keys);
        let waiter = self.waiting.join(now, &mut self.leases.holds.entries, request, keys, is_direct);
        self.waiters.raise();
        let position = self.waiting.position_of(waiter);
        if matches!(request.kind, Kind::Resumable(copy) if copy.position == Some(position)) {
            self.statistics.resumed_waiters += 1;
        }
        // Making room may have freed the keys, or the waiter may have resumed ahead of one that does not fit.
        if self.leases.fits(keys[0], request.limit()) {
            self.promote(now, keys[0]);
        }
        Status::Queued(position)
    }

    /// Checks the limits on waiters, on each queue, and on the unused keys that the waiter would keep
    /// (`AD-1`, `AD-3`). Overdue holds and waiters do not count.
    fn has_room_to_wait(&mut self, now: Instant, lookups: &[KeyLookup<'_>], limit: Limit) -> bool {
        loop {
            let mut keys = lookups.iter().filter_map(|lookup| lookup.id());
            let is_full = keys.any(|key| self.leases.queue(key).len() >= self.waiters_per_key);
            let unused = lookups.iter().filter(|&&lookup| !self.is_used(lookup)).count() as u64;
            // A shared hold will count against the key limit, even though its key is in use (`SH-7`).
            let unused = unused.max((!limit.is_exclusive()).into());
            let is_tight = unused > 0 && self.keys.is_tight_for(unused);
            if !(is_full || is_tight || self.waiters.is_tight_for(1)) || !self.process_first(now) {
                let has_keys = unused == 0 || self.keys.has_room_for(unused);
                return !is_full && has_keys && !self.waiters.is_closed();
            }
        }
    }

    /// Offers a key whose hold or reservation has ended to its waiters, or frees it if there are none.
    #[inline]
    pub(super) fn promote_or_free(&mut self, now: Instant, key: KeyId) {
        match self.leases.queue(key).is_empty() {
            true => self.free_if_unused(key),
            false => self.promote(now, key),
        }
    }

    /// Grants `key` to the head of its queue for as long as that is possible. Promotion passes no limit.
    #[inline(never)]
    pub(super) fn promote(&mut self, now: Instant, key: KeyId) {
        for _ in 0..PROMOTION_STEP {
            let Some(entry) = self.leases.queue(key).first() else { return };
            if self.try_promote(now, self.waiting.waiter_at(entry)).is_none_or(Limit::is_exclusive) {
                return;
            }
        }
        self.unblocked.push_back(key);
    }

    /// Grants a waiter its keys if it is first in each queue and fits (`SH-2`), and then returns its limit.
    #[cfg_attr(not(ticketing_small), inline(always))]
    fn try_promote(&mut self, now: Instant, waiter: u32) -> Option<Limit> {
        let Some(key) = self.waiting.direct_key(waiter) else { return self.try_promote_any(now, waiter) };
        // Separate calls let the compiler specialize the grant for each protocol.
        match self.waiting.copy_of(waiter) {
            None if self.leases.fits(key, Limit::EXCLUSIVE) => {
                self.grant_to_waiter(now, waiter, &[key], None)
            }
            Some(copy) if copy.limit.is_exclusive() && self.leases.fits(key, Limit::EXCLUSIVE) => {
                let mut copy = copy.clone();
                copy.limit = Limit::EXCLUSIVE;
                self.grant_to_waiter(now, waiter, &[key], Some(copy))
            }
            _ => self.try_promote_any(now, waiter),
        }
    }

    /// Like [`try_promote`](Self::try_promote), but not specialized for an exclusive hold of one key.
    #[inline(never)]
    fn try_promote_any(&mut self, now: Instant, waiter: u32) -> Option<Limit> {
        let is_first = |key| self.waiting.in_queue(self.leases.queue(key).first()).next() == Some(waiter);
        let limit = self.waiting.copy_of(waiter).map_or(Limit::EXCLUSIVE, |copy| copy.limit);
        if !self.waiting.keys_of(waiter).all(|key| self.leases.fits(key, limit) && is_first(key)) {
            return None;
        }
        let keys: Vec<_> = self.waiting.keys_of(waiter).collect();
        self.grant_to_waiter(now, waiter, &keys, self.waiting.copy_of(waiter).cloned())
    }

    /// Returns the limit, or `None` if the tokens are exhausted. All waiters are then being rejected (`FI-6`).
    #[cfg_attr(not(ticketing_small), inline(always))]
    fn grant_to_waiter(
        &mut self,
        now: Instant,
        waiter: u32,
        keys: &[KeyId],
        copy: Option<QueuedCopy>,
    ) -> Option<Limit> {
        if self.tokens_left() == 0 {
            return None;
        }
        let recipient = self.waiting.recipient(waiter, copy.as_ref());
        let waited = self.waiting.waited(now, waiter);
        let waited_in_all = self.waiting.including_replaced(now, waiter, waited);
        if waited_in_all >= self.history.min_wait || self.waiting.has_rejoined(waiter) {
            self.record_wait(waiter, Ending::Granted);
        }
        let terms = self.waiting.terms_of(waiter, copy);
        let lease = terms.lease;
        let limit = terms.limit;
        let grant = self.grant(now, recipient.connection, keys, terms);
        if !limit.is_exclusive() {
            self.add_slot(
                (recipient.connection, recipient.id),
                self.leases.holds.record(HoldId(grant.place)),
            );
        }
        self.statistics.waits.record(waited_in_all);
        let reply =
            self.reply_to(waiter, recipient, Status::Granted { grant, queued: Duration::from_nanos(waited) });
        match self.bound.covers(lease) {
            true => self.results.push(reply),
            false => self.bound.withhold(lease, reply),
        }
        self.dequeue(waiter);
        Some(limit)
    }

    /// Removes a waiter whose request has failed, finishes its request id, and reports `failure`.
    pub(super) fn fail_waiter(&mut self, waiter: u32, mut failure: Status) {
        self.record_wait(
            waiter,
            if failure == Status::TimedOut { Ending::TimedOut } else { Ending::Rejected },
        );
        let recipient = self.waiting.recipient(waiter, self.waiting.copy_of(waiter));
        if let Some(request) = recipient.request {
            failure = self.finish(request, failure, recipient.is_shared);
        }
        let reply = self.reply_to(waiter, recipient, failure);
        self.results.push(reply);
        self.remove_waiter(waiter);
    }

    /// Removes a waiter and reports `status`, without deciding its request.
    pub(super) fn dismiss_waiter(&mut self, waiter: u32, status: Status) {
        // A copy supersedes a waiter without taking its place when the wait is over.
        let is_superseded = status == Status::Superseded;
        let latest = self.leases.now() + WAIT_ROUNDING;
        let is_due = self.waiting.deadline_at(waiter).is_some_and(|deadline| deadline <= latest);
        self.record_wait(waiter, if is_superseded || is_due { Ending::TimedOut } else { Ending::Cancelled });
        self.report_dismissal(waiter, status);
        self.remove_waiter(waiter);
    }

    /// Reports a `status` that concerns only this copy of a request, and so needs no commit if it is shared.
    pub(super) fn report_dismissal(&mut self, waiter: u32, status: Status) {
        let recipient = self.waiting.recipient(waiter, self.waiting.copy_of(waiter));
        let reply = self.reply_to(waiter, Recipient { is_shared: false, ..recipient }, status);
        self.results.push(reply);
    }

    /// Builds a waiter's final reply in its protocol.
    #[cfg_attr(not(ticketing_small), inline(always))]
    fn reply_to(&mut self, waiter: u32, recipient: Recipient, status: Status) -> Reply {
        if self.events.is_some() {
            self.note_waiter(waiter, status);
        }
        let Recipient { connection, id, key, is_set, request, is_shared } = recipient;
        let Some(request) = request else {
            let key = self.leases.holds.key(key).clone();
            let outcome = outcome_of(status).expect("the status is final");
            return Reply::Base(Answer { connection, asked: RequestKind::Waiter, id, key, is_set, outcome });
        };
        if matches!(status, Status::TimedOut) {
            self.explain_timeout(waiter);
        }
        let hold = if let Status::Granted { grant, .. } = status {
            Some((request, grant.token.value()))
        } else {
            None
        };
        let completion = Completion { connection, id, kind: OperationKind::Waiter, status };
        Reply::Extended(Pending { completion, hold, is_shared })
    }

    /// Removes a waiter that was not granted, and frees the keys that were kept only for it.
    pub(super) fn remove_waiter(&mut self, waiter: u32) {
        if let Some(key) = self.waiting.direct_key(waiter) {
            self.dequeue(waiter);
            return self.unblock(key);
        }
        let keys: Vec<_> = self.waiting.keys_of(waiter).collect();
        self.dequeue(waiter);
        keys.into_iter().for_each(|key| self.unblock(key));
    }

    /// Frees a key that has lost a waiter, or schedules the next waiter's promotion (`SH-5`).
    fn unblock(&mut self, key: KeyId) {
        self.free_if_unused(key);
        // Promotion is deferred, because the next waiter may belong to a connection that is closing too.
        if !self.is_draining
            && self.leases.holds.admits(key, Limit::SHARED)
            && !self.leases.queue(key).is_empty()
        {
            self.unblocked.push_back(key);
        }
    }

    #[cfg_attr(not(ticketing_small), inline(always))]
    fn dequeue(&mut self, waiter: u32) {
        self.waiting.leave(&mut self.leases.holds.entries, waiter);
        self.waiters.lower(1);
        self.is_draining &= self.waiters.used() > 0;
    }

    fn free_if_unused(&mut self, key: KeyId) {
        if !self.leases.is_used(key) {
            self.free(key, None);
        }
    }

    /// Stops counting a key that has become unused. `found` lets its entry be removed immediately.
    #[cfg_attr(not(ticketing_small), inline(always))]
    pub(super) fn free(&mut self, key: KeyId, found: Option<Found>) {
        match found {
            Some(found) => self.leases.holds.remove_found(found),
            None => self.leases.make_idle(key),
        }
        self.keys.lower(1);
    }
}
