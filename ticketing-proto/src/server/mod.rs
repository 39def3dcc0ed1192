//! The server's side: one peer ([`Connection`]), what all peers of a node share ([`Hub`]), and both together
//! for whoever owns a single loop ([`Server`]).

mod close;
mod codec;
mod compat;
mod config;
mod connection;
mod delivery;
mod exchange;
mod hub;
mod ignored;
mod outbox;
mod peers;
mod role;
mod silence;
mod stats;
mod t2;
mod text;
mod v3;
mod wires;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;

use crate::id::ConnectionId;
use crate::limits::{LeaseSecs, ZeroLimit};
use crate::lock::{Locks, Table};
use crate::time::Instant;
use crate::wire::auth::NONCE_LEN;

use ignored::IgnoredOverdue;

pub use close::{CloseReason, TimeoutReason};
pub use config::{NotReady, Refused, ServerConfig};
#[expect(deprecated, reason = "re-exports the deprecated API")]
pub use connection::standalone::{Farewell, Replies};
pub use connection::{Connection, Opened};
pub use hub::Hub;
pub use role::Role;
pub use stats::{HandshakeFailure, Statistics, WireStatistics};
pub use wires::{NodeNames, Nodes, Wire, Wires};

/// How many connections one call of [`Server::handle_timeout`] asks for at most.
const TIMEOUTS_PER_CALL: usize = 1024;

/// What a [`Server`] asks of the loop that owns it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum ServerEvent {
    /// There is something to send: [`Server::poll_transmit`] until it gives nothing or the transport is full,
    /// and then again whenever the transport can take more. Not said again before all is sent.
    Transmit(ConnectionId),
    /// Stop reading: too much is owed (`AD-5`), or the stream has ended.
    PauseRead(ConnectionId),
    /// Read again.
    ResumeRead(ConnectionId),
    /// Shut down writing (`TR-9`), and go on reading until [`Close`](Self::Close).
    ShutdownWrite(ConnectionId),
    /// A peer's time is over. Try once more to [send](Self::Transmit) what it is owed, and to read what has come, as
    /// long as there is some and the server [wants it](Server::wants_read), up to some 64 KiB; whatever came of that,
    /// call [`Server::handle_overdue`]. So a peer is not blamed for a pause of this process (`FR-6`, `TR-7`, `AD-6`), and
    /// no release that has come is thrown away at a shutdown (`TR-8`).
    Overdue(ConnectionId),
    /// The peer has asked for a longer lease than [`Wires::t2_max_lease`], for the first time. It is refused, and whoever runs
    /// the server may want to know.
    LongLease {
        /// Which one.
        connection: ConnectionId,
        /// What it asked for.
        lease: LeaseSecs,
    },
    /// Close the transport. The server knows the connection no more.
    Close {
        /// Which one.
        connection: ConnectionId,
        /// Why, for logs; and after [`CloseReason::WriteStalled`] the close is to reset the transport, which would
        /// keep for the peer what that does not read (`AD-6`).
        reason: CloseReason,
    },
}

/// What a server's next timeout is for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum ServerTimeoutReason {
    /// A lease, a wait, the sweep, or the end of a quarantine.
    Locks,
    /// One of a connection's own.
    Connection {
        /// Which one.
        connection: ConnectionId,
        /// What it waits for.
        reason: TimeoutReason,
    },
}

/// A node's table and all its connections, for a single loop.
///
/// One input, then drain [`poll_event`](Self::poll_event), look at [`poll_timeout`](Self::poll_timeout), and
/// wait. Breaking that order may waste work and is never wrong, but for one rule: the transport takes bytes
/// only of the latest [`poll_transmit`](Self::poll_transmit) for its connection, and what it took is reported
/// before the next call of anything else: a call may end the connection, and what is not reported by then counts as
/// not taken. Where writes are completed later, use a [`Hub`] and its connections.
///
/// A connection that the server no longer knows is no error: whatever is said of it is ignored. A time before
/// the latest one seen is taken for that one.
#[derive(Debug)]
pub struct Server<L = Table> {
    hub: Hub<L>,
    peers: BTreeMap<ConnectionId, Box<Peer>>,
    /// The timeouts of all connections that have one.
    deadlines: BTreeSet<(Instant, ConnectionId)>,
    events: VecDeque<ServerEvent>,
    ignored: IgnoredOverdue,
}

