// Rustdoc lists methods in the order of these declarations.
mod event_loop;

mod durability;
mod executing;
mod policy;
mod queries;
mod serving;

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::admission::{Admission, Origin};
use super::codec::Handshake;
use super::config::Refused;
use super::connection::{Connection, Report};
use super::credentials::Keyring;
use super::exchange::{Refusal, WireRole};
use super::extended::Session;
use super::peers::{Deferred, Peers};
use super::role::Role;
use super::stats::Statistics;
use super::storage::Storage;
use super::wires::{Wire, Wires};
use crate::id::{ConnectionId, Token};
use crate::limits::Limits;
use crate::lock::history::Notable;
use crate::lock::{Backend, Completion, MemoryGate, Notice, RequestKind, Table};
use crate::time::Instant;
use crate::tls::ServerTls;
use crate::wire::auth::NONCE_LEN;
use crate::wire::extended::Features;

use serving::Extension;

/// The state shared by all connections of a node: locks, connection limits and deferred replies.
///
/// Each [`Connection`] lives with its socket, and the hub can sit behind a mutex. Socket reads,
/// [`Connection::poll_transmit`] and [`Connection::handle_transmitted`] do not need the hub.
///
/// Drive each connection until [`Connection::is_closed`]:
/// - Pass input to [`receive`](Self::receive), and end of stream to [`receive_eof`](Self::receive_eof).
/// - Call [`update`](Self::update) when [`poll_wake`](Self::poll_wake) returns the connection, or when
///   [`Connection::wants_update`] is true after a write.
/// - When its [timeout](Connection::poll_timeout) is due, read and write once more, then call
///   [`handle_connection_timeout`](Self::handle_connection_timeout).
/// - After each step, check [`Connection::poll_transmit`], [`Connection::poll_shutdown_write`],
///   [`Connection::poll_fast_keepalive`] and [`Connection::wants_read`].
///
/// However the connection closes, call [`disconnect`](Self::disconnect), which revokes undelivered grants
/// (`OP-7`). Report an outstanding write first, or its grants count as delivered. After
/// [`WriteStalled`](super::CloseReason::WriteStalled), reset the transport to discard its buffered output.
///
/// After every call on the hub, wake the connections from [`poll_wake`](Self::poll_wake) and check
/// [`poll_timeout`](Self::poll_timeout). A [durable](Self::restore) server also checks
/// [`poll_store`](Self::poll_store).
#[derive(Debug)]
pub struct Hub<L = Table> {
    now: Instant,
    keyring: Keyring,
    extension: Extension<L>,
    /// Counts the changes of `keyring` and `extension` that affect existing connections.
    policy_version: u16,
    tls: Option<ServerTls>,
    limits: Limits,
    wires: Wires,
    locks: L,
    peers: Peers,
    admission: Admission,
    next_id: u64,
    role: Role,
    /// Counts role changes.
    role_version: u16,
    /// This node's client address, if it is in a cluster.
    address: Option<Box<str>>,
    /// Whether no other server can share the locks. That is unknown for a custom backend.
    is_standalone: bool,
    has_small_buffers: bool,
    /// When the quarantine ends and the node becomes active.
    quarantined_until: Option<Instant>,
    shut_down_at: Option<Instant>,
    /// Present once a standalone server is restored.
    storage: Option<Box<Storage>>,
    /// Excludes the counters that the lock backend keeps.
    statistics: Statistics,
}

impl Hub {
    /// Extends the token range to `last`. The range never shrinks.
    ///
    /// A hub that is [restored](Self::restore) issues the new tokens only as its writes reserve them.
    pub fn extend_tokens(&mut self, last: Token) {
        match &mut self.storage {
            Some(storage) => storage.extend_tokens(&mut self.locks, last),
            None => self.locks.extend_tokens(last),
        }
    }
}

impl<L: Backend> Hub<L> {
    /// Accepts a text-protocol connection from a gateway in the same process.
    ///
    /// It authenticates like any other, but never uses TLS. Because it carries the requests of many callers,
    /// its extended acquires are exempt from [`Limits::acquires_per_connection`]. The limits on connections do not
    /// apply either, so the gateway must bound its own.
    ///
    /// # Errors
    /// Returns [`Refused`] during a shutdown.
    pub fn accept_local(&mut self, now: Instant, nonce: [u8; NONCE_LEN]) -> Result<Connection, Refused> {
        self.open(now, Wire::Text, &nonce, Origin::Gateway)
    }

