//! Opens, closes and reopens the client's connections, and chooses the connection for each request.
//!
//! This module does not interpret requests. When a connection closes, its pending requests are returned to
//! the caller.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use super::codec::{self, Reader};
use super::config::BrokerConfig;
use super::error::Failure;
use super::event::Event;
use super::lanes::Item;
use super::link::{Jitter, Link, Phase, Role, STABLE_AFTER, urgent_backoff};
use super::probe::Probe;
use super::sender::Sender;
use super::timers::Timers;
use crate::id::ConnectionId;
use crate::time::Instant;
use crate::tls::{Channel, ClientTls, Opening, TlsError};
use crate::wire::auth::Secret;

mod balancer;
mod features;
mod offers;
mod overload;
mod restriction;
mod routing;
mod secret;
mod spare;

pub(super) use routing::Route;
pub(super) use secret::Reload;

/// The total timeout for the TCP connect, the TLS handshake and authentication (`CC-4`).
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for writing the final TLS record.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a connection is still read after its write half is shut down (`CA-5`).
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct Links {
    addresses: Vec<Box<str>>,
    pub(super) secret: Secret,
    pub(super) reload: Reload,
    secret_retries: secret::RetryBudget,
    tls: Option<ClientTls>,
    links: Vec<Link>,
    next_connection: u64,
    /// The index of the leader's address, if it is known and configured (`CC-2`).
    leader: Option<usize>,
    /// The last leader that any node named, configured or not (`CC-7`).
    hint: Option<Arc<str>>,
    /// The link on which the leader last reported its connection limit, until there is a sign of room (`XC-2`).
    restricted: Option<usize>,
    /// The next link in round-robin order.
    round_robin: usize,
    /// Whether the link of the previous request wins a tie, so that acquires reach the leader in call order.
    pub(super) is_sticky: bool,
    jitter: Jitter,
    pub(super) timers: Timers<usize>,
    events: VecDeque<Event>,
    /// The last OS connect error. A successful connect clears it.
    pub(super) connect_error: Option<Arc<str>>,
    /// The number of sessions that responded to a challenge.
    pub(super) sessions: u64,
    /// The number of failed sessions and connection attempts (`CC-3`).
    pub(super) failed_sessions: u64,
    /// The number of replies that redirected a request.
    pub(super) redirects: u64,
    /// Whether the client is closed, so that links no longer reconnect.
    is_stopping: bool,
    /// Whether connections select the extension when it is offered.
    pub(super) allows_extension: bool,
    was_extension_offered: bool,
    /// Whether an extended session has ended, so that a new one may start with a backlog.
    was_interrupted: bool,
    /// Whether a server without a secret is refused.
    pub(super) expects_secret: bool,
    /// Whether the server of the latest handshake described itself as standalone (`XN-5`).
    pub(super) is_standalone: Option<bool>,
    have_routes_changed: bool,
    /// When a connection was last replaced to find out whether a feature is offered.
    renegotiated_at: Option<Instant>,
}

/// The requests that were pending on a connection when it closed.
#[derive(Debug)]
pub(super) struct PendingRequests {
    /// Requests of which no byte reached the transport.
    pub(super) unsent: Vec<Item>,
    /// Unanswered requests that may have been sent.
    pub(super) sent: Vec<Item>,
}

impl Links {
    /// Creates the links and starts connecting.
    pub(super) fn new(now: Instant, config: BrokerConfig) -> Self {
        let mut links = Self {
            links: config.connections().map(|address| Link::new(address, now)).collect(),
            addresses: config.addresses,
            secret: config.secret,
            reload: Reload::Disabled,
            secret_retries: secret::RetryBudget::default(),
            tls: config.tls,
            next_connection: 0,
            leader: None,
            hint: None,
            restricted: None,
            round_robin: 0,
            is_sticky: false,
            jitter: Jitter::new(config.jitter_seed),
            timers: Timers::default(),
            events: VecDeque::new(),
            connect_error: None,
            sessions: 0,
            failed_sessions: 0,
            redirects: 0,
            is_stopping: false,
            allows_extension: false,
            was_extension_offered: false,
            was_interrupted: false,
            expects_secret: false,
            is_standalone: None,
            have_routes_changed: false,
            renegotiated_at: None,
        };
        (0..links.links.len()).for_each(|link| links.connect(now, link));
        links
    }

    pub(super) fn address(&self, index: usize) -> Option<&str> {
        self.addresses.get(index).map(|address| &**address)
    }

    /// Returns each link's address and last failure.
    pub(super) fn failures(&self) -> impl Iterator<Item = (&str, Option<Failure>)> {
        self.links.iter().filter_map(|link| Some((self.address(link.address)?, link.failure)))
    }