#[derive(Debug)]
struct Peer {
    connection: Connection,
    /// As it stands in `deadlines`.
    deadline: Option<Instant>,
    /// When the loop was told that it is overdue, until the loop has done what it is to do then.
    overdue: Option<Instant>,
    /// The loop has been told to send, and has not sent all.
    is_sending: bool,
    /// The loop reads.
    is_reading: bool,
}

impl Server {
    /// A single node's server, without connections and holds.
    ///
    /// # Errors
    /// [`ZeroLimit`] if one of the limits is 0.
    pub fn new(now: Instant, config: ServerConfig) -> Result<Self, ZeroLimit> {
        Hub::new(now, config).map(Self::with_hub)
    }
}

impl<L: Locks> Server<L> {
    /// A server with a hub that has no connections yet.
    #[must_use]
    pub const fn with_hub(hub: Hub<L>) -> Self {
        Self {
            hub,
            peers: BTreeMap::new(),
            deadlines: BTreeSet::new(),
            events: VecDeque::new(),
            ignored: IgnoredOverdue::new(),
        }
    }

    /// What all connections share, to look at.
    #[must_use]
    pub const fn hub(&self) -> &Hub<L> {
        &self.hub
    }

    /// Changes something of it: the secret, the certificate, the tokens, the role. What follows for connections is done at
    /// once.
    pub fn change<R>(&mut self, now: Instant, change: impl FnOnce(&mut Hub<L>) -> R) -> R {
        let result = change(&mut self.hub);
        self.update_woken(now);
        result
    }

    /// A connection was accepted, of the text wire. `nonce` is 32 bytes from the system's secure random source that are never
    /// used again (`AU-6`). Reading starts at once.
    ///
    /// # Errors
    /// [`Refused`]: close it.
    pub fn accept(&mut self, now: Instant, nonce: [u8; NONCE_LEN]) -> Result<ConnectionId, Refused> {
        self.accept_over(now, Wire::Text, nonce)
    }

    /// The same for a peer that speaks `wire`.
    ///
    /// # Errors
    /// [`Refused`]: close it.
    pub fn accept_over(
        &mut self,
        now: Instant,
        wire: Wire,
        nonce: [u8; NONCE_LEN],
    ) -> Result<ConnectionId, Refused> {
        let connection = self.hub.accept_over(now, wire, nonce)?;
        let id = connection.id();
        let peer = Peer { connection, deadline: None, overdue: None, is_sending: false, is_reading: true };
        self.peers.insert(id, Box::new(peer));
        self.publish(now, id);
        Ok(id)
    }

    /// Bytes from a peer. Costs time in proportion to them: read at most
    /// [`READ_BUFFER_LEN`](crate::limits::READ_BUFFER_LEN) at once.
    pub fn handle_data(&mut self, now: Instant, id: ConnectionId, data: &[u8]) {
        self.with(now, id, |hub, connection| hub.receive(now, connection, data));
    }

    /// A peer's stream has ended (`TR-10`).
    pub fn handle_eof(&mut self, now: Instant, id: ConnectionId) {
        self.with(now, id, |hub, connection| hub.receive_eof(now, connection));
    }

    /// A transport was reset or has failed, be it in reading or in writing (`OP-7`).
    pub fn handle_disconnected(&mut self, now: Instant, id: ConnectionId) {
        self.with(now, id, |_, connection| connection.handle_disconnected(now));
    }