    /// Accepts a text-protocol connection that a follower forwards (`XP-2`).
    ///
    /// It never uses TLS and is not forwarded again. It authenticates like any other client, and the same
    /// limits apply, except [`Limits::unauthenticated`].
    ///
    /// # Errors
    /// Returns [`Refused`] like [`accept`](Self::accept).
    pub fn accept_forwarded(&mut self, now: Instant, nonce: [u8; NONCE_LEN]) -> Result<Connection, Refused> {
        self.open(now, Wire::Text, &nonce, Origin::Follower)
    }

    fn open(
        &mut self,
        now: Instant,
        wire: Wire,
        nonce: &[u8; NONCE_LEN],
        origin: Origin,
    ) -> Result<Connection, Refused> {
        let now = self.advance_clock(now);
        let id = ConnectionId::new(self.next_id);
        let admitted = match self.shut_down_at {
            Some(_) => Err(Refused::ShuttingDown),
            None => self.admission.admit(now, id, origin, &mut self.peers, &self.limits),
        };
        let is_restricted = admitted.inspect_err(|&refused| self.statistics.count_refused(refused))?;
        self.statistics.refused_connections += u64::from(is_restricted);
        self.statistics.accepted += 1;
        self.statistics.wires[wire as usize].accepted += 1;
        self.next_id += 1;
        self.peers.open(id, origin == Origin::Socket);
        let place = self.wires.place(self.address.as_deref());
        let is_offered = self.extension.is_offered;
        let can_forward = self.extension.offers_forwarding
            && origin == Origin::Socket
            && matches!(self.role, Role::Moved { .. });
        let features = if can_forward { Features::FORWARDED } else { Features::EXTENDED };
        let features = features.union(Features::SHARING).union(Features::CHECKPOINTS).union(Features::JOBS);
        let features = if is_restricted { features.union(Features::RESTRICTED) } else { features };
        let is_standalone = self.is_standalone && matches!(self.role, Role::Active | Role::NotActive);
        let features = if is_standalone { features.union(Features::STANDALONE) } else { features };
        let features = if self.keyring.is_open() { features.union(Features::NO_SECRET) } else { features };
        let offer =
            is_offered.then(|| (features, Session::new(self.locks.horizon(), origin == Origin::Gateway)));
        let handshake = Handshake::new(wire, self.keyring.clone(), nonce, place, offer);
        let mut connection = Connection::accepted(now, id, wire, handshake, self.policy_version);
        connection.set_restricted(is_restricted);
        connection.set_small_buffers(self.has_small_buffers && origin != Origin::Gateway);
        Ok(match &self.tls {
            Some(tls) if origin == Origin::Socket => connection.with_tls(tls),
            _ => connection,
        })
    }

    /// Accepts connections beyond [`Limits::connections`], so that holders can always renew and release (`XC-1`).
    ///
    /// They are [restricted](Connection::is_restricted). The adapter needs
    /// [`reserved_connections`](Limits::reserved_connections) more sockets.
    pub const fn enable_reserve(&mut self) {
        self.admission.has_reserve = true;
    }

    /// Makes new connections buffer less, for a host with little memory (`AD-5`).
    ///
    /// Reading then pauses at 8 KiB of pending output, and queries are answered as busy from 32 KiB. A
    /// [gateway](Self::accept_local) is exempt.
    #[doc(hidden)]
    pub const fn use_small_buffers(&mut self, is_small: bool) {
        self.has_small_buffers = is_small;
    }

    /// Treats new connections as beyond the connection limit while `memory` refuses them (`AD-4`).
    #[doc(hidden)]
    pub const fn limit_memory(&mut self, memory: MemoryGate) {
        self.admission.memory = memory;
    }

    /// Sets or disables TLS for new connections. Existing connections are unaffected.
    pub fn set_tls(&mut self, tls: Option<ServerTls>) {
        self.tls = tls;
    }

    /// Sets the `host:port` that this cluster node announces while it is the leader (`RD-3`). Call it before
    /// accepting connections.
    pub fn set_address(&mut self, address: Box<str>) {
        self.address = Some(address);
        self.is_standalone = false;
    }

    /// Configures the T2 and V3 protocol variants. Call it before accepting connections.
    pub fn set_wires(&mut self, wires: Wires) {
        self.wires = wires;
    }