    /// Returns the failure of a link that has not recovered, preferring failures that a retry will not fix.
    pub(super) fn last_failure(&self) -> Option<Failure> {
        let failures = || self.links.iter().filter_map(|link| link.failure);
        failures()
            .find(|failure| failure.is_persistent())
            .or_else(|| self.restriction())
            .or_else(|| failures().next())
    }

    /// Returns whether every link was lost or could not connect. An earlier redirect is then no longer the cause.
    pub(super) fn are_all_down(&self) -> bool {
        self.links.iter().all(|link| {
            matches!(link.failure, Some(Failure::Lost | Failure::ClosedEarly | Failure::HandshakeTimeout))
        })
    }

    pub(super) fn is_any_ready(&self) -> bool {
        self.links.iter().any(Link::is_ready)
    }

    /// Returns whether the secret was refused on every link, so that no acquire can be sent (`CC-3`).
    pub(super) fn are_refused(&self) -> bool {
        self.links.iter().all(Link::is_refused) && self.reload != Reload::Requested
    }

    pub(super) fn poll_event(&mut self) -> Option<Event> {
        self.events.pop_front()
    }

    pub(super) fn find(&self, connection: ConnectionId) -> Option<usize> {
        self.links.iter().position(|link| link.phase.connection() == Some(connection))
    }

    pub(super) fn connection(&self, link: usize) -> Option<ConnectionId> {
        self.links[link].phase.connection()
    }

    pub(super) fn sender(&mut self, link: usize) -> &mut Sender {
        &mut self.links[link].sender
    }

    fn set_phase(&mut self, link: usize, phase: Phase) {
        let state = &mut self.links[link];
        state.phase = phase;
        state.probe.cancel();
        self.timers.set(&mut state.timer, link, phase.deadline());
        self.watch_handshake(link);
    }

    fn connect(&mut self, now: Instant, link: usize) {
        let connection = ConnectionId::new(self.next_connection);
        self.next_connection += 1;
        self.links[link].reset(now);
        self.compare_with_hint();
        self.set_phase(link, Phase::Connecting { id: connection, until: now + CONNECT_TIMEOUT });
        self.events.push_back(Event::Connect { connection, address: self.links[link].address });
    }

    /// Handles a link's timer. Returns a failure if the session must close. A new connection starts at
    /// `latest`.
    pub(super) fn handle_timeout(&mut self, now: Instant, latest: Instant, link: usize) -> Option<Failure> {
        match self.links[link].phase {
            Phase::Waiting { .. } => self.connect(latest, link),
            Phase::Connecting { until, .. } | Phase::Greeting { until, .. } => {
                return if until <= now {
                    Some(Failure::HandshakeTimeout)
                } else {
                    self.check_stall(now, link)
                };
            }
            Phase::Draining { failure, .. } | Phase::Flushing { failure, .. } => return Some(failure),
            Phase::Ready { .. } => self.accept(link),
            Phase::Stopped => {}
        }
        None
    }

    /// Starts the handshake on a new connection. Fails if the TLS session cannot be created.
    pub(super) fn handle_connected(&mut self, now: Instant, link: usize) -> Result<(), Failure> {
        let Phase::Connecting { id, until } = self.links[link].phase else { return Ok(()) };
        self.links[link].channel =
            Channel::client(self.tls.as_ref(), &self.addresses[self.links[link].address])?;
        self.links[link].reader = Some(Box::new(Reader::new(self.wanted_features())));
        self.links[link].step_started_at = now;
        self.links[link].connected_at = now;
        self.set_phase(link, Phase::Greeting { id, until });
        Ok(())
    }

    /// Queues the challenge response and marks the link ready (`AU-3`). Returns `false` if no challenge was
    /// expected.
    pub(super) fn respond(&mut self, now: Instant, link: usize, response: &[u8]) -> bool {
        let Phase::Greeting { id, .. } = self.links[link].phase else { return false };
        self.links[link].sender.push_head(response);
        self.sessions += 1;
        self.set_phase(link, Phase::Ready { id, since: now });
        let state = &mut self.links[link];
        if state.failure == Some(Failure::Auth) {
            // Success is not acknowledged (AU-3), so keep the failure until the server has had time to reject
            // the response.
            self.timers.set(&mut state.timer, link, Some(now + STABLE_AFTER));
        } else {
            state.failure = None;
        }
        self.events.push_back(Event::Ready);
        true
    }

