use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use super::config::{AcquireOptions, BrokerConfig, ConfigError};
use super::error::{AcquireError, Failure, ReleaseError, Released};
use super::event::{AcquireId, Event, ReleaseId, Stats};
use super::links::Reload;
use super::state::{BrokerState, Timer};
use super::terms::{Grant, Issued, Terms};
use crate::id::{ConnectionId, RequestId, Token};
use crate::key::Key;
use crate::time::Instant;
use crate::wire::auth::Secret;

mod checkpoints;
mod extended;
mod gateway;
mod offers;
mod sharing;

/// A sans-IO client that manages all connections and pending requests.
///
/// The caller supplies time, socket input and requests, and polls for events and output. See the [module
/// docs](super) for the event loop.
#[derive(Debug)]
pub struct Broker {
    now: Instant,
    /// The default response grace period (`CA-12`).
    response_grace: Duration,
    state: BrokerState,
}

impl Broker {
    /// Creates a client and queues its first [`Event::Connect`] events. The client only uses the base
    /// protocol; see [`with_extension`](Self::with_extension).
    ///
    /// # Errors
    /// Returns [`ConfigError`] if the configuration is invalid.
    pub fn new(now: Instant, config: BrokerConfig) -> Result<Self, ConfigError> {
        config.check()?;
        Ok(Self { now, response_grace: config.response_grace, state: BrokerState::new(now, config) })
    }

    /// Returns the configured address at `index`.
    #[must_use]
    pub fn address(&self, index: usize) -> Option<&str> {
        self.state.links.address(index)
    }

