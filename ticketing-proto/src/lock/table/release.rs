//! The end of a hold, and the requests that cause it.

use core::time::Duration;

use super::Table;
use crate::id::{ConnectionId, RequestId};
use crate::key::KeyRef;
use crate::lock::index::Found;
use crate::lock::record::{KeyId, Record};
use crate::lock::{Caller, Cancelled, Event, Journal, Status};
use crate::time::Instant;

/// The reason why a hold ends.
#[derive(Clone, Copy, Debug)]
pub(super) enum End {
    /// This connection released or cancelled it.
    Released(ConnectionId),
    Expired,
    /// An operator broke it.
    Broken,
    /// Its grant was not delivered (`OP-7`). Another copy of the request can still be granted.
    Revoked,
    /// A retry is about to be granted its key, ahead of the waiters.
    Replaced,
}

/// The hold or waiter of a request id.
#[derive(Clone, Copy, Debug)]
pub(super) enum Live {
    Hold(Record),
    Waiter(u32),
}

impl<J: Journal> Table<J> {
    /// Ends a hold and passes its keys on. `found` is a fresh lookup of one of its keys, if the caller has
    /// one.
    #[cfg_attr(not(ticketing_small), inline(always))]
    pub(super) fn end_hold(&mut self, now: Instant, hold: Record, reason: End, found: Option<Found>) {
        match self.leases.holds.key_set(hold) {
            None => self.end_keys(now, hold, &[hold.key], reason, found),
            Some(_) => {
                let keys = self.leases.holds.keys(&hold).to_vec();
                self.end_keys(now, hold, &keys, reason, None);
            }
        }
    }

    #[cfg_attr(not(ticketing_small), inline(always))]
    fn end_keys(&mut self, now: Instant, hold: Record, keys: &[KeyId], reason: End, found: Option<Found>) {
        let is_expired = matches!(reason, End::Expired);
        let is_replaced = matches!(reason, End::Replaced);
        // However late an expiry is processed, the hold ended at its deadline. It precedes a timeout at the
        // same instant (`OP-6`).
        let ended = if is_expired { self.leases.deadline(hold) } else { now };
        let held = self.leases.held_for(ended, hold);
        let mut is_awaited = false;
        for &key in keys {
            if !is_replaced && !self.leases.queue(key).is_empty() {
                is_awaited = true;
                self.time_out_first(key, |deadline| deadline < ended || deadline == ended && !is_expired);
                if self.history.has_waits() {
                    self.remember_predecessor(hold, key, ended);
                }
            }
        }
        if self.events.is_some() || !self.watchers.is_empty() {
            self.announce_end(hold, reason, Duration::from_nanos(held));
        }
        if held >= self.history.min_hold || matches!(reason, End::Expired | End::Broken) {
            self.record_hold(hold, reason, ended);
        }
        self.statistics.holds.record(held);
        self.statistics.expired += u64::from(is_expired);
        if let Some(extension) = self.leases.holds.extension(hold)
            && extension.is_resumed
            && !matches!(reason, End::Revoked)
        {
            self.finished.insert(extension.request);
            self.reserve_if_inherited(now, hold);
        }
        self.leases.end(hold, keys, is_expired);
        if hold.key != keys[0] && self.leases.holds.is_held(keys[0]) {
            self.keys.lower(1);
            return self.promote(now, keys[0]);
        }
        for &key in keys {
            if is_awaited {
                if let Some(found) = found {
                    self.leases.holds.expect_grant(found.hash);
                }
                self.promote_or_free(now, key);
            } else if !is_replaced && !self.leases.is_reserved(key) {
                self.free(key, found);
            }
        }
    }

    #[cold]
    fn announce_end(&mut self, hold: Record, reason: End, held: Duration) {
        self.wake_watchers(hold);
        if self.events.is_some() {
            self.note_end(hold, reason, held);
        }
    }

