mod look;
mod serving;

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::config::{Refused, ServerConfig};
use super::connection::{Connection, Opened, Report};
use super::exchange::{Refusal, Standing};
use super::peers::Peers;
use super::role::Role;
use super::stats::Statistics;
use super::wires::{Wire, Wires};
use crate::id::{ConnectionId, Token};
use crate::limits::{Limits, ZeroLimit};
use crate::lock::{Answer, Asked, Locks, Notice, Outcome, Table};
use crate::time::Instant;
use crate::tls::ServerTls;
use crate::wire::auth::{NONCE_LEN, Secret};

use serving::Serving;

/// What all connections of a node share: the locks, who is connected, and the answers for others than who asks.
///
/// Its connections are owned by whoever serves their sockets; the hub may be behind a lock that all of them
/// share. With the lock: [`receive`](Self::receive) and its like. Without it: reading, and
/// [`Connection::poll_transmit`] and [`Connection::handle_transmitted`].
///
/// For each connection, until [`Connection::is_closed`]:
/// - a read gives bytes: [`receive`](Self::receive); the end of the stream: [`receive_eof`](Self::receive_eof);
/// - it was named by [`poll_wake`](Self::poll_wake), or [`Connection::wants_update`] after a write:
///   [`update`](Self::update);
/// - its [timeout](Connection::poll_timeout) is due: a read of what has come and a write of what is owed, then
///   [`handle_connection_timeout`](Self::handle_connection_timeout);
/// - after each of these look at it: what it [has to send](Connection::poll_transmit), whether
///   [writing shall be shut down](Connection::poll_shutdown_write), whether it [is read](Connection::wants_read);
///
/// and at its end, however it came, what a write under way took is reported, then [`disconnect`](Self::disconnect), so
/// that no grant is lost (`OP-7`). The end of one that is closed for [`WriteStalled`](super::CloseReason::WriteStalled)
/// resets its transport, which would keep for the peer what that does not read.
/// After each call on the hub: wake those that [`poll_wake`](Self::poll_wake) names, and look at
/// [`poll_timeout`](Self::poll_timeout) again.
#[derive(Debug)]
pub struct Hub<L = Table> {
    now: Instant,
    secret: Arc<Secret>,
    tls: Option<ServerTls>,
    limits: Limits,
    wires: Wires,
    locks: L,
    peers: Peers,
    next_id: u64,
    role: Role,
    /// How often the role has changed.
    role_version: u16,
    /// Where clients reach this node, if it is one of several.
    address: Option<Box<str>>,
    /// When it becomes active by itself.
    quarantined_until: Option<Instant>,
    shut_down_at: Option<Instant>,
    /// Without what the locks count.
    statistics: Statistics,
}

impl Hub {
    /// A single node's hub, without connections and holds.
    ///
    /// # Errors
    /// [`ZeroLimit`] if one of the limits is 0.
    pub fn new(now: Instant, config: ServerConfig) -> Result<Self, ZeroLimit> {
        let table = Table::new(now, config.table());
        Self::with_locks(now, config, table)
    }

    /// Allows tokens up to this one. It never takes tokens back.
    pub fn extend_tokens(&mut self, last: Token) {
        self.locks.extend_tokens(last);
    }
}

impl<L: Locks> Hub<L> {
    /// A hub without connections. `locks` have what [`ServerConfig::table`] says.
    ///
    /// # Errors
    /// [`ZeroLimit`] if one of the limits is 0.
    pub fn with_locks(now: Instant, config: ServerConfig, locks: L) -> Result<Self, ZeroLimit> {
        let ServerConfig { secret, limits, tls, .. } = config;
        limits.check()?;
        Ok(Self {
            now,
            secret: Arc::new(secret),
            tls,
            limits,
            wires: Wires::default(),
            locks,
            peers: Peers::default(),
            next_id: 1,
            role: Role::Active,
            role_version: 0,
            address: None,
            quarantined_until: None,
            shut_down_at: None,
            statistics: Statistics::default(),
        })
    }

    /// A connection of the text wire, see [`accept_over`](Self::accept_over).
    ///
    /// # Errors
    /// [`Refused`]: close it.
    pub fn accept(&mut self, now: Instant, nonce: [u8; NONCE_LEN]) -> Result<Connection, Refused> {
        self.accept_over(now, Wire::Text, nonce)
    }

