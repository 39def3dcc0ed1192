//! The constructors of [`Broker`], and the inputs and outputs of its event loop.

use alloc::vec::Vec;

use super::Broker;
use crate::client::request_ids::RequestIds;
use crate::client::state::BrokerState;
use crate::client::{BrokerConfig, ConfigError, Event, Failure};
use crate::id::ConnectionId;
use crate::time::Instant;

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

    /// Creates a client that uses the [extended protocol](crate::client#the-extended-protocol) when a server
    /// offers it.
    ///
    /// Request IDs derive from `seed` and authorize renewal and cancellation. Take it from a cryptographic
    /// random source, and never reuse it: two clients with one seed would share their holds.
    ///
    /// # Errors
    /// Returns [`ConfigError`] if the configuration is invalid.
    pub fn with_extension(now: Instant, config: BrokerConfig, seed: [u8; 32]) -> Result<Self, ConfigError> {
        let mut broker = Self::new(now, config)?;
        broker.state.links.allows_extension = true;
        broker.state.acquires.request_ids = RequestIds::new(seed);
        Ok(broker)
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

    /// Returns when to call [`handle_timeout`](Self::handle_timeout), or `None` if no timer is set.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        self.state.next_timer().map(|(at, _)| at)
    }
}
