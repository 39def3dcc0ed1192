//! The path of every acquire, from admission to the grant.
//!
//! These functions are inlined into each [`Locks`](crate::lock::Locks) method, so the compiler specializes
//! them for the request's kind and for a single key.

use alloc::vec::Vec;
use core::time::Duration;

use super::Table;
use super::sweep::Sweep;
use crate::id::ConnectionId;
use crate::key::{KeyRef, MAX_KEYS};
use crate::limits::EXPIRY_SWEEP;
use crate::lock::holds::KeyLookup;
use crate::lock::record::{KeyId, Record, Terms};
use crate::lock::request::{Kind, Request};
use crate::lock::results::{Reply, outcome_of};
use crate::lock::{
    Acquire, Answer, Backend as _, Caller, Grant, Journal, Outcome, RequestKind, Resumable, Status, Work,
};
use crate::time::Instant;

impl<J: Journal> Table<J> {
    /// Executes an acquire of a base protocol. Returns `None` if it queues, or if its grant is withheld.
    #[cfg_attr(not(ticketing_small), inline(always))]
    pub(super) fn acquire_base(&mut self, now: Instant, request: Request<'_>) -> Option<Outcome> {
        let outcome = outcome_of(self.acquire_request(now, request))?;
        let Acquire { connection, id, lease, .. } = request.acquire;
        if !matches!(outcome, Outcome::Granted(_)) || self.bound.covers(lease) {
            return Some(outcome);
        }
        let key = request.keys[0].to_key();
        let is_set = matches!(request.kind, Kind::Set);
        let answer = Answer { connection, asked: RequestKind::Acquire, id, key, is_set, outcome };
        self.bound.withhold(lease, Reply::Base(answer));
        None
    }

    /// Executes an extended acquire.
    #[inline]
    pub(super) fn acquire_copy(&mut self, now: Instant, caller: Caller<'_>, copy: &Resumable<'_>) -> Status {
        let status = self.try_copy(now, caller, copy);
        self.finish_if_failed(copy, status)
    }

    /// Like [`acquire_copy`](Self::acquire_copy), but a failure does not finish the request.
    #[cfg_attr(not(ticketing_small), inline(always))]
    pub(super) fn try_copy(&mut self, now: Instant, caller: Caller<'_>, copy: &Resumable<'_>) -> Status {
        let Caller { connection, id, .. } = caller;
        let acquire = Acquire { connection, id, wait: Some(copy.wait), lease: copy.lease };
        let request = Request { acquire, keys: copy.keys.as_slice(), kind: Kind::Resumable(copy) };
        let status = self.acquire_request(now, request);
        if !copy.limit.is_exclusive() || matches!(status, Status::TimedOut) {
            self.add_detail(caller, copy, status);
        }
        status
    }

    #[cfg_attr(not(ticketing_small), inline(always))]
    fn acquire_request(&mut self, now: Instant, request: Request<'_>) -> Status {
        let now = self.leases.advance_clock(now);
        let mut status = self.try_acquire(now, request);
        if matches!(status, Status::Busy) {
            status = self.refusal(request.acquire.lease);
        }
        if self.events.is_some() {
            self.note_acquire(request.acquire, request.keys, request.label(), status);
        }
        status
    }

    #[cfg_attr(not(ticketing_small), inline(always))]
    fn try_acquire(&mut self, now: Instant, request: Request<'_>) -> Status {
        // The limit is checked before this acquire counts against it.
        let mut is_admitted = !self.acquires.is_closed() && !self.bound.refuses(request.acquire.lease);
        self.acquires.raise();
        if let Kind::Resumable(copy) = request.kind {
            // Look up the id before processing deadlines, which could evict it after its stamp was checked.
            if let Some(status) = self.resume(now, request, copy) {
                return status;
            }
            is_admitted &= !copy.is_over_limit;
        }
        self.begin(now);
        if !is_admitted {
            return Status::Busy;
        }
        let &[key] = request.keys else { return self.acquire_many(now, request) };
        let lookup = self.look_up(now, key);
        if matches!(request.kind, Kind::Once)
            && let Some(status) = self.retry_once(now, request, lookup.id())
        {
            return status;
        }
        self.grant_or_queue(now, request, &[lookup])
    }