    /// A connection that was accepted at `now`, with 32 bytes from the system's secure random source that are
    /// never used again (`AU-6`).
    ///
    /// # Errors
    /// [`Refused`]: close it.
    pub fn accept_over(
        &mut self,
        now: Instant,
        wire: Wire,
        nonce: [u8; NONCE_LEN],
    ) -> Result<Connection, Refused> {
        let now = self.advance_clock(now);
        self.admit().inspect_err(|&refused| self.statistics.count_refused(refused))?;
        self.statistics.accepted += 1;
        self.statistics.wires[wire as usize].accepted += 1;
        let id = ConnectionId::new(self.next_id);
        self.next_id += 1;
        self.peers.open(id);
        let place = self.wires.place(self.address.as_deref());
        let connection = Connection::accepted(now, id, wire, Arc::clone(&self.secret), &nonce, place);
        Ok(match &self.tls {
            None => connection,
            Some(tls) => connection.with_tls(tls),
        })
    }

    /// Whether there is room for one more connection.
    fn admit(&self) -> Result<(), Refused> {
        let Limits { connections, unauthenticated, .. } = self.limits;
        if self.is_shutting_down() {
            return Err(Refused::ShuttingDown);
        }
        if self.peers.len() >= connections as usize {
            return Err(Refused::Connections { limit: connections });
        }
        if self.peers.unauthenticated() >= unauthenticated as usize {
            return Err(Refused::Unauthenticated { limit: unauthenticated });
        }
        Ok(())
    }

    /// Connections that are accepted from now on are inside TLS with this certificate, or without TLS. Those that
    /// exist live on.
    pub fn set_tls(&mut self, tls: Option<ServerTls>) {
        self.tls = tls;
    }

    /// Connections that are accepted from now on must know this secret. Those that exist live on, also those that
    /// are not authenticated yet.
    pub fn set_secret(&mut self, secret: Secret) {
        self.secret = Arc::new(secret);
    }

    /// Where clients reach this node, `host:port`: so it says to them while it is active (`RD-3`). For one of several
    /// nodes; to be said before connections are accepted.
    pub fn set_address(&mut self, address: Box<str>) {
        self.address = Some(address);
    }

    /// How it speaks over other wires than the text one; to be said before connections are accepted.
    pub fn set_wires(&mut self, wires: Wires) {
        self.wires = wires;
    }

    /// The node's role has changed. One that is not active any more executes nothing (`RD-1`): all waiters leave their
    /// queues. A connection that waits for something ends, when what is under way is answered, with one frame that says who
    /// serves; so does each other one when it asks for something. A new leader is announced to the others (`RD-3`).
    ///
    /// Whose answer is [`Outcome::Unknown`] loses its connection without a word (`CL-10`).
    pub fn set_role(&mut self, now: Instant, role: Role) {
        let now = self.advance_clock(now);
        self.quarantined_until = None;
        if self.role == role {
            return;
        }
        self.role = role;
        self.role_version = self.role_version.wrapping_add(1);
        if self.role != Role::Active {
            self.all_waiters_leave(now);
        }
        self.peers.wake_all();
        self.keep_answers(now);
    }

    /// Does not serve until then, and then does: locks of an earlier life may be in use. A later
    /// [`set_role`](Self::set_role) ends that.
    pub fn quarantine(&mut self, now: Instant, until: Instant) {
        self.set_role(now, Role::NotActive);
        self.quarantined_until = Some(until);
    }

    /// Bytes from a connection's peer. Costs time in proportion to them: read at most
    /// [`READ_BUFFER_LEN`](crate::limits::READ_BUFFER_LEN) at once. With TLS, and a lock around the hub, better
    /// [`receive_opened`](Self::receive_opened).
    pub fn receive(&mut self, now: Instant, connection: &mut Connection, data: &[u8]) {
        let opened = connection.open(data);
        self.receive_opened(now, connection, opened);
    }

    /// The same with what [`Connection::open`] made of the bytes, so that TLS is taken off outside of the lock.
    pub fn receive_opened(&mut self, now: Instant, connection: &mut Connection, opened: Opened<'_>) {
        let now = self.take_input(now, connection);
        let id = connection.id();
        let was_authenticated = connection.is_authenticated();
        let frames_before = self.statistics.frames_in;
        self.statistics.bytes_in += opened.len() as u64;
        let wire = connection.wire();
        let mut serving = Serving {
            now,
            connection: id,
            locks: &mut self.locks,
            peers: &mut self.peers,
            limits: &self.limits,
            statistics: &mut self.statistics,
            standing: self.wires.standing(wire, &self.role),
            is_shutting_down: self.shut_down_at.is_some(),
            is_turned_away: false,
        };
        let refusals = connection.receive(now, opened, &self.wires, &mut serving);
        let is_turned_away = serving.is_turned_away;
        self.statistics.count_refusals(refusals);
        if connection.is_authenticated() && !was_authenticated {
            self.statistics.frames_in += 1;
            self.peers.authenticated(id);
            self.tell_role(now, connection);
        }
        self.statistics.wires[wire as usize].frames_in += self.statistics.frames_in - frames_before;
        if is_turned_away {
            connection.turn_away(now, self.wires.standing(wire, &self.role));
        }
        self.conclude(now, connection);
    }

