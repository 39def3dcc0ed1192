//! The part of the [`Broker`] API that uses the extended protocol.

use alloc::sync::Arc;
use core::time::Duration;

use super::Broker;
use crate::client::calls::{Answer, CALL_TIMEOUT, MAX_BACKGROUND, Op, Origin};
use crate::client::state::BrokerState;
use crate::client::timers::PauseTolerance;
use crate::client::{AcquireId, CallError, CallId, Cancelled, Deadlines, Event};
use crate::id::{Position, RequestId, Token};
use crate::key::Key;
use crate::limits::Lease;
use crate::time::Instant;

impl Broker {
    /// Returns the deadlines of a ticket that has just been issued. The caller applies later renewals to them.
    #[doc(hidden)]
    #[must_use]
    pub fn deadlines(&self, key: &Key, token: Token) -> Option<Deadlines> {
        Some(self.state.tickets.find(key, token)?.1.deadlines())
    }

    /// Stops blaming the server for time in which the client or its caller was not running.
    ///
    /// A request whose deadline passes during such a pause gets 1 s more, once. An extended grant that arrived in time
    /// can be claimed for 30 s after the deadline.
    #[doc(hidden)]
    pub const fn excuse_pauses(&mut self) {
        self.state.acquires.tolerance = PauseTolerance(true);
        self.state.calls.tolerance = PauseTolerance(true);
        self.state.releases.tolerance = PauseTolerance(true);
    }

    /// Returns whether a usable connection has negotiated the extension.
    #[must_use]
    pub fn is_extended(&self) -> bool {
        self.state.links.is_any_extended()
    }

    /// Returns the leader address that nodes redirect to, if it is not one of the configured addresses.
    #[must_use]
    pub fn unknown_leader(&self) -> Option<Arc<str>> {
        self.state.links.unknown_leader()
    }

    /// Returns the queue position of a pending acquire, once a server has reported it (`XA-7`).
    #[must_use]
    pub fn position(&self, id: AcquireId) -> Option<Position> {
        self.state.acquires.position(id)
    }

    /// Returns whether an acquire has an unclaimed grant that its waiter received. That is false if the
    /// acquire found the keys free, or found its own hold (`XA-2`).
    #[doc(hidden)]
    #[must_use]
    pub fn is_granted_from_queue(&self, id: AcquireId) -> bool {
        self.state.acquires.is_granted_from_queue(id)
    }

    /// Returns when the copy that received an acquire's unclaimed grant was sent. The grant's validity counts
    /// from then (`XA-6`), and only this host's clock has measured the time before.
    #[doc(hidden)]
    #[must_use]
    pub fn granted_copy_sent_at(&self, id: AcquireId) -> Option<Instant> {
        self.state.acquires.granted_copy_sent_at(id)
    }

    /// Makes the further copies of a pending acquire ask for at most `lease`. If the acquire is queued, now or
    /// later, such a copy takes over its position (`XA-2`), unless its wait is about to end.
    ///
    /// A gateway uses this to bound a hold whose caller may have gone.
    #[doc(hidden)]
    pub fn shorten_lease(&mut self, now: Instant, id: AcquireId, lease: Lease) {
        let now = self.advance(now);
        let (acquires, mut cx) = self.state.acquires(now);
        acquires.shorten_lease(id, lease, &mut cx);
        self.state.dispatch(now);
    }

    /// Like [`cancel`](Self::cancel), for an acquire whose caller may repeat it with the same [request
    /// ID](LockOptions::request_id). Its waiter or unclaimed grant is withdrawn only after `delay`, unless a
    /// repeat has taken it over (`XA-5`). No further copy is sent.
    ///
    /// The acquire is withdrawn immediately if more than half of `max_in_flight` is in use.
    #[doc(hidden)]
    pub fn cancel_after(&mut self, now: Instant, id: AcquireId, delay: Duration) {
        let now = self.advance(now);
        let (acquires, mut cx) = self.state.acquires(now);
        acquires.linger(id, now + delay, &mut cx);
        self.state.dispatch(now);
    }

    /// Returns the secret request ID of a ticket, or `None` if the ticket is a base ticket or has ended.
    #[must_use]
    pub fn request_id(&self, key: &Key, token: Token) -> Option<RequestId> {
        Some(self.state.tickets.find_watched(key, token)?.renewal?.request)
    }

    /// Returns the end of validity of an extended or [watched](Self::watch) ticket, or `None` if it has
    /// ended.
    #[must_use]
    pub fn valid_until(&self, key: &Key, token: Token) -> Option<Instant> {
        Some(self.state.tickets.find_watched(key, token)?.valid_until)
    }

    /// Requests [`Event::Lost`] for a base ticket. Extended tickets are always watched.
    ///
    /// Returns `false` if the ticket is unknown or its loss was already reported.
    pub fn watch(&mut self, now: Instant, key: &Key, token: Token) -> bool {
        let now = self.advance(now);
        self.state.tickets.watch(now, key, token);
        self.valid_until(key, token).is_some()
    }

    /// Forgets a ticket without releasing it, and returns its request ID if it has one.
    ///
    /// The client no longer renews the hold, reports its loss or waits for it when closing.
    pub fn detach(&mut self, now: Instant, key: &Key, token: Token) -> Option<RequestId> {
        let now = self.advance(now);
        let request = self.end_ticket(key, token).and_then(|(_, request)| request);
        self.state.dispatch(now);
        request
    }

