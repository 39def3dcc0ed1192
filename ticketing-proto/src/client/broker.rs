use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use super::acquire::{Grant, Terms};
use super::config::{AcquireOptions, BrokerConfig, ConfigError};
use super::error::{AcquireError, Failure, ReleaseError, Released};
use super::event::{AcquireId, Event, ReleaseId, Stats};
use super::machines::{Machines, Timer};
use crate::id::{ConnectionId, Token};
use crate::key::Key;
use crate::time::Instant;

/// All connections of one client, and every request under way.
///
/// The caller gives it time, what the sockets gave, and what the application wants; it takes the events and the
/// bytes to send. See the [module](super) for the loop.
#[derive(Debug)]
pub struct Broker {
    now: Instant,
    /// The grace of acquires that don't say their own (`CA-12`).
    response_grace: Duration,
    machines: Machines,
}

impl Broker {
    /// A client that begins to connect at once.
    ///
    /// # Errors
    /// [`ConfigError`]
    pub fn new(now: Instant, config: BrokerConfig) -> Result<Self, ConfigError> {
        config.check()?;
        Ok(Self { now, response_grace: config.response_grace, machines: Machines::new(now, config) })
    }

    /// The configured address of this index.
    #[must_use]
    pub fn address(&self, index: usize) -> Option<&str> {
        self.machines.links.address(index)
    }