    /// The stream of a connection's peer has ended (`TR-10`).
    pub fn receive_eof(&mut self, now: Instant, connection: &mut Connection) {
        let now = self.take_input(now, connection);
        connection.handle_eof(now);
        self.conclude(now, connection);
    }

    /// Does what was due of a connection at `now`, which is a time from before the latest try to read the transport and to
    /// write what is owed: so the peer is not blamed for a pause of this process (`FR-6`, `TR-7`, `AD-6`). What has come is
    /// to be read once more, as long as there is some and [reading is wanted](Connection::wants_read), and not for ever:
    /// 64 KiB are enough.
    pub fn handle_connection_timeout(&mut self, now: Instant, connection: &mut Connection) {
        let latest = self.catch_up(now, connection);
        connection.handle_timeout(now);
        self.conclude(latest, connection);
    }

    /// Brings a connection up to date: answers, the node's role, the shutdown; and the locks: answers that were delivered,
    /// grants that were not, waiters that must leave.
    pub fn update(&mut self, now: Instant, connection: &mut Connection) {
        let now = self.catch_up(now, connection);
        self.conclude(now, connection);
    }

    /// The end of a connection, be it closed, reset or dropped: nothing of it is left but the grants that
    /// were wholly handed over (`OP-7`).
    pub fn disconnect(&mut self, now: Instant, mut connection: Connection) {
        let now = self.advance_clock(now);
        connection.handle_disconnected(now);
        self.waiters_leave(now, connection.id());
        self.deliver_answers(now, &mut connection);
        self.conclude(now, &mut connection);
        self.peers.close(connection.id());
        self.statistics.wires[connection.wire() as usize].ended += 1;
        if let Some(reason) = connection.close_reason() {
            self.statistics.count_end(reason, connection.told(reason), connection.is_authenticated());
        }
    }

    /// The next connection to wake, so that it is [updated](Self::update). Each is named once until then.
    #[must_use]
    pub fn poll_wake(&mut self) -> Option<ConnectionId> {
        self.peers.poll_wake()
    }