    /// Revokes, in the background, a [detached](Self::detach) grant that a gateway could not deliver.
    ///
    /// The server keeps the hold if another request has found or renewed it (`XA-5`).
    #[doc(hidden)]
    pub fn withdraw_grant(&mut self, now: Instant, request: RequestId, token: Token) {
        let now = self.advance(now);
        if self.state.calls.len() >= MAX_BACKGROUND {
            self.state.dropped_withdrawals += 1;
        } else if self.state.links.allows_extension {
            self.state.calls.withdraw_grant(now, request, token);
            self.state.dispatch(now);
        }
    }

    /// Starts to extend a ticket to at least `lease` from now (`XR-1`). `None` uses the acquire's lease.
    ///
    /// [`Event::RenewEnded`] follows within 5 s. The caller must later call
    /// [`claim_renew`](Self::claim_renew) or [`forget_call`](Self::forget_call).
    pub fn renew(&mut self, now: Instant, key: &Key, token: Token, lease: Option<Duration>) -> CallId {
        self.call(now, Event::RenewEnded, |now, BrokerState { tickets, calls, links, .. }| {
            let lease = lease.map(Lease::new).transpose()?;
            let (ticket, _) = tickets.find(key, token).ok_or(CallError::NotHeld)?;
            tickets.renew(now, ticket, lease, calls, links)
        })
    }

    /// Like [`renew`](Self::renew), for a hold that need not be a ticket of this client.
    pub fn renew_by_id(
        &mut self,
        now: Instant,
        key: &Key,
        token: Token,
        request: RequestId,
        lease: Duration,
    ) -> CallId {
        if self.request_id(key, token) == Some(request) {
            return self.renew(now, key, token, Some(lease));
        }
        self.call(now, Event::RenewEnded, |now, state| {
            Ok(begin(now, state, Op::Renew { request, token, lease: Lease::new(lease)?, key: key.clone() }))
        })
    }

    /// Takes the result of a renewal: the new end of validity. Returns `None` if it is pending or was
    /// claimed.
    pub fn claim_renew(&mut self, id: CallId) -> Option<Result<Instant, CallError>> {
        self.state.results.claim(id, |answer| match answer {
            Answer::ValidUntil(valid_until) => Some(valid_until),
            _ => None,
        })
    }

    /// Starts to remove the waiter, or release the hold, that has this request ID (`XA-3`). A ticket of this
    /// client with that ID is lost immediately.
    ///
    /// [`Event::CancelEnded`] follows within 5 s. The caller must later call
    /// [`claim_cancel`](Self::claim_cancel) or [`forget_call`](Self::forget_call).
    pub fn cancel_by_id(&mut self, now: Instant, request: RequestId) -> CallId {
        self.call(now, Event::CancelEnded, |now, state| {
            state.tickets.cancel(request, &mut state.calls, &mut state.links);
            Ok(begin(now, state, Op::Cancel(request)))
        })
    }

    /// Takes the result of a cancel. Returns `None` if it is pending or was claimed.
    ///
    /// After a retry, [`Cancelled::Nothing`] may mean that an earlier attempt succeeded.
    pub fn claim_cancel(&mut self, id: CallId) -> Option<Result<Cancelled, CallError>> {
        self.state.results.claim(id, |answer| match answer {
            Answer::Cancelled(effect) => Some(effect),
            _ => None,
        })
    }

    /// Starts a ping (`XF-4`), which checks a connection and the secret. Any node may answer it.
    ///
    /// [`Event::PingEnded`] follows within 5 s. The caller must later call [`claim_ping`](Self::claim_ping)
    /// or [`forget_call`](Self::forget_call).
    pub fn ping(&mut self, now: Instant) -> CallId {
        self.call(now, Event::PingEnded, |now, state| Ok(begin(now, state, Op::Ping)))
    }

    /// Takes the result of a ping: the round-trip time. Returns `None` if it is pending or was claimed.
    pub fn claim_ping(&mut self, id: CallId) -> Option<Result<Duration, CallError>> {
        self.state.results.claim(id, |answer| match answer {
            Answer::RoundTrip(round_trip) => Some(round_trip),
            _ => None,
        })
    }

    /// Discards the result of a renewal, advance, cancel or ping, which continues in the background. A query is
    /// stopped (`WA-6`).
    pub fn forget_call(&mut self, now: Instant, id: CallId) {
        let now = self.advance(now);
        self.state.results.forget(id);
        if self.state.calls.is_query(id) {
            self.state.calls.end(id, Err(CallError::Closed), &mut self.state.links);
            self.state.dispatch(now);
        }
    }

    pub(super) fn call(
        &mut self,
        now: Instant,
        event: fn(CallId) -> Event,
        start: impl FnOnce(Instant, &mut BrokerState) -> Result<CallId, CallError>,
    ) -> CallId {
        self.call_unless(BrokerState::is_closed, now, event, start)
    }

    /// Starts a call, which fails with `Closed` if `is_too_late` holds.
    pub(super) fn call_unless(
        &mut self,
        is_too_late: fn(&BrokerState) -> bool,
        now: Instant,
        event: fn(CallId) -> Event,
        start: impl FnOnce(Instant, &mut BrokerState) -> Result<CallId, CallError>,
    ) -> CallId {
        let now = self.advance(now);
        let state = &mut self.state;
        let started = if is_too_late(state) {
            Err(CallError::Closed)
        } else if !state.links.allows_extension {
            Err(CallError::Unsupported)
        } else if state.links.are_refused() {
            Err(CallError::Auth)
        } else {
            start(now, state)
        };
        let id = started.unwrap_or_else(|_| state.calls.next_id());
        state.results.expect(id, event(id));
        if let Err(error) = started {
            state.results.complete(id, Err(error));
        }
        state.dispatch(now);
        id
    }
}

/// Starts a call that the application waits for.
fn begin(now: Instant, state: &mut BrokerState, op: Op) -> CallId {
    state.calls.begin(op, Origin::Application, now + CALL_TIMEOUT)
}
