//! Acquires that repeat an earlier one, and the request ids that must not be granted again (`XA-2`, `XA-4`).

use core::time::Duration;

use super::Table;
use super::release::{End, Live};
use crate::id::RequestId;
use crate::lock::record::{KeyId, Owner};
use crate::lock::request::{Kind, Request};
use crate::lock::{Acquire, Backend as _, Journal, Resumable, Status};
use crate::time::Instant;

impl<J: Journal> Table<J> {
    /// Answers a copy of a known request. Returns `None` if the request id is new.
    #[inline]
    pub(super) fn resume(
        &mut self,
        now: Instant,
        request: Request<'_>,
        copy: &Resumable<'_>,
    ) -> Option<Status> {
        match self.live(now, copy.request) {
            Some(live) => Some(self.resume_live(now, request, copy, live)),
            None => self.is_finished(copy.request).then_some(Status::Finished),
        }
    }

    /// Returns whether `request` has a hold or a waiter, or is finished.
    pub(in crate::lock) fn knows(&self, request: RequestId) -> bool {
        let is_held = self.leases.holds.find_request(request).is_some();
        is_held || self.waiting.find_request(request).is_some() || self.is_finished(request)
    }

    #[inline]
    fn is_finished(&self, request: RequestId) -> bool {
        let is_replicated = self.leases.holds.tombstones.contains(request);
        is_replicated || self.finished.contains(request)
    }

    fn resume_live(
        &mut self,
        now: Instant,
        request: Request<'_>,
        copy: &Resumable<'_>,
        live: Live,
    ) -> Status {
        let holds = &mut self.leases.holds;
        match live {
            Live::Hold(hold) if holds.share(hold).1 != copy.limit => Status::Mismatch,
            Live::Waiter(waiter) if self.waiting.copy_of(waiter).is_some_and(|it| it.limit != copy.limit) => {
                Status::Mismatch
            }
            Live::Hold(hold) if holds.are_keys(holds.keys(&hold).iter().copied(), request.keys) => {
                holds.extension_mut(hold).is_resumed |= copy.attempt > 0;
                self.extend_lease(
                    now,
                    request.acquire.connection,
                    hold,
                    copy.lease,
                    Status::Found(hold.token),
                )
            }
            Live::Waiter(waiter) if holds.are_keys(self.waiting.keys_of(waiter), request.keys) => {
                match self.waiting.copy_of(waiter).is_some_and(|queued| queued.attempt > copy.attempt) {
                    true => Status::Superseded,
                    false => self.replace_waiter(now, request, waiter),
                }
            }
            _ => Status::Mismatch,
        }
    }

    /// Answers a retry of [`acquire_once`](crate::lock::Backend::acquire_once). Returns `None` if the request
    /// is new.
    pub(super) fn retry_once(
        &mut self,
        now: Instant,
        request: Request<'_>,
        key: Option<KeyId>,
    ) -> Option<Status> {
        let Acquire { connection, id, .. } = request.acquire;
        self.retrying.insert(connection);
        let key = key?;
        if let Some(hold) = self.leases.holds.holder(key)
            && let Owner::Retryable { id: held_id, connection: holder } = *self.leases.holds.owner(hold)
            && held_id == id
        {
            // A holder on another open connection may be using the lock.
            if holder != connection && self.retrying.contains(&holder) || self.tokens_left() == 0 {
                return Some(Status::Busy);
            }
            self.end_hold(now, hold, End::Replaced, None);
            let grant = self.grant(now, connection, &[key], request.terms());
            return Some(Status::Granted { grant, queued: Duration::ZERO });
        }
        let waiter = self.waiting.find_retryable(key, id)?;
        Some(self.replace_waiter(now, request, waiter))
    }

    /// Gives the place of `waiter` to a retry. This passes no admission limit, because usage does not grow.
    fn replace_waiter(&mut self, now: Instant, request: Request<'_>, waiter: u32) -> Status {
        let is_resumable = matches!(request.kind, Kind::Resumable(..));
        if self.cannot_wait(request.acquire, self.waiting.keys_of(waiter)) {
            self.dismiss_waiter(waiter, Status::Superseded);
            return Status::TimedOut;
        }
        if !self.waiting.prepare_timer(request.acquire.wait) {
            // `Busy` finishes a request id, so no copy may stay.
            if is_resumable {
                self.dismiss_waiter(waiter, Status::Superseded);
            }
            return Status::Busy;
        }
        self.report_dismissal(waiter, Status::Superseded);
        self.waiting.replace(now, waiter, request);
        self.statistics.resumed_waiters += u64::from(is_resumable);
        Status::Queued(self.waiting.position_of(waiter))
    }

    /// Returns the hold or waiter of `request`, after processing the deadlines that affect it.
    #[inline]
    pub(super) fn live(&mut self, now: Instant, request: RequestId) -> Option<Live> {
        let is_known = self.leases.holds.find_request(request).is_some();
        if is_known || self.waiting.find_request(request).is_some() {
            self.live_after_deadlines(now, request)
        } else {
            None
        }
    }

    fn live_after_deadlines(&mut self, now: Instant, request: RequestId) -> Option<Live> {
        self.catch_up(now);
        match self.leases.holds.find_request(request) {
            // Catching up is bounded, so the hold may still be overdue.
            Some(hold) => self.is_live(now, hold).then_some(Live::Hold(hold)),
            None => self.waiting.find_request(request).map(Live::Waiter),
        }
    }

    /// Finishes the request of `copy` if its immediate result is a definite failure. Returns the result to
    /// send.
    #[inline]
    pub(super) fn finish_if_failed(&mut self, copy: &Resumable<'_>, status: Status) -> Status {
        match status {
            Status::TimedOut | Status::Busy | Status::StorageFailed => {
                self.finish(copy.request, status, copy.is_shared())
            }
            Status::Finished => self.replicate_finish(copy.request, status, copy.is_shared()),
            _ => status,
        }
    }

    /// Finishes `request` and returns `failure`, unless another copy has a hold or is waiting.
    pub(super) fn fail_copy(&mut self, request: RequestId, failure: Status, is_shared: bool) -> Status {
        match self.live(self.leases.now(), request) {
            Some(_) => Status::Superseded,
            None => self.finish(request, failure, is_shared),
        }
    }

    /// Finishes `request`, and returns the result of [`replicate_finish`](Self::replicate_finish).
    pub(super) fn finish(&mut self, request: RequestId, failure: Status, is_shared: bool) -> Status {
        self.finished.insert(request);
        self.replicate_finish(request, failure, is_shared)
    }

    /// Replicates a finished id if it is shared. Returns `failure`, or `Unknown` if
    /// there is no room, because a later leader could then grant another copy.
    fn replicate_finish(&mut self, request: RequestId, failure: Status, is_shared: bool) -> Status {
        if is_shared && !self.leases.finish(request) { Status::Unknown } else { failure }
    }
}