    /// When [`handle_timeout`](Self::handle_timeout) is to be called; `None` while there is nothing to wait for.
    /// Connections have timeouts of their own.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        self.locks.poll_timeout().into_iter().chain(self.quarantined_until).min()
    }

    /// Ends what is due: leases, waits, a quarantine. Bounded; while more is due, [`poll_timeout`](Self::poll_timeout) is
    /// not later than `now`.
    pub fn handle_timeout(&mut self, now: Instant) {
        let now = self.advance_clock(now);
        if self.quarantined_until.is_some_and(|until| until <= now) {
            self.set_role(now, Role::Active);
        }
        self.locks.handle_timeout(now);
        self.keep_answers(now);
    }

    /// Begins to shut down (`TR-8`): no connection is accepted any more, all waiters leave their queues, and
    /// every connection is to be updated. Before it is authenticated that ends it, silently; an open one has a
    /// [timeout](Connection::poll_timeout) that is due at once: releases that have come are read and executed, then it
    /// ends with `Enot_active`.
    pub fn shut_down(&mut self, now: Instant) {
        let now = self.advance_clock(now);
        self.shut_down_at.get_or_insert(now);
        self.peers.wake_all();
        self.all_waiters_leave(now);
        self.keep_answers(now);
    }

    /// Does something with the locks that is no client's request. What answers come of it go their way.
    pub fn with<R>(&mut self, now: Instant, act: impl FnOnce(&mut L) -> R) -> R {
        let now = self.advance_clock(now);
        let result = act(&mut self.locks);
        self.keep_answers(now);
        result
    }

    /// Whether somebody wants to know what becomes of each lock.
    pub fn watch(&mut self, is_watched: bool) {
        self.locks.watch(is_watched);
    }

    /// What has become of locks, as long as they are [watched](Self::watch): to be taken after each call on the hub.
    #[must_use]
    pub fn take_notices(&mut self) -> Vec<Notice> {
        self.locks.take_notices()
    }

    fn advance_clock(&mut self, now: Instant) -> Instant {
        self.now = self.now.max(now);
        self.now
    }

    /// What comes before new input of a connection: due deadlines (`OP-6`), answers for it, the node's role.
    fn take_input(&mut self, now: Instant, connection: &mut Connection) -> Instant {
        let now = self.advance_clock(now);
        self.locks.handle_deadlines(now);
        self.keep_answers(now);
        self.catch_up(now, connection)
    }

    /// What is new for a connection. Not the locks' deadlines: those who are woken by one batch of them must not each do
    /// the next, or a call would have no bound.
    fn catch_up(&mut self, now: Instant, connection: &mut Connection) -> Instant {
        let now = self.advance_clock(now);
        self.deliver_answers(now, connection);
        self.tell_role(now, connection);
        now
    }

    fn tell_role(&self, now: Instant, connection: &mut Connection) {
        if !connection.knows_role(self.role_version) {
            let (wire, wires) = (connection.wire(), &self.wires);
            let this = wires.this(wire, self.address.as_deref());
            connection.handle_role(now, self.role_version, wires.standing(wire, &self.role), this);
        }
    }

    /// What follows for the others from what has become of a connection, and the shutdown, if there is one.
    fn conclude(&mut self, now: Instant, connection: &mut Connection) {
        if let Some(since) = self.shut_down_at {
            connection.shut_down(since);
        }
        while let Some(report) = connection.poll_report() {
            match report {
                Report::Left => {
                    let left = self.waiters_leave(now, connection.id());
                    connection.waiters_left(now, left);
                }
                Report::Undelivered(grants) => {
                    self.statistics.grants_taken_back += grants.len() as u64;
                    grants.into_iter().for_each(|grant| self.locks.take_back(now, grant));
                }
                Report::Finished(acquires) => self.locks.answered(acquires as usize),
            }
        }
        let (frames, bytes) = connection.take_sent();
        self.statistics.frames_out += u64::from(frames);
        self.statistics.bytes_out += u64::from(bytes);
        self.keep_answers(now);
    }

    fn all_waiters_leave(&mut self, now: Instant) {
        let Self { peers, locks, statistics, .. } = self;
        peers.waiters_leave(|id| {
            let mut left = Vec::new();
            locks.disconnect(now, id, |waiter| left.push(waiter));
            statistics.waiters_left += left.len() as u64;
            left
        });
    }

    /// How many there were.
    fn waiters_leave(&mut self, now: Instant, id: ConnectionId) -> usize {
        let mut left = 0;
        self.locks.disconnect(now, id, |_| left += 1);
        self.statistics.waiters_left += left as u64;
        left
    }

    fn deliver_answers(&mut self, now: Instant, connection: &mut Connection) {
        let left = self.peers.deliver(connection.id(), |answer| connection.answer(now, answer));
        if left.is_empty() {
            return;
        }
        // Those who waited are told, also where the node serves again since.
        let standing = match self.wires.standing(connection.wire(), &self.role) {
            Standing::Active if self.is_shutting_down() => Standing::NotActive,
            Standing::Active => Standing::NoLeader,
            standing => standing,
        };
        if connection.wire().refuses_singly() {
            let why = standing.refusal().unwrap_or(Refusal::NoLeader);
            left.iter().for_each(|_| self.statistics.count_refusal(why));
            connection.refuse_waiters(now, &left, why);
        } else if !self.is_shutting_down() {
            connection.turn_away(now, standing);
        }
        connection.waiters_left(now, left.len());
    }

    fn keep_answers(&mut self, now: Instant) {
        while let Some(answer) = self.locks.poll_answer() {
            keep(&mut self.locks, &mut self.peers, &mut self.statistics, now, answer);
        }
    }
}

/// Keeps an answer for its connection. One that nobody waits for is dropped, and its grant is taken back.
fn keep<L: Locks>(
    locks: &mut L,
    peers: &mut Peers,
    statistics: &mut Statistics,
    now: Instant,
    answer: Answer,
) {
    statistics.count(answer.asked, answer.outcome);
    if let Err(Answer { asked, outcome, .. }) = peers.keep(answer) {
        if let Outcome::Granted(grant) = outcome {
            statistics.grants_taken_back += 1;
            locks.take_back(now, grant);
        }
        locks.answered(usize::from(asked != Asked::Release));
    }
}