    /// Clears the link's authentication failure, because the server has accepted the secret.
    pub(super) fn accept(&mut self, link: usize) {
        let state = &mut self.links[link];
        let had_failed = state.failure.take().is_some();
        if had_failed && matches!(state.phase, Phase::Ready { .. }) {
            self.timers.set(&mut state.timer, link, None);
        }
    }

    /// Decrypts received bytes. Input is ignored while the final TLS record is being written.
    pub(super) fn decrypt<'a>(&mut self, link: usize, data: &'a [u8]) -> Opening<'a> {
        let state = &mut self.links[link];
        if matches!(state.phase, Phase::Flushing { .. }) {
            Opening::default()
        } else {
            state.channel.open(data)
        }
    }

    /// Takes the link's decoder while input is processed. `restore_reader` puts it back.
    pub(super) fn take_reader(&mut self, link: usize) -> Option<Box<Reader>> {
        self.links[link].reader.take()
    }

    pub(super) fn restore_reader(&mut self, link: usize, reader: Box<Reader>) {
        self.links[link].reader = Some(reader);
    }

    pub(super) fn wants_transmit(&self, link: usize) -> bool {
        let state = &self.links[link];
        state.channel.wants_transmit(state.sender.wants_transmit() || state.wants_probe())
    }

    /// Passes queued requests to the channel, if it accepts frames. See [`Sender::offer`] for `encode`.
    pub(super) fn send(
        &mut self,
        now: Instant,
        link: usize,
        encode: impl FnMut(Item, &mut Vec<u8>) -> bool,
        out: &mut Vec<u8>,
    ) -> Result<(), TlsError> {
        let wants_probe = self.links[link].wants_probe();
        let Link { sender, channel, probe, is_extended, .. } = &mut self.links[link];
        // The head may only grow immediately before a new offer.
        if wants_probe && channel.accepts_frames() {
            sender.push_head(&codec::probe(*is_extended));
            probe.handle_sent(now);
        }
        if !(channel.accepts_frames() && sender.wants_transmit()) {
            return Ok(());
        }
        probe.note_output(now);
        let sent = channel.send(sender.offer(now, encode), out);
        // Encrypted requests cannot be withdrawn, so they count as sent (CA-3).
        if let Some(len) = channel.buffered_plaintext() {
            _ = sender.handle_transmitted(len);
        }
        sent
    }

    /// Appends the link's pending ciphertext to `out`.
    pub(super) fn poll_transmit(&mut self, link: usize, out: &mut Vec<u8>) {
        self.links[link].channel.poll_transmit(out);
    }

    /// Records that the transport accepted `len` bytes. Returns the offered requests that become unsent
    /// again.
    pub(super) fn handle_transmitted(&mut self, link: usize, len: usize) -> Vec<Item> {
        let Link { sender, channel, .. } = &mut self.links[link];
        let len = channel.handle_transmitted(len);
        // With TLS, `send` has already reported these bytes to the sender.
        if channel.buffered_plaintext().is_none() { sender.handle_transmitted(len) } else { Vec::new() }
    }

    /// Returns the failure to close the session with, once its final TLS record has been written.
    pub(super) fn flushed(&mut self, link: usize) -> Option<Failure> {
        let Phase::Flushing { id: connection, failure, .. } = self.links[link].phase else { return None };
        if self.links[link].channel.has_output() {
            return None;
        }
        self.events.push_back(Event::ShutdownWrite { connection });
        Some(failure)
    }

    /// Discards output after a write error. Returns whether replies may still arrive (`CA-9`).
    pub(super) fn abandon_output(&mut self, link: usize) -> bool {
        self.links[link].channel.abandon_output();
        matches!(self.links[link].phase, Phase::Ready { .. } | Phase::Draining { .. })
    }

    /// Shuts down the write half, and keeps reading in-flight replies for a short time (`CA-5`, `CA-9`).
    /// Returns the unsent requests.
    pub(super) fn drain(&mut self, now: Instant, link: usize, failure: Failure) -> Vec<Item> {
        let Phase::Ready { id, .. } = self.links[link].phase else { return Vec::new() };
        let is_failed = self.links[link].counts_as_failed(now, failure);
        // Omit close_notify, which TR-12 allows. Reading continues, and after close_notify the TLS session
        // could not send an alert for corrupt input.
        self.links[link].channel.abandon_output();
        self.events.push_back(Event::ShutdownWrite { connection: id });
        self.have_routes_changed = true;
        self.set_phase(link, Phase::Draining { id, until: now + DRAIN_TIMEOUT, failure, is_failed });
        self.links[link].sender.shut().collect()
    }

    /// Returns the failure to close a draining session with, once no reply is outstanding.
    pub(super) fn drained(&self, link: usize) -> Option<Failure> {
        match self.links[link].phase {
            Phase::Draining { failure, .. } if !self.links[link].sender.has_unanswered() => Some(failure),
            _ => None,
        }
    }

    /// Starts closing a session that has TLS output left, and returns its unsent requests. Returns `None` if
    /// there is no such output.
    pub(super) fn flush(&mut self, now: Instant, link: usize, failure: Failure) -> Option<Vec<Item>> {
        let state = &mut self.links[link];
        let (Phase::Greeting { id, .. } | Phase::Ready { id, .. }) = state.phase else { return None };
        if !state.channel.has_output() {
            return None;
        }
        let is_failed = state.counts_as_failed(now, failure);
        let unsent = state.sender.shut().collect();
        self.set_phase(link, Phase::Flushing { id, until: now + FLUSH_TIMEOUT, failure, is_failed });
        Some(unsent)
    }

    /// Removes and returns all pending requests. The session sends nothing more.
    pub(super) fn take_requests(&mut self, link: usize) -> PendingRequests {
        let sender = &mut self.links[link].sender;
        PendingRequests { unsent: sender.shut().collect(), sent: sender.take_sent().collect() }
    }

    /// Closes the session and schedules the reconnect. Returns its pending requests, or `None` if the link
    /// has no session.
    pub(super) fn end(&mut self, now: Instant, link: usize, failure: Failure) -> Option<PendingRequests> {
        let connection = self.connection(link)?;
        let failure = match self.links[link].phase {
            Phase::Draining { failure, .. } | Phase::Flushing { failure, .. } => failure,
            _ if failure == Failure::Lost && self.links[link].is_newly_connected(now) => Failure::ClosedEarly,
            _ => failure,
        };
        let failure = if failure == Failure::Auth { self.note_refusal(link) } else { failure };
        if matches!(self.links[link].phase, Phase::Connecting { .. }) {
            self.lift_restriction(link);
        }
        let pending = self.take_requests(link);
        self.was_interrupted |= self.links[link].is_extended && failure != Failure::Replaced;
        let is_failed = self.links[link].counts_as_failed(now, failure);
        let state = &mut self.links[link];
        state.reader = None;
        state.channel = Channel::PLAIN;
        state.failure = match failure {
            Failure::Replaced => None,
            // The other connection reports the cause, if there is one.
            Failure::Stalled => state.failure,
            _ => Some(failure),
        };
        state.failures = if is_failed { state.failures.saturating_add(1) } else { 0 };
        self.failed_sessions += u64::from(is_failed);
        let jitter = self.jitter.next();
        let pause = state.backoff(failure, jitter);
        state.urgent_retry_at = urgent_backoff(failure, jitter).map(|pause| now + pause);
        let was_useful = !is_failed
            && !matches!(failure, Failure::Redirected | Failure::Unresponsive | Failure::PingTimeout);
        // A release is useful however late the server reads it, and a reset could discard it.
        let has_release = pending.sent.iter().any(|item| matches!(item, Item::Release(_)));
        let wants_reset = !pending.sent.is_empty() && !has_release;
        self.events.push_back(Event::Disconnect { connection, failure, was_useful, wants_reset });
        let is_last = self.is_stopping || self.links[link].is_suspended;
        let next = if is_last { Phase::Stopped } else { Phase::Waiting { until: now + pause } };
        self.set_phase(link, next);
        if failure == Failure::PingTimeout {
            self.doubt_connections(now);
        }
        if failure == Failure::Replaced {
            self.handle_timeout(now, now, link);
        }
        self.check_closed();
        Some(pending)
    }

    /// Emits [`Event::Closed`] once every link has stopped.
    fn check_closed(&mut self) {
        if self.links.iter().all(|link| link.phase == Phase::Stopped) {
            self.events.push_back(Event::Closed);
        }
    }

    /// Stops reconnecting, and returns the links that still have a session.
    pub(super) fn stop(&mut self) -> Vec<usize> {
        self.is_stopping = true;
        let (connected, others) =
            (0..self.links.len()).partition::<Vec<_>, _>(|&link| self.connection(link).is_some());
        others.into_iter().for_each(|link| self.set_phase(link, Phase::Stopped));
        self.check_closed();
        connected
    }

    /// Starts a graceful TLS shutdown with `close_notify`, and returns the unsent requests. If that does not
    /// apply, shuts down the write half and returns `None`.
    pub(super) fn close(&mut self, now: Instant, link: usize, is_graceful: bool) -> Option<Vec<Item>> {
        if is_graceful && self.links[link].is_ready() {
            self.links[link].channel.close();
            let unsent = self.flush(now, link, Failure::Closed);
            if unsent.is_some() {
                return unsent;
            }
        }
        let connection = self.connection(link)?;
        self.events.push_back(Event::ShutdownWrite { connection });
        None
    }

    /// Records a leader hint. A hint that is not a configured address clears the known leader (`CC-2`).
    pub(super) fn set_leader(&mut self, from: usize, leader: Option<&str>) {
        if let Some(leader) = leader {
            if !self.is_hint(leader) {
                for link in &mut self.links {
                    link.role = Role::Unknown;
                }
                self.restricted = None;
                self.have_routes_changed = true;
            }
            self.have_routes_changed |= self.links[from].announced.as_deref() != Some(leader);
            self.hint = Some(leader.into());
            self.links[from].announced = Some(leader.into());
            self.compare_with_hint();
        }
        let index = leader
            .and_then(|leader| self.addresses.iter().position(|known| known.eq_ignore_ascii_case(leader)));
        self.have_routes_changed |= index.is_some() && index != self.leader;
        self.leader = index;
        (0..self.links.len()).for_each(|link| self.watch_handshake(link));
    }

    fn compare_with_hint(&mut self) {
        let Some(hint) = &self.hint else { return };
        for link in &mut self.links {
            let mut names = link.announced.iter().chain([&self.addresses[link.address]]);
            link.is_contradicted = !names.any(|name| name.eq_ignore_ascii_case(hint));
        }
    }

    /// Records whether a node's redirect named a leader.
    pub(super) fn set_moved(&mut self, link: usize, was_moved: bool) {
        self.links[link].was_moved = was_moved;
    }

    /// Returns the address that nodes redirect to, if it is not configured.
    pub(super) fn unknown_leader(&self) -> Option<Arc<str>> {
        let hint = self.hint.as_ref()?;
        let is_redirected = self.links.iter().any(|link| link.was_moved) && !self.are_all_down();
        (is_redirected && !self.is_configured(hint)).then(|| Arc::clone(hint))
    }

    pub(super) fn probe(&mut self, link: usize) -> &mut Probe {
        &mut self.links[link].probe
    }

    /// Starts or cancels the liveness check of each connection (`CC-7`).
    pub(super) fn update_probes(&mut self, now: Instant) {
        for link in &mut self.links {
            if !link.is_extended {
                let is_suspect = link.is_contradicted && link.is_ready() && link.sender.has_acquires();
                link.probe.set_suspect(now, is_suspect);
            } else if link.is_ready() && link.sender.has_requests() {
                link.probe.expect_reply(now);
            }
        }
    }

    /// Returns the deadline of each running liveness check, with its connection.
    pub(super) fn probe_deadlines(&self) -> impl Iterator<Item = (Instant, usize)> {
        self.links.iter().enumerate().filter_map(|(index, link)| Some((link.probe.deadline()?, index)))
    }

    pub(super) fn is_to_leader(&self, link: usize) -> bool {
        self.leader == Some(self.links[link].address)
    }

    /// Returns whether the leader has no ready connection, but a handshake with it is in progress.
    pub(super) fn is_connecting_to_leader(&self) -> bool {
        let of_leader = || (0..self.links.len()).filter(|&link| self.is_to_leader(link));
        of_leader().any(|link| self.links[link].is_connecting())
            && !of_leader().any(|link| self.links[link].is_ready())
    }

    /// Returns the link for the next request: the leader's, or else the next ready link in round-robin order
    /// (`CC-2`).
    pub(super) fn route(&mut self) -> Option<usize> {
        self.route_around(|_| false)
    }

    /// Like [`route`](Self::route), but skips the links for which `avoids` returns `true`.
    pub(super) fn route_around(&mut self, avoids: impl Fn(usize) -> bool) -> Option<usize> {
        if self.was_extension_offered {
            return self.route_by_rank(avoids, false);
        }
        let can_carry = |link: usize| self.links[link].is_ready() && !avoids(link);
        let count = self.links.len();
        let leader = (0..count).find(|&link| self.is_to_leader(link) && can_carry(link));
        if leader.is_some() {
            return leader;
        }
        let next = (0..count).map(|step| (self.round_robin + step) % count).find(|&link| can_carry(link))?;
        self.round_robin = next + 1;
        Some(next)
    }

    /// Returns the connection with this ID, if it is usable and still a good route to the leader.
    pub(super) fn find_ready(&self, connection: ConnectionId) -> Option<usize> {
        self.find(connection).filter(|&link| {
            self.links[link].is_ready() && self.links[link].retired_at.is_none() && !self.is_displaced(link)
        })
    }
}