    /// Releases the hold that `token` has on `keys` (`OP-5`). With `is_exact`, they must be all of its keys;
    /// otherwise one suffices (`XA-8`).
    #[cfg_attr(not(ticketing_small), inline(always))]
    pub(super) fn release_keys(
        &mut self,
        now: Instant,
        caller: Caller<'_>,
        token: u64,
        keys: &[KeyRef<'_>],
        is_exact: bool,
    ) -> Status {
        let now = self.begin(now);
        let mut current = None;
        let mut held = 0;
        for &key in keys {
            if let Some(found) = self.leases.holds.find(key, (keys.len() == 1).then_some(token))
                && let Some(hold) = self.live_hold(now, KeyId(found.index), token)
            {
                current = Some((hold, found));
                held += 1;
            }
        }
        let failure = match current {
            None => Status::NotHeld,
            Some((hold, _))
                if is_exact && (held != keys.len() || held != self.leases.holds.keys(&hold).len()) =>
            {
                Status::Mismatch
            }
            Some((hold, _)) if !self.permits(caller, Live::Hold(hold)) => return Status::Forbidden,
            Some((hold, found)) => {
                self.end_hold(now, hold, End::Released(caller.connection), Some(found));
                return Status::Released;
            }
        };
        self.note_keys(keys, caller.connection, Event::NotHeld { token }, None);
        failure
    }

    #[inline(never)]
    pub(super) fn cancel(&mut self, now: Instant, caller: Caller<'_>, request: RequestId) -> Status {
        let live = self.live(now, request);
        if live.is_some_and(|live| !self.permits(caller, live)) {
            return Status::Forbidden;
        }
        let finished = self.finish(request, Status::Finished, true);
        let cancelled = match live {
            Some(Live::Hold(hold)) => {
                self.end_hold(now, hold, End::Released(caller.connection), None);
                Cancelled::Hold
            }
            Some(Live::Waiter(waiter)) => {
                self.dismiss_waiter(waiter, finished);
                Cancelled::Waiter
            }
            None => Cancelled::Nothing,
        };
        if finished == Status::Finished { Status::Cancelled(cancelled) } else { finished }
    }

    #[inline(never)]
    pub(super) fn withdraw(
        &mut self,
        now: Instant,
        caller: Caller<'_>,
        request: RequestId,
        acquire: u64,
        token: u64,
    ) -> Status {
        Status::Cancelled(match self.live(now, request) {
            Some(live) if !self.permits(caller, live) => return Status::Forbidden,
            Some(Live::Hold(hold)) if hold.token.value() == token && self.revoke(now, hold) => {
                Cancelled::Hold
            }
            Some(Live::Waiter(waiter)) if self.waiting.origin(waiter) == (caller.connection, acquire) => {
                self.dismiss_waiter(waiter, Status::TimedOut);
                Cancelled::Waiter
            }
            _ => Cancelled::Nothing,
        })
    }

    /// Ends a hold whose grant was not delivered, unless another reply may have confirmed it (`OP-7`,
    /// `XA-5`). Returns whether it did.
    pub(super) fn revoke(&mut self, now: Instant, hold: Record) -> bool {
        let is_revoked = self.is_live(now, hold) && self.leases.is_revocable(hold);
        if is_revoked {
            self.end_hold(now, hold, End::Revoked, None);
        }
        is_revoked
    }

    /// Returns whether the caller's credential covers every key of a hold or waiter.
    #[cfg_attr(not(ticketing_small), inline(always))]
    pub(super) fn permits(&self, caller: Caller<'_>, live: Live) -> bool {
        let Some(scope) = caller.scope else { return true };
        let is_covered = |key| scope(self.leases.holds.key(key).as_key_ref());
        match live {
            Live::Hold(hold) => self.leases.holds.keys(&hold).iter().copied().all(is_covered),
            Live::Waiter(waiter) => self.waiting.keys_of(waiter).all(is_covered),
        }
    }
}