    /// Whether some connection can carry requests. The server may still refuse the token: success is silent
    /// (`AU-3`).
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.machines.links.is_any_ready()
    }

    /// Why the connections are not usable: the latest failure among those that ended without a later success.
    #[must_use]
    pub fn last_failure(&self) -> Option<Failure> {
        self.machines.links.last_failure()
    }

    /// Each connection's address, and why its latest session ended; `None` before the first one did, and while one is
    /// usable. A refused secret is kept longer, as success is silent (`AU-3`): until the server answers something else,
    /// or 1 s has passed without a refusal.
    pub fn failures(&self) -> impl Iterator<Item = (&str, Option<Failure>)> {
        self.machines.links.failures()
    }

    /// What the system said when a connection could not be made; `None` once one could.
    #[must_use]
    pub const fn connect_error(&self) -> Option<&Arc<str>> {
        self.machines.links.connect_error.as_ref()
    }

    /// Keeps what the system said when a connection could not be made, with its address, for
    /// [`AcquireError::Timeout`]; `None` when one could. To be called before
    /// [`handle_disconnected`](Self::handle_disconnected) and [`handle_connected`](Self::handle_connected).
    pub fn note_connect_error(&mut self, error: Option<Arc<str>>) {
        self.machines.links.connect_error = error;
    }

    /// Counters since the start.
    #[must_use]
    pub const fn stats(&self) -> Stats {
        let Machines { acquires, releases, links, .. } = &self.machines;
        Stats {
            sessions: links.sessions,
            failed_sessions: links.failed_sessions,
            compensations_overflowed: releases.overflowed,
            compensations_expired: releases.expired,
            compensated_grants: acquires.unwanted_count,
        }
    }

    /// Acquires and releases that are not over or not claimed, ghosts included; 0 when nothing is left. A release that is
    /// over counts no more, though answers to it may still come.
    #[must_use]
    pub fn outstanding(&self) -> usize {
        self.machines.acquires.len() + self.machines.releases.len()
    }

    /// Asks for a lock. The outcome is to be [claimed](Self::claim), or the request [cancelled](Self::cancel).
    ///
    /// # Errors
    /// What is wrong before anything is sent: `InvalidKey`, `UnsupportedDuration`, `InsufficientLease`, `Closed`,
    /// `Auth`, `OwnersExhausted`.
    pub fn acquire(
        &mut self,
        now: Instant,
        key: &str,
        options: AcquireOptions,
    ) -> Result<AcquireId, AcquireError> {
        self.begin(now, key, options, false)
    }

    /// The same, but it fails where as many acquires are in flight as this client allows, instead of waiting its turn
    /// (`CC-5`). Whether the lock is free is another question: for one immediate attempt at that leave
    /// [`AcquireOptions::wait`] at 0.
    ///
    /// # Errors
    /// As [`acquire`](Self::acquire), and `ClientCapacity`.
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
        is_impatient: bool,
    ) -> Result<AcquireId, AcquireError> {
        let now = self.advance(now);
        let terms = Terms::new(key, options, self.response_grace)?;
        if self.machines.is_closed() {
            return Err(AcquireError::Closed);
        }
        if self.machines.links.are_refused() {
            return Err(AcquireError::Auth);
        }
        let id = self.machines.acquires.begin(now, terms, is_impatient, &self.machines.links)?;
        self.machines.dispatch(now);
        Ok(id)
    }

    /// The caller's gate: gives the outcome once, or `None` while there is none, or none any more.
    ///
    /// Here a grant is judged against the caller's clock: at or after the deadline it is released and the outcome
    /// is `Indeterminate` (`CA-7`); with less than `min_work_budget` left of its lease, or nothing at all, it is
    /// released and the outcome is `InsufficientLease` (`CD-3`).
    pub fn claim(&mut self, now: Instant, id: AcquireId) -> Option<Result<Grant, AcquireError>> {
        let now = self.advance(now);
        let outcome = self.machines.acquires.claim(now, id)?;
        self.machines.dispatch(now);
        Some(outcome)
    }

    /// The caller does not want it any more (`CA-11`). Unsent, it is dropped; possibly sent, its late grant will be
    /// released; granted and not claimed, it is released now.
    pub fn cancel(&mut self, now: Instant, id: AcquireId) {
        let now = self.advance(now);
        self.machines.acquires.cancel(id, &mut self.machines.links);
        self.machines.dispatch(now);
    }

    /// Gives a lock back. The outcome comes within 5 s (`CR-1`) and is to be [claimed](Self::claim_release) or
    /// [forgotten](Self::forget_release).
    ///
    /// It goes over the connection that granted, if that is usable; without an answer for 1 s over another one, too
    /// (`CR-2`).
    pub fn release(&mut self, now: Instant, key: &Key, token: Token) -> ReleaseId {
        let now = self.advance(now);
        if self.machines.acquires.is_of_another(key, token) {
            return self.machines.releases.refuse(token);
        }
        let from = self.machines.acquires.end_ticket(key, token);
        let id = self.machines.releases.begin(now, key, token, from);
        self.machines.dispatch(now);
        id
    }

    /// The outcome of a release, once; `None` while there is none, or none any more.
    pub fn claim_release(&mut self, id: ReleaseId) -> Option<Result<Released, ReleaseError>> {
        self.machines.releases.claim(id)
    }

    /// Nobody waits for the outcome any more; the release goes on as a compensation (`CR-3`).
    pub fn forget_release(&mut self, now: Instant, id: ReleaseId) {
        self.advance(now);
        self.machines.releases.forget(id);
    }

    /// The application dropped a ticket: its token is released without anybody waiting for it (`CR-3`).
    pub fn discard(&mut self, now: Instant, key: Key, token: Token) {
        let now = self.advance(now);
        let from = self.machines.acquires.end_ticket(&key, token);
        self.machines.releases.compensate(now, key, token, from);
        self.machines.dispatch(now);
    }

    /// Ends the client (`CC-6`): unsent acquires are `Closed`, sent ones `Indeterminate`; releases, also of tickets
    /// that are dropped meanwhile, are sent until 5 s are over. A grant that has come can be claimed for 4 s; then it is
    /// released (`CR-3`), and the outcome is `Indeterminate`. [`Event::Closed`] is the end.
    pub fn close(&mut self, now: Instant) {
        let now = self.advance(now);
        self.machines.close(now);
    }

    /// What the adapter has to do or to pass on; `None` when that is all.
    #[must_use]
    pub fn poll_event(&mut self) -> Option<Event> {
        let Machines { acquires, releases, links, .. } = &mut self.machines;
        acquires.poll_event().or_else(|| releases.poll_event()).or_else(|| links.poll_event())
    }

    /// When [`handle_timeout`](Self::handle_timeout) is wanted.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        self.machines.next_timer().map(|(at, _)| at)
    }

    /// Who wants to be woken at [`poll_timeout`](Self::poll_timeout), for logs.
    #[must_use]
    pub fn timeout_reason(&self) -> Option<&'static str> {
        self.machines.next_timer().map(|(_, timer)| match timer {
            Timer::Acquire(_) => "an acquire's deadline or retry",
            Timer::Release(_) => "a release's deadline or retry",
            Timer::Link(_) => "a connection's backoff, handshake or drain",
            Timer::Probe(_) => "a connection's liveness probe",
            Timer::Close => "the close",
        })
    }

    /// Does what was due at `now`, which is a time from before the latest try to read each connection: an answer that
    /// is there is used (`CA-7`), and a server is not blamed for a pause of this process. Read as long as there is
    /// something, but not for ever: 64 KiB are enough. No other call judges a server by a clock.
    ///
    /// What becomes due by what it does may be left to the next call; [`poll_timeout`](Self::poll_timeout) says so.
    pub fn handle_timeout(&mut self, now: Instant) {
        let latest = self.advance(now);
        self.machines.do_due(now, latest);
    }

    /// The connection was made: bytes can go both ways.
    pub fn handle_connected(&mut self, now: Instant, connection: ConnectionId) {
        let now = self.advance(now);
        let Some(link) = self.machines.links.find(connection) else { return };
        if let Err(failure) = self.machines.links.greet(link) {
            self.machines.end_session(now, link, failure);
            self.machines.dispatch(now);
        }
    }

    /// Bytes that came over a connection, split anyhow.
    pub fn handle_data(&mut self, now: Instant, connection: ConnectionId, data: &[u8]) {
        let now = self.advance(now);
        let Some(link) = self.machines.links.find(connection) else { return };
        self.machines.receive(now, link, connection, data);
        self.machines.dispatch(now);
    }

    /// The server closed its side. What came before has been given to [`handle_data`](Self::handle_data).
    pub fn handle_eof(&mut self, now: Instant, connection: ConnectionId) {
        self.handle_disconnected(now, connection);
    }

    /// The connection could not be made, was reset, or can't be read any more.
    pub fn handle_disconnected(&mut self, now: Instant, connection: ConnectionId) {
        let now = self.advance(now);
        if let Some(link) = self.machines.links.find(connection) {
            self.machines.end_session(now, link, Failure::Lost);
            self.machines.dispatch(now);
        }
    }

    /// Writing failed. That is no proof that nothing more can be read (`CA-9`): go on reading; the connection is
    /// given 2 s for that.
    pub fn handle_write_failed(&mut self, now: Instant, connection: ConnectionId) {
        let now = self.advance(now);
        let Some(link) = self.machines.links.find(connection) else { return };
        if self.machines.links.abandon_output(link) {
            self.machines.drain(now, link, Failure::Lost);
        } else {
            self.machines.end_session(now, link, Failure::Lost);
        }
        self.machines.dispatch(now);
    }

    /// Whether [`poll_transmit`](Self::poll_transmit) may have something for this connection.
    #[must_use]
    pub fn wants_transmit(&self, connection: ConnectionId) -> bool {
        self.machines.links.find(connection).is_some_and(|link| self.machines.links.wants_transmit(link))
    }

    /// Appends what goes out over this connection next, at most 64 requests; whether there was anything. Requests
    /// carry the wait that remains now (`CA-2`). Until [`handle_transmitted`](Self::handle_transmitted) says how
    /// much was taken they count as possibly sent; polling again instead gives the same bytes anew, stamped anew.
    pub fn poll_transmit(&mut self, now: Instant, connection: ConnectionId, out: &mut Vec<u8>) -> bool {
        let now = self.advance(now);
        let Some(link) = self.machines.links.find(connection) else { return false };
        let before = out.len();
        self.machines.send(now, link, out);
        out.len() > before
    }

    /// How many of the bytes of the latest [`poll_transmit`](Self::poll_transmit) the transport took, 0 included.
    pub fn handle_transmitted(&mut self, now: Instant, connection: ConnectionId, len: usize) {
        let now = self.advance(now);
        let Some(link) = self.machines.links.find(connection) else { return };
        let taken_back = self.machines.links.handle_transmitted(link, len);
        if let Some(failure) = self.machines.links.flushed(link) {
            self.machines.end_session(now, link, failure);
            self.machines.dispatch(now);
        } else if !taken_back.is_empty() {
            self.machines.drop_unwanted(link, taken_back);
            self.machines.dispatch(now);
        }
    }

    fn advance(&mut self, now: Instant) -> Instant {
        self.now = self.now.max(now);
        self.now
    }
}
