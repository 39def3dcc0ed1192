//! The constructors of [`Hub`], and the inputs and outputs of its event loop.

use super::Hub;
use super::serving::{Extension, Serving};
use crate::id::ConnectionId;
use crate::limits::ZeroLimit;
use crate::lock::{Backend, Table};
use crate::server::admission::{Admission, Origin};
use crate::server::exchange::WireRole;
use crate::server::peers::Peers;
use crate::server::{Connection, Keyring, Opened, Refused, Role, ServerConfig, Statistics, Wire, Wires};
use crate::time::Instant;
use crate::wire::auth::NONCE_LEN;

impl Hub {
    /// Creates the hub of a standalone server. It forgets everything at a restart unless you
    /// [`restore`](Self::restore) it.
    ///
    /// # Errors
    /// Returns [`ZeroLimit`] if a limit is 0.
    pub fn new(now: Instant, config: ServerConfig) -> Result<Self, ZeroLimit> {
        let table = Table::new(now, config.table());
        let mut hub = Self::with_locks(now, config, table)?;
        hub.is_standalone = true;
        Ok(hub)
    }
}

impl<L: Backend> Hub<L> {
    /// Creates a hub with the lock table `locks`. Configure it from [`ServerConfig::table`].
    ///
    /// # Errors
    /// Returns [`ZeroLimit`] if a limit is 0.
    pub fn with_locks(now: Instant, config: ServerConfig, locks: L) -> Result<Self, ZeroLimit> {
        let ServerConfig { secret, limits, tls, .. } = config;
        limits.check()?;
        Ok(Self {
            now,
            keyring: Keyring::new(secret, None),
            extension: Extension { is_offered: false, offers_forwarding: false, serve: None },
            policy_version: 0,
            tls,
            limits,
            wires: Wires::default(),
            locks,
            peers: Peers::default(),
            admission: Admission::default(),
            next_id: 1,
            role: Role::Active,
            role_version: 0,
            address: None,
            is_standalone: false,
            has_small_buffers: false,
            quarantined_until: None,
            shut_down_at: None,
            storage: None,
            statistics: Statistics::default(),
        })
    }

    /// Accepts a text-protocol connection. See [`accept_over`](Self::accept_over).
    ///
    /// # Errors
    /// Returns [`Refused`] if the caller must close the socket.
    pub fn accept(&mut self, now: Instant, nonce: [u8; NONCE_LEN]) -> Result<Connection, Refused> {
        self.accept_over(now, Wire::Text, nonce)
    }

    /// Accepts a connection that uses `wire`. The caller can start reading immediately.
    ///
    /// `nonce` must be 32 fresh bytes from a secure random source (`AU-6`).
    ///
    /// # Errors
    /// Returns [`Refused`] if the caller must close the socket.
    pub fn accept_over(
        &mut self,
        now: Instant,
        wire: Wire,
        nonce: [u8; NONCE_LEN],
    ) -> Result<Connection, Refused> {
        self.open(now, wire, &nonce, Origin::Socket)
    }

    /// Processes received bytes in linear time. Pass at most
    /// [`READ_BUFFER_LEN`](crate::limits::READ_BUFFER_LEN) bytes per call. With TLS and a shared hub, prefer
    /// [`receive_opened`](Self::receive_opened).
    pub fn receive(&mut self, now: Instant, connection: &mut Connection, data: &[u8]) {
        let opened = connection.open(data);
        self.receive_opened(now, connection, opened);
    }

    /// Like [`receive`](Self::receive), for input that [`Connection::open`] decrypted outside the hub's
    /// mutex.
    pub fn receive_opened(&mut self, now: Instant, connection: &mut Connection, opened: Opened<'_>) {
        let now = self.prepare_input(now, connection);
        let id = connection.id();
        let was_authenticated = connection.is_authenticated();
        let frames_before = self.statistics.frames_in;
        let forbidden_before = self.statistics.forbidden;
        let throttled_before = self.statistics.throttled;
        self.statistics.bytes_in += opened.len() as u64;
        let wire = connection.wire();
        let mut serving = Serving {
            now,
            connection: id,
            locks: &mut self.locks,
            peers: &mut self.peers,
            extension: &self.extension,
            limits: &self.limits,
            statistics: &mut self.statistics,
            wire_role: self.wires.wire_role(wire, &self.role),
            is_shutting_down: self.shut_down_at.is_some(),
            is_restricted: connection.is_restricted(),
            is_redirected: false,
        };
        let refusals = connection.receive(now, opened, &self.wires, &mut serving);
        let is_redirected = serving.is_redirected;
        self.statistics.count_refusals(refusals);
        if connection.is_authenticated() && !was_authenticated {
            self.statistics.frames_in += 1;
            self.peers.authenticated(id);
            if !connection.is_forwarded() {
                self.admission.handle_authenticated(now, id);
            }
            self.statistics.extended_connections += u64::from(connection.is_extended());
            if connection.is_extended() && !self.extension.is_offered {
                self.apply_policy(now, connection);
            }
            self.notify_role(now, connection);
        }
        self.statistics.wires[wire as usize].frames_in += self.statistics.frames_in - frames_before;
        if self.statistics.forbidden != forbidden_before {
            connection.note_forbidden();
        }
        if self.statistics.throttled != throttled_before {
            connection.note_throttled();
        }
        if is_redirected {
            let wire_role = match self.wires.wire_role(wire, &self.role) {
                // The connection is restricted.
                WireRole::Active => WireRole::NotActive,
                wire_role => wire_role,
            };
            connection.close_as_inactive(now, wire_role);
        }
        self.process_reports(now, connection);
    }