    #[inline(never)]
    fn acquire_many(&mut self, now: Instant, request: Request<'_>) -> Status {
        let lookups: Vec<_> = request.keys.iter().map(|&key| self.look_up(now, key)).collect();
        self.grant_or_queue(now, request, &lookups)
    }

    /// Looks up a key and processes its due deadlines.
    #[cfg_attr(not(ticketing_small), inline(always))]
    pub(super) fn look_up<'a>(&mut self, now: Instant, key: KeyRef<'a>) -> KeyLookup<'a> {
        let lookup = self.leases.holds.look_up(key);
        if let Some(key) = lookup.id() {
            self.expire_if_due(now, key);
        }
        lookup
    }

    #[cfg_attr(not(ticketing_small), inline(always))]
    fn grant_or_queue(&mut self, now: Instant, request: Request<'_>, lookups: &[KeyLookup<'_>]) -> Status {
        for &lookup in lookups {
            if self.is_used(lookup) && !self.can_join(request, lookup) {
                return self.enqueue(now, request, lookups);
            }
        }
        // Overdue holds must neither cause a rejection nor stop admission (`AD-1`).
        let count = lookups.len() as u64;
        while self.keys.is_tight_for(count) && self.process_first(now) {}
        if !self.keys.has_room_for(count)
            || self.tokens_left() == 0
            || !self.memory.admits(Work::Lock, self.keys.used() as usize)
        {
            return Status::Busy;
        }
        let mut keys = [KeyId::NONE; MAX_KEYS];
        let keys = self.use_keys(lookups, &mut keys);
        let grant = self.grant(now, request.acquire.connection, keys, request.terms());
        if let Sweep::Off = self.sweep {
            self.sweep = Sweep::At(now + EXPIRY_SWEEP);
        }
        Status::Granted { grant, queued: Duration::ZERO }
    }

    /// Returns whether a request can share a key that is in use, without overtaking a waiter (`SH-2`).
    #[inline]
    fn can_join(&self, request: Request<'_>, lookup: KeyLookup<'_>) -> bool {
        let can_join = |key| self.leases.queue(key).is_empty() && self.leases.fits(key, request.limit());
        !request.limit().is_exclusive() && lookup.id().is_some_and(can_join)
    }

    /// Creates a hold on `keys` that admit it and already count as used. A token must be available.
    #[cfg_attr(not(ticketing_small), inline(always))]
    pub(super) fn grant(
        &mut self,
        now: Instant,
        connection: ConnectionId,
        keys: &[KeyId],
        terms: Terms,
    ) -> Grant {
        if !terms.limit.is_exclusive() && self.leases.holds.is_held(keys[0]) {
            self.keys.raise();
        }
        let hold = self.leases.grant(now, keys, terms);
        self.track_lease(connection, hold);
        if !self.watchers.is_empty() {
            self.wake_watchers(hold);
        }
        hold.grant()
    }

    /// Updates the holder's connection and the token supply after a grant or renewal.
    #[inline]
    pub(super) fn track_lease(&mut self, connection: ConnectionId, hold: Record) {
        if let Some(connections) = &mut self.connections {
            connections.set(hold.id.0, Some(connection));
        }
        // After the last token, no waiter can be granted (`FI-6`).
        if self.tokens_left() == 0 && self.waiters.used() > 0 {
            self.is_draining = true;
        }
    }

    #[inline]
    pub(super) fn is_used(&self, lookup: KeyLookup<'_>) -> bool {
        lookup.id().is_some_and(|key| self.leases.is_used(key))
    }

    /// Counts keys as used, and returns their ids in `buffer`. The caller must grant them or queue for them.
    #[cfg_attr(not(ticketing_small), inline(always))]
    pub(super) fn use_keys<'a>(&mut self, lookups: &[KeyLookup<'_>], buffer: &'a mut [KeyId]) -> &'a [KeyId] {
        for &lookup in lookups {
            if !self.is_used(lookup) {
                self.keys.raise();
                if let Some(key) = lookup.id() {
                    self.leases.take_idle(key);
                }
            }
        }
        self.leases.holds.add_keys(lookups, buffer)
    }
}