    /// A peer that was [overdue](ServerEvent::Overdue) was read once more, and offered what it is owed: now it is judged
    /// by what was due when the event came.
    pub fn handle_overdue(&mut self, now: Instant, id: ConnectionId) {
        self.ignored.disable();
        self.time_out(now, id);
    }

    fn time_out(&mut self, now: Instant, id: ConnectionId) {
        if let Some(due) = self.peers.get_mut(&id).and_then(|peer| peer.overdue.take()) {
            self.with(now, id, |hub, connection| hub.handle_connection_timeout(due, connection));
        }
    }

    /// How many bytes a peer is owed.
    #[must_use]
    pub fn owed(&self, id: ConnectionId) -> usize {
        self.peers.get(&id).map_or(0, |peer| peer.connection.owed())
    }

    /// Appends the next of what a peer is owed, at most [`MAX_BATCH`](crate::limits::MAX_BATCH) frames of it
    /// (`FR-11`). Whether there was any. See [`Connection::poll_transmit`].
    #[must_use]
    pub fn poll_transmit(&mut self, id: ConnectionId, out: &mut Vec<u8>) -> bool {
        self.peers.get_mut(&id).is_some_and(|peer| peer.connection.poll_transmit(out))
    }

    /// The transport took the first `len` bytes of the latest [`poll_transmit`](Self::poll_transmit), and none
    /// of the others.
    pub fn handle_transmitted(&mut self, now: Instant, id: ConnectionId, len: usize) {
        self.with(now, id, |hub, connection| {
            connection.handle_transmitted(now, len);
            if connection.wants_update() {
                hub.update(now, connection);
            }
        });
    }

    /// Whether a connection's transport is to be asked, before the next [`poll_transmit`](Self::poll_transmit), how much
    /// of what it took is not acknowledged. See [`Connection::wants_unacknowledged`].
    #[must_use]
    pub fn wants_unacknowledged(&self, now: Instant, id: ConnectionId) -> bool {
        self.peers.get(&id).is_some_and(|peer| peer.connection.wants_unacknowledged(now))
    }

    /// So many of the bytes that a transport took are not acknowledged (`AD-6`). See
    /// [`Connection::handle_unacknowledged`].
    pub fn handle_unacknowledged(&mut self, now: Instant, id: ConnectionId, len: usize) {
        self.with(now, id, |_, connection| connection.handle_unacknowledged(now, len));
    }

    /// Whether a connection shall be read (`AD-5`).
    #[must_use]
    pub fn wants_read(&self, id: ConnectionId) -> bool {
        self.peers.get(&id).is_some_and(|peer| peer.connection.wants_read())
    }

    /// The next thing to do for the loop.
    #[must_use]
    pub fn poll_event(&mut self) -> Option<ServerEvent> {
        let event = self.events.pop_front()?;
        if let ServerEvent::Overdue(id) = event
            && let Some(raised_at) = self.peers.get(&id).and_then(|peer| peer.overdue)
        {
            self.ignored.push(raised_at, id);
        }
        Some(event)
    }