    /// Reports that the client closed its side of the connection (`TR-10`).
    pub fn receive_eof(&mut self, now: Instant, connection: &mut Connection) {
        let now = self.prepare_input(now, connection);
        connection.handle_eof(now);
        self.process_reports(now, connection);
    }

    /// Synchronizes a connection with the hub. The connection receives deferred replies, role changes and
    /// shutdown. The hub accounts for delivered replies, revokes undelivered grants and removes departed
    /// waiters.
    pub fn update(&mut self, now: Instant, connection: &mut Connection) {
        let now = self.sync_connection(now, connection);
        self.process_reports(now, connection);
    }

    /// Handles the connection's timeouts that were due at `now`.
    ///
    /// Read the clock first. Then write pending output, read available input while [`Connection::wants_read`]
    /// is true (64 KiB is enough), and call this method. That order keeps a pause of this process from
    /// counting against the client (`FR-6`, `TR-7`, `AD-6`).
    pub fn handle_connection_timeout(&mut self, now: Instant, connection: &mut Connection) {
        let latest = self.sync_connection(now, connection);
        connection.handle_timeout(now);
        self.process_reports(latest, connection);
    }

    /// Removes a closed, reset or dropped connection, and revokes the grants that it certainly has not delivered
    /// (`OP-7`). A grant stays held if it was fully transmitted, or is in a write that was not reported.
    pub fn disconnect(&mut self, now: Instant, mut connection: Connection) {
        let now = self.advance_clock(now);
        connection.handle_disconnected(now);
        self.waiters_leave(now, connection.id());
        self.deliver_answers(now, &mut connection);
        self.process_reports(now, &mut connection);
        self.peers.close(connection.id());
        self.admission.remove(connection.id());
        self.statistics.wires[connection.wire() as usize].ended += 1;
        if let Some(reason) = connection.close_reason() {
            self.statistics.count_end(reason, connection.sent_error(reason), connection.is_authenticated());
        }
    }

    /// Expires a bounded batch of leases and waits, and ends a finished quarantine. If work remains,
    /// [`poll_timeout`](Self::poll_timeout) is due immediately.
    pub fn handle_timeout(&mut self, now: Instant) {
        let now = self.advance_clock(now);
        self.end_quarantine_if_due(now);
        if let Some(storage) = &mut self.storage {
            storage.handle_timeout(now);
        }
        self.locks.handle_timeout(now);
        self.route_deferred(now);
    }

    /// Starts a graceful shutdown (`TR-8`): rejects new connections, removes all waiters and wakes every
    /// connection.
    ///
    /// Unauthenticated connections close silently. The others get an immediate
    /// [timeout](Connection::poll_timeout), execute the releases already received, and close with
    /// `Enot_active`.
    pub fn shut_down(&mut self, now: Instant) {
        let now = self.advance_clock(now);
        self.shut_down_at.get_or_insert(now);
        self.peers.wake_all();
        self.all_waiters_leave(now);
        self.route_deferred(now);
    }

    /// Returns the next connection that needs an [`update`](Self::update). Each is returned once per update.
    #[must_use]
    pub fn poll_wake(&mut self) -> Option<ConnectionId> {
        self.peers.poll_wake()
    }

    /// Returns when to call [`handle_timeout`](Self::handle_timeout), or `None` if no timer is set.
    /// Connections have separate timeouts.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        let retry = self.storage.as_ref().and_then(|storage| storage.poll_timeout());
        self.locks.poll_timeout().into_iter().chain(self.quarantine_end()).chain(retry).min()
    }
}