    /// Returns whether any connection can send requests. The server may still reject the secret, because it
    /// does not acknowledge successful authentication (`AU-3`).
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.state.links.is_any_ready()
    }

    /// Returns the failure of a connection that has not recovered, preferring authentication, protocol and
    /// TLS errors.
    #[must_use]
    pub fn last_failure(&self) -> Option<Failure> {
        self.state.links.last_failure()
    }

    /// Returns each connection's address and last failure, or `None` if it is usable or has not failed yet.
    ///
    /// Successful authentication is not acknowledged (`AU-3`), so [`Failure::Auth`] remains until the server
    /// sends another reply or 1 s passes without a rejection.
    pub fn failures(&self) -> impl Iterator<Item = (&str, Option<Failure>)> {
        self.state.links.failures()
    }

    /// Returns the last OS connect error, or `None` after a successful connect.
    #[must_use]
    pub const fn connect_error(&self) -> Option<&Arc<str>> {
        self.state.links.connect_error.as_ref()
    }

    /// Records an OS connect error, including its address, for [`AcquireError::Timeout`].
    ///
    /// Pass the error before calling [`handle_disconnected`](Self::handle_disconnected), and `None` before
    /// calling [`handle_connected`](Self::handle_connected).
    pub fn note_connect_error(&mut self, error: Option<Arc<str>>) {
        self.state.links.connect_error = error;
    }

    /// Makes the client emit [`Event::SecretRefused`] before it fails any request for a refused secret.
    pub fn enable_secret_reload(&mut self) {
        if self.state.links.reload == Reload::Disabled {
            self.state.links.reload = Reload::Enabled;
        }
    }

    /// Supplies the current secret, or `None` if it cannot be read. Call this after each
    /// [`Event::SecretRefused`], or whenever the secret changes.
    ///
    /// If the secret is new, refused connections are reopened immediately, up to three times in 3.2 s. Open
    /// connections stay.
    pub fn handle_secret(&mut self, now: Instant, secret: Option<Secret>) {
        let now = self.advance(now);
        self.state.links.replace_secret(now, secret);
        self.state.handle_refusals(now);
        self.state.dispatch(now);
    }

    /// Returns the client's counters.
    #[must_use]
    pub const fn stats(&self) -> Stats {
        let BrokerState { acquires, releases, links, tickets, renewals, dropped_withdrawals, .. } =
            &self.state;
        Stats {
            sessions: links.sessions,
            failed_sessions: links.failed_sessions,
            compensations_overflowed: releases.overflowed + *dropped_withdrawals,
            compensations_expired: releases.expired + acquires.unconfirmed,
            compensated_grants: acquires.unwanted_count,
            renewals: *renewals,
            resumes: acquires.index.resumes,
            lost_tickets: tickets.lost,
        }
    }

    /// Returns the number of pending or unclaimed requests, including abandoned in-flight acquires. A
    /// completed release is not counted, even if duplicate replies may still arrive.
    #[must_use]
    pub fn outstanding(&self) -> usize {
        self.state.acquires.len() + self.state.releases.len() + self.state.calls.len()
    }

    /// Starts an acquire. The caller must later [`claim`](Self::claim) or [`cancel`](Self::cancel) it.
    ///
    /// # Errors
    /// Returns `InvalidKey`, `UnsupportedDuration`, `InsufficientLease`, `Closed`, `Auth` or
    /// `OwnersExhausted` without sending anything.
    pub fn acquire(
        &mut self,
        now: Instant,
        key: &str,
        options: AcquireOptions,
    ) -> Result<AcquireId, AcquireError> {
        self.begin(now, key, options, false)
    }

    /// Like [`acquire`](Self::acquire), but fails instead of queueing when the client's in-flight limit is
    /// reached (`CC-5`).
    ///
    /// To try a lock without waiting for its holder, leave the `wait` option at zero instead.
    ///
    /// # Errors
    /// Returns `ClientCapacity` or any error of [`acquire`](Self::acquire).
    pub fn acquire_unless_full(
        &mut self,
        now: Instant,
        key: &str,
        options: AcquireOptions,
    ) -> Result<AcquireId, AcquireError> {
        self.begin(now, key, options, true)
    }

    /// The former name of [`acquire_unless_full`](Self::acquire_unless_full).
    ///
    /// # Errors
    /// See [`acquire_unless_full`](Self::acquire_unless_full).
    #[deprecated(note = "use `acquire_unless_full`")]
    pub fn try_acquire(
        &mut self,
        now: Instant,
        key: &str,
        options: AcquireOptions,
    ) -> Result<AcquireId, AcquireError> {
        self.acquire_unless_full(now, key, options)
    }

    fn begin(
        &mut self,
        now: Instant,
        key: &str,
        options: AcquireOptions,
        fails_if_full: bool,
    ) -> Result<AcquireId, AcquireError> {
        let now = self.advance(now);
        let terms = Terms::new(key, options, self.response_grace)?;
        self.admit(now, terms, fails_if_full)
    }

    #[inline]
    fn admit(&mut self, now: Instant, terms: Terms, fails_if_full: bool) -> Result<AcquireId, AcquireError> {
        if self.state.is_closed() {
            return Err(AcquireError::Closed);
        }
        if self.state.links.are_refused() {
            return Err(AcquireError::Auth);
        }
        let id = self.state.acquires.begin(now, terms, fails_if_full, &self.state.links)?;
        self.state.dispatch(now);
        Ok(id)
    }

    /// Takes the result of an acquire. Returns `None` if it is pending or was already claimed.
    ///
    /// A grant is validated against `now`. At or after the deadline, the client releases it and returns
    /// `Indeterminate` (`CA-7`). If the lease has expired or less than `min_work_budget` remains, the client
    /// releases it and returns `InsufficientLease` (`CD-3`).
    pub fn claim(&mut self, now: Instant, id: AcquireId) -> Option<Result<Grant, AcquireError>> {
        Some(self.claim_issued(now, id)?.map(|issued| issued.grant))
    }

    /// Like [`claim`](Self::claim), but also returns what an adapter would otherwise look up next.
    #[doc(hidden)]
    pub fn claim_issued(&mut self, now: Instant, id: AcquireId) -> Option<Result<Issued, AcquireError>> {
        let now = self.advance(now);
        let (acquires, mut cx) = self.state.acquires(now);
        let outcome = acquires.claim(id, &mut cx)?;
        // A new ticket leaves nothing to send.
        if outcome.is_err() || self.state.is_closed() {
            self.state.dispatch(now);
        }
        Some(outcome)
    }

    /// Cancels an acquire (`CA-11`). An unsent request is dropped. A grant that is unclaimed or arrives later
    /// is released.
    pub fn cancel(&mut self, now: Instant, id: AcquireId) {
        let now = self.advance(now);
        let (acquires, mut cx) = self.state.acquires(now);
        acquires.cancel(id, &mut cx);
        self.state.dispatch(now);
    }

    /// Starts a release, which completes within 5 s (`CR-1`). The caller must later call
    /// [`claim_release`](Self::claim_release) or [`forget_release`](Self::forget_release).
    ///
    /// The client prefers the connection that granted the lock, and also tries another after 1 s without a
    /// reply (`CR-2`). Renewal stops immediately. The release of an extended ticket continues in the
    /// background for up to 30 s if it is unconfirmed.
    pub fn release(&mut self, now: Instant, key: &Key, token: Token) -> ReleaseId {
        let now = self.advance(now);
        let is_other_key = self.state.tickets.base_key(token).is_some_and(|newest| newest != key);
        let (is_started, from) = self.release_ticket(now, key, token);
        let id = if !is_started && is_other_key {
            self.state.releases.refuse(token)
        } else {
            self.state.releases.begin(now, key, token, from)
        };
        self.state.dispatch(now);
        id
    }

    /// Takes the result of a release. Returns `None` if it is pending or was already claimed.
    pub fn claim_release(&mut self, id: ReleaseId) -> Option<Result<Released, ReleaseError>> {
        self.state.releases.claim(id)
    }

    /// Discards the result of a release, which continues in the background (`CR-3`).
    pub fn forget_release(&mut self, now: Instant, id: ReleaseId) {
        self.advance(now);
        self.state.releases.forget(id);
    }

    /// Releases a dropped ticket in the background (`CR-3`).
    pub fn discard(&mut self, now: Instant, key: Key, token: Token) {
        let now = self.advance(now);
        let BrokerState { acquires, tickets, links, .. } = &mut self.state;
        if let Some(link) = tickets.find(&key, token).and_then(|(_, ticket)| links.find(ticket.from)) {
            acquires.note_abandoned(key.clone(), link, links);
        }
        if let (false, from) = self.release_ticket(now, &key, token) {
            self.state.releases.compensate(now, key, token, from);
        }
        self.state.dispatch(now);
    }

    fn end_ticket(&mut self, key: &Key, token: Token) -> Option<(ConnectionId, Option<RequestId>)> {
        let BrokerState { tickets, calls, links, .. } = &mut self.state;
        tickets.end(key, token, calls, links)
    }

    /// Ends a ticket, and starts its background release if it is extended. Returns whether that has started,
    /// and the connection that granted a base ticket.
    fn release_ticket(&mut self, now: Instant, key: &Key, token: Token) -> (bool, Option<ConnectionId>) {
        match self.end_ticket(key, token) {
            Some((from, Some(_))) => (self.state.releases.begin_extended(now, key, token, from), None),
            base => (false, base.map(|(from, _)| from)),
        }
    }

    /// Starts closing the client (`CC-6`). [`Event::Closed`] signals completion.
    ///
    /// Unsent acquires fail with `Closed` and sent ones with `Indeterminate`. Releases, including those of
    /// tickets dropped meanwhile, are sent for up to 5 s. A grant that has already arrived can be claimed for
    /// 4 s; after that it is released (`CR-3`) and the result is `Indeterminate`.
    pub fn close(&mut self, now: Instant) {
        let now = self.advance(now);
        self.state.close(now);
    }

    pub(super) fn is_closing(&self) -> bool {
        self.state.is_closed()
    }

    /// Returns the next event, if any.
    #[must_use]
    pub fn poll_event(&mut self) -> Option<Event> {
        let BrokerState { acquires, releases, links, tickets, results, .. } = &mut self.state;
        acquires
            .poll_event()
            .or_else(|| releases.poll_event())
            .or_else(|| tickets.events.pop_front())
            .or_else(|| results.events.pop_front())
            .or_else(|| links.poll_event())
    }

    /// Returns when to call [`handle_timeout`](Self::handle_timeout), or `None` if no timer is set.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        self.state.next_timer().map(|(at, _)| at)
    }

    /// Returns the reason for the next [`poll_timeout`](Self::poll_timeout), for logging.
    #[must_use]
    pub fn timeout_reason(&self) -> Option<&'static str> {
        self.state.next_timer().map(|(_, timer)| match timer {
            Timer::Acquire(_) => "an acquire's deadline or retry",
            Timer::Release(_) => "a release's deadline or retry",
            Timer::Link(_) => "a connection's backoff, handshake or drain",
            Timer::Probe(_) => "a connection's liveness probe",
            Timer::Ticket(_) | Timer::Call(_) | Timer::Recheck => {
                "a renewal, or an extended request's deadline or retry"
            }
            Timer::Close => "the client's close timeout",
        })
    }

    /// Handles the timeouts that were due at `now`. No other method times out a server.
    ///
    /// Read the clock first, then read the available input on each connection (64 KiB is enough), then call
    /// this method. That order uses replies that have already arrived (`CA-7`), and keeps a pause of this
    /// process from counting against the server.
    ///
    /// If work remains, [`poll_timeout`](Self::poll_timeout) is due immediately.
    pub fn handle_timeout(&mut self, now: Instant) {
        let latest = self.advance(now);
        self.state.handle_timeout(now, latest);
    }

    /// Reports that a connection was established.
    pub fn handle_connected(&mut self, now: Instant, connection: ConnectionId) {
        let now = self.advance(now);
        let Some(link) = self.state.links.find(connection) else { return };
        if let Err(failure) = self.state.links.handle_connected(now, link) {
            self.state.end_session(now, link, failure);
            self.state.dispatch(now);
        }
    }

    /// Processes received bytes, which may be split at any boundary.
    pub fn handle_data(&mut self, now: Instant, connection: ConnectionId, data: &[u8]) {
        let now = self.advance(now);
        let Some(link) = self.state.links.find(connection) else { return };
        self.state.receive(now, link, connection, data);
        self.state.dispatch(now);
    }

    /// Reports that the server closed its side. Pass all earlier input to [`handle_data`](Self::handle_data)
    /// first.
    pub fn handle_eof(&mut self, now: Instant, connection: ConnectionId) {
        self.handle_disconnected(now, connection);
    }

    /// Reports a failed connect, a reset or a read error.
    pub fn handle_disconnected(&mut self, now: Instant, connection: ConnectionId) {
        let now = self.advance(now);
        if let Some(link) = self.state.links.find(connection) {
            self.state.end_session(now, link, Failure::Lost);
            self.state.dispatch(now);
        }
    }

    /// Reports a write error. Keep reading: the client accepts replies for another 2 s (`CA-9`).
    pub fn handle_write_failed(&mut self, now: Instant, connection: ConnectionId) {
        let now = self.advance(now);
        let Some(link) = self.state.links.find(connection) else { return };
        if self.state.links.abandon_output(link) {
            self.state.drain(now, link, Failure::Lost);
        } else {
            self.state.end_session(now, link, Failure::Lost);
        }
        self.state.dispatch(now);
    }

    /// Returns whether [`poll_transmit`](Self::poll_transmit) may have output for `connection`.
    #[must_use]
    pub fn wants_transmit(&self, connection: ConnectionId) -> bool {
        self.state.links.find(connection).is_some_and(|link| self.state.links.wants_transmit(link))
    }

    /// Appends up to 64 requests to `out`, and returns whether it appended anything.
    ///
    /// Each acquire carries its remaining wait (`CA-2`). The requests count as possibly sent until
    /// [`handle_transmitted`](Self::handle_transmitted) is called. Polling again before that re-encodes them.
    pub fn poll_transmit(&mut self, now: Instant, connection: ConnectionId, out: &mut Vec<u8>) -> bool {
        let now = self.advance(now);
        let Some(link) = self.state.links.find(connection) else { return false };
        let before = out.len();
        self.state.send(now, link, out);
        out.len() > before
    }

    /// Reports that the transport accepted the first `len` bytes of the last
    /// [`poll_transmit`](Self::poll_transmit). Report zero too.
    pub fn handle_transmitted(&mut self, now: Instant, connection: ConnectionId, len: usize) {
        let now = self.advance(now);
        let Some(link) = self.state.links.find(connection) else { return };
        let requeued = self.state.links.handle_transmitted(link, len);
        if let Some(failure) = self.state.links.flushed(link) {
            self.state.end_session(now, link, failure);
            self.state.dispatch(now);
        } else if !requeued.is_empty() {
            self.state.drop_unwanted(now, link, requeued);
            self.state.dispatch(now);
        }
    }

    fn advance(&mut self, now: Instant) -> Instant {
        self.now = self.now.max(now);
        self.now
    }
}