    /// When [`handle_timeout`](Self::handle_timeout) is to be called; `None` while there is nothing to wait for.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        let connections = self.first_deadline().map(|(deadline, _)| deadline);
        self.hub.poll_timeout().into_iter().chain(connections).min()
    }

    /// What [`poll_timeout`](Self::poll_timeout) is for.
    #[must_use]
    pub fn timeout_reason(&self) -> Option<ServerTimeoutReason> {
        let table = self.hub.poll_timeout();
        match self.first_deadline() {
            Some((deadline, id)) if table.is_none_or(|table| deadline < table) => {
                let reason = self.peers.get(&id)?.connection.timeout_reason()?;
                Some(ServerTimeoutReason::Connection { connection: id, reason })
            }
            _ => table.map(|_| ServerTimeoutReason::Locks),
        }
    }

    /// Does what is due at `now`. Of connections that are due it tells, by [`ServerEvent::Overdue`]. Bounded; while more
    /// is due, [`poll_timeout`](Self::poll_timeout) is not later than `now`.
    pub fn handle_timeout(&mut self, now: Instant) {
        self.hub.handle_timeout(now);
        self.update_woken(now);
        for _ in 0..TIMEOUTS_PER_CALL {
            let Some(id) = self.ignored.pop_due(now) else { break };
            self.time_out(now, id);
        }
        self.announce_overdue(now, TIMEOUTS_PER_CALL);
    }

    fn first_deadline(&self) -> Option<(Instant, ConnectionId)> {
        self.deadlines.first().copied().into_iter().chain(self.ignored.first()).min()
    }

    /// Begins to shut down (`TR-8`). It is over when the server [is drained](Self::is_drained): within 5 s of
    /// flushing and 1 s of lingering.
    pub fn shut_down(&mut self, now: Instant) {
        self.hub.shut_down(now);
        self.update_woken(now);
        self.announce_overdue(now, usize::MAX);
    }

    /// Whether no connection is left.
    #[must_use]
    pub fn is_drained(&self) -> bool {
        self.peers.is_empty()
    }

    /// Does something with one connection, then what follows for it and for the others.
    fn with(&mut self, now: Instant, id: ConnectionId, act: impl FnOnce(&mut Hub<L>, &mut Connection)) {
        if let Some(peer) = self.peers.get_mut(&id) {
            act(&mut self.hub, &mut peer.connection);
            self.publish(now, id);
            self.update_woken(now);
        }
    }

    fn update_woken(&mut self, now: Instant) {
        while let Some(id) = self.hub.poll_wake() {
            if let Some(peer) = self.peers.get_mut(&id) {
                self.hub.update(now, &mut peer.connection);
                self.publish(now, id);
            }
        }
    }

    /// Tells the loop of connections that are due, of so many at most.
    fn announce_overdue(&mut self, now: Instant, count: usize) {
        for _ in 0..count {
            let Some((deadline, id)) = self.deadlines.pop_first() else { return };
            if deadline > now {
                self.deadlines.insert((deadline, id));
                return;
            }
            if let Some(peer) = self.peers.get_mut(&id) {
                (peer.deadline, peer.overdue) = (None, Some(now));
                self.events.push_back(ServerEvent::Overdue(id));
            }
        }
    }

    /// Tells the loop what is new with a connection.
    fn publish(&mut self, now: Instant, id: ConnectionId) {
        let Some(peer) = self.peers.get_mut(&id) else { return };
        let Peer { connection, deadline, overdue, is_sending, is_reading } = &mut **peer;
        let has_output = connection.wants_transmit();
        if has_output && !*is_sending {
            self.events.push_back(ServerEvent::Transmit(id));
        }
        *is_sending = has_output;
        if connection.wants_read() != *is_reading && !connection.is_closed() {
            *is_reading = !*is_reading;
            self.events.push_back(if *is_reading {
                ServerEvent::ResumeRead(id)
            } else {
                ServerEvent::PauseRead(id)
            });
        }
        if let Some(lease) = connection.poll_long_lease() {
            self.events.push_back(ServerEvent::LongLease { connection: id, lease });
        }
        if connection.poll_shutdown_write() {
            self.events.push_back(ServerEvent::ShutdownWrite(id));
        }
        let next = connection.poll_timeout().filter(|_| overdue.is_none());
        if next != *deadline {
            if let Some(old) = core::mem::replace(deadline, next) {
                self.deadlines.remove(&(old, id));
            }
            if let Some(next) = next {
                self.deadlines.insert((next, id));
            }
        }
        if connection.is_closed()
            && let Some(peer) = self.peers.remove(&id)
        {
            let reason = peer.connection.close_reason().unwrap_or(CloseReason::Disconnected);
            self.hub.disconnect(now, peer.connection);
            self.events.push_back(ServerEvent::Close { connection: id, reason });
        }
    }
}