    /// Changes the node's role.
    ///
    /// A node that is not active executes no requests and removes all waiters (`RD-1`). Connections with
    /// pending requests receive their in-flight replies, then a redirect, and close. Idle connections are
    /// notified of the new leader (`RD-3`) and redirected on their next request.
    ///
    /// An [`Outcome::Unknown`](crate::lock::Outcome::Unknown) closes its connection without a reply
    /// (`CL-10`).
    ///
    /// Extended and V3 connections stay open in all these cases, and get one reply per request.
    ///
    /// **This cancels any quarantine, including that of [`restore`](Self::restore).** If it makes the node active
    /// early, a key that was granted before the restart can get a second holder.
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
        self.route_deferred(now);
    }

    /// Keeps the node inactive until `until`, so that locks granted before a restart can expire. Calling
    /// [`set_role`](Self::set_role) cancels the quarantine.
    ///
    /// A [restored](Self::restore) hub that is already in quarantine keeps the later deadline. `until` is not stored.
    pub fn quarantine(&mut self, now: Instant, until: Instant) {
        let until = match self.quarantined_until {
            Some(current) if self.storage.is_some() => current.max(until),
            _ => until,
        };
        self.set_role(now, Role::NotActive);
        self.quarantined_until = Some(until);
    }

    /// Returns when the quarantine ends. It lasts at least until a restored server's first write is durable.
    fn quarantine_end(&self) -> Option<Instant> {
        self.quarantined_until.filter(|_| !self.storage.as_ref().is_some_and(|storage| storage.is_starting()))
    }

    fn end_quarantine_if_due(&mut self, now: Instant) {
        if self.quarantine_end().is_some_and(|until| until <= now) {
            self.set_role(now, Role::Active);
        }
    }

    /// Runs `act` on the lock backend and routes any resulting replies.
    pub fn with<R>(&mut self, now: Instant, act: impl FnOnce(&mut L) -> R) -> R {
        let now = self.advance_clock(now);
        let result = act(&mut self.locks);
        self.route_deferred(now);
        result
    }

    /// Enables or disables lock events. They are disabled by default.
    pub fn watch(&mut self, is_watched: bool) {
        self.locks.watch(is_watched);
    }

    /// Takes the lock events enabled by [`watch`](Self::watch). Drain them after each call on the hub.
    #[must_use]
    pub fn take_notices(&mut self) -> Vec<Notice> {
        self.locks.take_notices()
    }

    /// See [`Backend::take_history`].
    #[doc(hidden)]
    #[inline]
    #[must_use]
    pub fn take_history(&mut self) -> Vec<Notable> {
        self.locks.take_history()
    }

    fn advance_clock(&mut self, now: Instant) -> Instant {
        self.now = self.now.max(now);
        self.now
    }

    /// Applies due lock deadlines (`OP-6`), deferred replies and role changes before new input is processed.
    fn prepare_input(&mut self, now: Instant, connection: &mut Connection) -> Instant {
        let now = self.advance_clock(now);
        self.locks.handle_deadlines(now);
        self.route_deferred(now);
        self.sync_connection(now, connection)
    }

    /// Applies deferred replies, policy and role changes to a connection. It skips lock deadlines: if each
    /// connection woken by one batch of expiries ran the next batch, the work per call would be unbounded.
    fn sync_connection(&mut self, now: Instant, connection: &mut Connection) -> Instant {
        let now = self.advance_clock(now);
        self.deliver_answers(now, connection);
        if !connection.knows_policy(self.policy_version) {
            self.apply_policy(now, connection);
        }
        if connection.is_restricted() {
            self.review_restriction(now, connection);
        }
        self.notify_role(now, connection);
        now
    }

    /// Closes a restricted connection that was evicted, or lifts the restriction if there is room (`XC-3`).
    #[cold]
    fn review_restriction(&mut self, now: Instant, connection: &mut Connection) {
        if self.admission.is_evicted(connection.id()) {
            connection.evict(now);
        } else if self.admission.refusal(&self.peers, &self.limits).is_none() {
            self.admission.remove(connection.id());
            connection.set_restricted(false);
        }
    }

    #[inline]
    fn notify_role(&mut self, now: Instant, connection: &mut Connection) {
        if !connection.knows_role(self.role_version) {
            self.apply_role(now, connection);
        }
    }

    #[cold]
    fn apply_role(&mut self, now: Instant, connection: &mut Connection) {
        let wire = connection.wire();
        let wires = &self.wires;
        let wire_role = wires.wire_role(wire, &self.role);
        if self.role != Role::Active {
            refuse_queries(&mut self.locks, now, connection, wire_role);
        }
        let this_node = wires.this_node(wire, self.address.as_deref());
        connection.handle_role(now, self.role_version, wire_role, this_node);
    }

    /// Applies any shutdown to a connection, then processes its reports and routes the resulting replies.
    fn process_reports(&mut self, now: Instant, connection: &mut Connection) {
        if let Some(since) = self.shut_down_at {
            connection.shut_down(since);
        }
        while let Some(report) = connection.poll_report() {
            match report {
                Report::Left => {
                    if connection.has_ended_input() {
                        self.locks.finish_input(now, connection.id());
                    }
                    let left = self.waiters_leave(now, connection.id());
                    connection.waiters_left(now, left);
                }
                Report::Silent => self.remove_silent_waiters(now, connection),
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
        self.route_deferred(now);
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

    /// Removes a connection's waiters and queries, and returns the number of waiters.
    fn waiters_leave(&mut self, now: Instant, id: ConnectionId) -> usize {
        let mut left = 0;
        self.locks.remove_queries(id, &mut |_| {});
        self.locks.disconnect(now, id, |_| left += 1);
        self.statistics.waiters_left += left as u64;
        left
    }

    #[cold]
    fn remove_silent_waiters(&mut self, now: Instant, connection: &mut Connection) {
        let mut left = Vec::new();
        self.locks.disconnect(now, connection.id(), |id| left.push(id));
        self.statistics.silent_waiters += left.len() as u64;
        connection.return_waiters(now, &left);
    }

    fn deliver_answers(&mut self, now: Instant, connection: &mut Connection) {
        let left = self.peers.deliver(connection.id(), |answer| connection.answer(now, answer));
        if !left.is_empty() {
            self.reject_waiters(now, connection, &left);
        }
    }

    #[cold]
    fn reject_waiters(&mut self, now: Instant, connection: &mut Connection, left: &[u64]) {
        // Reject the removed waiters even if the node has become active again.
        let wire_role = match self.wires.wire_role(connection.wire(), &self.role) {
            WireRole::Active if self.is_shutting_down() => WireRole::NotActive,
            WireRole::Active => WireRole::NoLeader,
            wire_role => wire_role,
        };
        if connection.rejects_per_request() {
            let why = wire_role.refusal().unwrap_or(Refusal::NoLeader);
            left.iter().for_each(|_| self.statistics.count_refusal(why));
            connection.refuse_waiters(now, left, wire_role);
        } else if !self.is_shutting_down() {
            connection.close_as_inactive(now, wire_role);
        }
        connection.waiters_left(now, left.len());
    }

    /// Routes deferred results. This runs several times per read and usually finds none.
    #[inline]
    fn route_deferred(&mut self, now: Instant) {
        if let Some(answer) = self.locks.poll_answer() {
            self.route_deferred_from(now, Deferred::Base(answer));
        } else if let Some(completion) = self.locks.poll_completion() {
            self.route_completion(now, completion);
        }
    }

    fn route_completion(&mut self, now: Instant, completion: Completion) {
        let first = Deferred::with_detail(&mut self.locks, completion);
        self.route_deferred_from(now, first);
    }

    fn route_deferred_from(&mut self, now: Instant, first: Deferred) {
        let Self { locks, peers, statistics, .. } = self;
        let mut next = Some(first);
        while let Some(answer) = next {
            store_reply(locks, peers, statistics, now, answer);
            next = locks.poll_answer().map(Deferred::Base).or_else(|| Deferred::poll_extended(locks));
        }
    }
}

/// Stores a reply for its connection. If the connection is gone, drops the reply and revokes its grant.
#[inline]
fn store_reply<L: Backend>(
    locks: &mut L,
    peers: &mut Peers,
    statistics: &mut Statistics,
    now: Instant,
    answer: Deferred,
) {
    match &answer {
        Deferred::Base(answer) => statistics.count(answer.asked, answer.outcome),
        Deferred::Extended(completion, _) => statistics.count_status(completion.kind, &completion.status),
    }
    if let Err(answer) = peers.store_reply(answer) {
        let (asked, grant) = answer.accounting();
        if let Some(grant) = grant {
            statistics.grants_taken_back += 1;
            locks.take_back(now, grant);
        }
        locks.answered(usize::from(asked != RequestKind::Release));
    }
}

/// Removes a connection's waiting queries, and answers each as a node in `wire_role` would (`WA-7`).
fn refuse_queries(
    locks: &mut impl Backend,
    now: Instant,
    connection: &mut Connection,
    wire_role: WireRole<'_>,
) {
    let mut queries = Vec::new();
    locks.remove_queries(connection.id(), &mut |id| queries.push(id));
    connection.refuse_waiters(now, &queries, wire_role);
}
