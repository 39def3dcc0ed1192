//! A single-threaded event loop with in-memory sockets and virtual time.

use std::collections::BTreeMap;
use std::time::Duration;

use ticketing_proto::id::{ConnectionId, Owner, Token};
use ticketing_proto::key::KeyRef;
use ticketing_proto::limits::{Lease, Limits, READ_BUFFER_LEN, Wait};
use ticketing_proto::lock::{Backend, Table, TokenRange};
use ticketing_proto::server::{
    CloseReason, Hub, Refused, Server, ServerConfig, ServerEvent, ServerTimeoutReason, TimeoutReason, Wire,
};
use ticketing_proto::time::Instant;
use ticketing_proto::wire::auth::{self, Secret};
use ticketing_proto::wire::v3::{self, Greeting, Place};
use ticketing_proto::wire::{Acquire, Reason, Release, Reply, Request};

pub(crate) use ticketing_proto::id::ConnectionId as Id;

/// Far from the origin, to catch code that only works near time zero.
pub(crate) const START: Instant = Instant::from_origin(Duration::from_secs(1_000_000));

pub(crate) const fn secs(secs: u64) -> Duration {
    Duration::from_secs(secs)
}

pub(crate) const fn millis(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

pub(crate) fn token(value: u64) -> Token {
    Token::new(value).expect("a token is not 0")
}

/// Encodes an acquire.
pub(crate) fn acquire(wait: u8, lease: u8, owner: u64, key: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    Request::Acquire(Acquire {
        wait: Wait::from_secs(wait),
        lease: Lease::from_secs(lease).expect("a lease"),
        owner: Owner::new(owner).expect("an owner"),
        key: KeyRef::new(key.as_bytes()).expect("a key"),
    })
    .encode(&mut bytes);
    bytes
}

/// Encodes a release.
pub(crate) fn release(token: u64, key: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    let key = KeyRef::new(key.as_bytes()).expect("a key");
    Request::Release(Release { token, key }).encode(&mut bytes);
    bytes
}

/// Encodes a frame without validation.
pub(crate) fn frame(op: u8, header: &[u8], body: &[u8]) -> Vec<u8> {
    [&[op], header, body, b"\n"].concat()
}

fn encoded(reply: &Reply<'_>) -> Vec<u8> {
    let mut bytes = Vec::new();
    reply.encode(&mut bytes);
    bytes
}

/// Encodes an `A` reply.
pub(crate) fn acquired(number: u64, owner: u64, key: &str) -> Vec<u8> {
    let owner = Owner::new(owner).expect("an owner");
    encoded(&Reply::Acquired {
        token: token(number),
        owner,
        key: KeyRef::new(key.as_bytes()).expect("a key"),
    })
}

/// Encodes a `T` reply.
pub(crate) fn timed_out(owner: u64, key: &str) -> Vec<u8> {
    let owner = Owner::new(owner).expect("an owner");
    encoded(&Reply::TimedOut { owner, key: KeyRef::new(key.as_bytes()).expect("a key") })
}

/// Encodes a `B` reply.
pub(crate) fn busy(owner: u64, key: &str) -> Vec<u8> {
    let owner = Owner::new(owner).expect("an owner");
    encoded(&Reply::Busy { owner, key: KeyRef::new(key.as_bytes()).expect("a key") })
}

/// Encodes an `R` reply.
pub(crate) fn released(token: u64, key: &str) -> Vec<u8> {
    encoded(&Reply::Released { token, key: KeyRef::new(key.as_bytes()).expect("a key") })
}

/// Encodes an `N` reply.
pub(crate) fn not_held(token: u64, key: &str) -> Vec<u8> {
    encoded(&Reply::NotHeld { token, key: KeyRef::new(key.as_bytes()).expect("a key") })
}

/// Encodes an `E` reply.
pub(crate) fn error(reason: Reason) -> Vec<u8> {
    encoded(&Reply::Error(reason))
}

/// Returns a configuration whose tokens start at 1.
pub(crate) fn config(secret: &str, limits: Limits) -> ServerConfig {
    ServerConfig {
        secret: Secret::new(secret.as_bytes()),
        limits,
        tokens: TokenRange { next: token(1), last: token(u64::MAX) },
        hash_seed: [1, 2],
        tls: None,
    }
}

/// The client's end of a connection.
#[derive(Debug)]
pub(crate) struct Socket {
    /// Bytes received from the server.
    inbox: Vec<u8>,
    /// Bytes that the server has not read yet.
    unread: Vec<u8>,
    /// Whether EOF follows `unread`.
    is_ended: bool,
    /// The total number of bytes that the transport accepted.
    pub(crate) taken: usize,
    /// The total number of bytes acknowledged, or `None` if the transport does not report it.
    acknowledged: Option<usize>,
    /// The number of bytes that the transport can still accept.
    pub(crate) capacity: usize,
    /// Whether the server has shut down its write half.
    pub(crate) is_write_shut: bool,
    /// The close reason, once the server has closed the connection.
    pub(crate) closed: Option<CloseReason>,
    /// When the server closed the connection.
    pub(crate) closed_at: Option<Instant>,
    /// The lease reported by `ServerEvent::LongLease`.
    pub(crate) long_lease: Option<u16>,
    pub(crate) has_fast_keepalive: bool,
}

/// A server, its clients' sockets and the virtual clock.
pub(crate) struct Rig<L = Table> {
    pub(crate) server: Server<L>,
    pub(crate) now: Instant,
    /// The secret of later logins.
    pub(crate) secret: Secret,
    nonces: u64,
    sockets: BTreeMap<ConnectionId, Socket>,
}

impl Rig {
    /// Creates a server with no secret and default limits.
    pub(crate) fn new() -> Self {
        Self::with(config("", Limits::default()))
    }

    pub(crate) fn with_limits(limits: Limits) -> Self {
        Self::with(config("", limits))
    }

    pub(crate) fn with(config: ServerConfig) -> Self {
        let table = Table::new(START, config.table());
        Self::with_locks(config, table)
    }
}

impl<L: Backend> Rig<L> {
    pub(crate) fn with_locks(config: ServerConfig, locks: L) -> Self {
        let secret = config.secret.clone();
        let server = Server::with_hub(Hub::with_locks(START, config, locks).expect("limits above 0"));
        Self { server, now: START, secret, nonces: 0, sockets: BTreeMap::new() }
    }

    /// Opens an unauthenticated connection. Its inbox holds the challenge.
    pub(crate) fn try_connect(&mut self) -> Result<ConnectionId, Refused> {
        self.try_connect_over(Wire::Text)
    }

    pub(crate) fn try_connect_over(&mut self, wire: Wire) -> Result<ConnectionId, Refused> {
        self.nonces += 1;
        let mut nonce = [0; auth::NONCE_LEN];
        nonce[..8].copy_from_slice(&self.nonces.to_be_bytes());
        let id = self.server.accept_over(self.now, wire, nonce)?;
        let socket = Socket {
            inbox: Vec::new(),
            unread: Vec::new(),
            taken: 0,
            acknowledged: None,
            is_ended: false,
            capacity: usize::MAX,
            is_write_shut: false,
            closed: None,
            closed_at: None,
            long_lease: None,
            has_fast_keepalive: false,
        };
        assert!(self.sockets.insert(id, socket).is_none(), "ids are never reused");
        self.pump();
        Ok(id)
    }

    pub(crate) fn connect(&mut self) -> ConnectionId {
        self.try_connect().expect("below the connection limit")
    }

    /// Takes the challenge from the inbox and returns the correct response, with its LF.
    pub(crate) fn response(&mut self, id: ConnectionId) -> Vec<u8> {
        let challenge = self.take(id);
        let line = challenge.strip_suffix(b"\n").expect("a line");
        let mut response =
            auth::respond(&self.secret, auth::parse_challenge(line).expect("a challenge")).to_vec();
        response.push(b'\n');
        response
    }

    /// Opens an authenticated connection with an empty inbox.
    pub(crate) fn login(&mut self) -> ConnectionId {
        let id = self.connect();
        let response = self.response(id);
        self.send(id, &response);
        assert_eq!(self.take(id), b"", "success is silent");
        id
    }

    /// Like `login`, for any protocol variant.
    pub(crate) fn login_over(&mut self, wire: Wire) -> ConnectionId {
        let id = self.try_connect_over(wire).expect("below the connection limit");
        if wire == Wire::V3 {
            let proof = self.proof(id);
            self.send(id, &proof);
            assert_eq!(self.take(id), [v3::WELCOME]);
        } else {
            let response = self.response(id);
            self.send(id, &response);
        }
        id
    }

    /// Takes a standalone server's V3 greeting from the inbox and returns the correct proof.
    pub(crate) fn proof(&mut self, id: ConnectionId) -> [u8; v3::PROOF_LEN] {
        let greeting = self.take(id);
        assert_eq!(greeting.len(), 28);
        let nonce = greeting[12..].try_into().expect("16 bytes");
        Greeting::new(Place::Single, nonce).proof(&self.secret)
    }

    /// Passes `bytes` to the server, ignoring back-pressure, and handles the resulting events.
    pub(crate) fn send(&mut self, id: ConnectionId, bytes: &[u8]) {
        self.server.handle_data(self.now, id, bytes);
        self.pump();
    }

    /// Writes `bytes` to the socket. The server reads them subject to back-pressure and the read size limit.
    pub(crate) fn write(&mut self, id: ConnectionId, bytes: &[u8]) {
        self.socket_mut(id).unread.extend_from_slice(bytes);
        self.read(id);
    }

    /// Writes `bytes` to the socket without letting the server read yet.
    pub(crate) fn arrive(&mut self, id: ConnectionId, bytes: &[u8]) {
        self.socket_mut(id).unread.extend_from_slice(bytes);
    }

    /// Makes the transport report at most `count` bytes in total as acknowledged.
    pub(crate) fn acknowledge(&mut self, id: ConnectionId, count: usize) {
        self.socket_mut(id).acknowledged = Some(count);
    }

    /// Queues EOF after the unread bytes.
    pub(crate) fn write_eof(&mut self, id: ConnectionId) {
        self.socket_mut(id).is_ended = true;
        self.read(id);
    }

    /// Returns the number of bytes that the server has not read yet.
    pub(crate) fn unread(&self, id: ConnectionId) -> usize {
        self.socket(id).unread.len()
    }

    fn read(&mut self, id: ConnectionId) {
        while self.server.wants_read(id) {
            let socket = self.socket_mut(id);
            let len = socket.unread.len().min(READ_BUFFER_LEN);
            let piece: Vec<u8> = socket.unread.drain(..len).collect();
            if !piece.is_empty() {
                self.server.handle_data(self.now, id, &piece);
            } else if std::mem::take(&mut socket.is_ended) {
                self.server.handle_eof(self.now, id);
            } else {
                break;
            }
            self.pump();
        }
    }

    /// Passes EOF to the server immediately.
    pub(crate) fn eof(&mut self, id: ConnectionId) {
        self.server.handle_eof(self.now, id);
        self.pump();
    }

    /// Resets the connection.
    pub(crate) fn reset(&mut self, id: ConnectionId) {
        self.server.handle_disconnected(self.now, id);
        self.pump();
    }

    /// Advances time, handling each timeout at its deadline.
    pub(crate) fn advance(&mut self, span: Duration) {
        let end = self.now + span;
        while let Some(next) = self.server.poll_timeout().filter(|&next| next <= end) {
            assert!(next > self.now || self.server.timeout_reason().is_some());
            self.now = self.now.max(next);
            self.handle_due_timeouts();
        }
        self.now = end;
    }

    /// Simulates a process pause: advances time first, then handles all overdue timeouts.
    pub(crate) fn pause_for(&mut self, span: Duration) {
        self.now = self.now + span;
        self.handle_due_timeouts();
    }

    fn handle_due_timeouts(&mut self) {
        let mut rounds = 0;
        while self.server.poll_timeout().is_some_and(|next| next <= self.now) {
            self.server.handle_timeout(self.now);
            self.pump();
            rounds += 1;
            assert!(rounds < 1000, "timeout stays due: {:?}", self.server.timeout_reason());
        }
    }

    /// Lets the transport accept `capacity` more bytes, and transmits pending output.
    pub(crate) fn set_capacity(&mut self, id: ConnectionId, capacity: usize) {
        self.socket_mut(id).capacity = capacity;
        self.transmit(id);
        self.pump();
    }

    /// Returns the bytes received since the last call.
    pub(crate) fn take(&mut self, id: ConnectionId) -> Vec<u8> {
        std::mem::take(&mut self.socket_mut(id).inbox)
    }

    pub(crate) fn socket(&self, id: ConnectionId) -> &Socket {
        &self.sockets[&id]
    }

    fn socket_mut(&mut self, id: ConnectionId) -> &mut Socket {
        self.sockets.get_mut(&id).expect("a connection of this rig")
    }

    /// Returns the next timeout if it belongs to a connection.
    pub(crate) fn connection_timeout(&self) -> Option<(Id, TimeoutReason)> {
        match self.server.timeout_reason()? {
            ServerTimeoutReason::Connection { connection, reason } => Some((connection, reason)),
            _ => None,
        }
    }

    pub(crate) fn is_open(&self, id: ConnectionId) -> bool {
        let socket = self.socket(id);
        socket.closed.is_none() && !socket.is_write_shut
    }

    /// Asserts that the client receives `bytes` and then EOF, and closes the client's side.
    #[track_caller]
    pub(crate) fn expect_close(&mut self, id: ConnectionId, bytes: &[u8]) {
        assert_eq!(self.take(id), bytes);
        assert!(self.socket(id).is_write_shut, "the last replies are followed by the end of the stream");
        self.eof(id);
        assert!(self.socket(id).closed.is_some());
    }

    /// Asserts that the server ignores all calls for a closed connection.
    #[track_caller]
    pub(crate) fn expect_calls_ignored(&mut self, id: ConnectionId) {
        assert!(self.socket(id).closed.is_some());
        let inbox = self.take(id);
        let reason = self.socket(id).closed;
        self.send(id, &acquire(0, 250, 1, "from-beyond"));
        self.eof(id);
        self.reset(id);
        self.server.handle_transmitted(self.now, id, 1);
        assert!(!self.server.poll_transmit(id, &mut Vec::new()));
        assert!(!self.server.wants_read(id));
        assert_eq!((self.take(id), self.socket(id).closed), (vec![], reason));
        self.socket_mut(id).inbox = inbox;
    }

    /// Asserts that the connection is open and idle: a sentinel's reply is its only output.
    #[track_caller]
    pub(crate) fn expect_quiet(&mut self, id: ConnectionId) {
        let sentinel = release(0, "sentinel");
        self.send(id, &sentinel);
        assert_eq!(self.take(id), not_held(0, "sentinel"));
    }

    /// Closes all connections, expires all leases and asserts that nothing leaked.
    #[track_caller]
    pub(crate) fn expect_no_leaks(&mut self) {
        let ids: Vec<_> = self.sockets.keys().copied().collect();
        for id in ids {
            self.reset(id);
        }
        assert!(self.server.is_drained());
        let usage = self.server.hub().usage();
        assert_eq!((usage.acquires.used, usage.waiters.used), (0, 0));
        self.advance(secs(300));
        assert_eq!(self.server.hub().usage().keys.used, 0);
        assert_eq!((self.server.hub().connections(), self.server.hub().unauthenticated()), (0, 0));
        assert_eq!(self.server.poll_timeout(), None);
    }

    pub(crate) fn pump(&mut self) {
        while let Some(event) = self.server.poll_event() {
            match event {
                ServerEvent::Transmit(id) => self.transmit(id),
                ServerEvent::ResumeRead(id) => self.read(id),
                ServerEvent::ShutdownWrite(id) => {
                    let socket = self.socket_mut(id);
                    assert!(!socket.is_write_shut && socket.closed.is_none());
                    socket.is_write_shut = true;
                }
                ServerEvent::Overdue(id) => {
                    self.transmit(id);
                    self.read(id);
                    self.server.handle_overdue(self.now, id);
                }
                ServerEvent::LongLease { connection, lease } => {
                    let previous = self.socket_mut(connection).long_lease.replace(lease.secs());
                    assert_eq!(previous, None, "reported once per connection");
                }
                ServerEvent::FastKeepalive { connection, is_enabled } => {
                    self.socket_mut(connection).has_fast_keepalive = is_enabled;
                }
                ServerEvent::Close { connection, reason } => {
                    let now = self.now;
                    let socket = self.socket_mut(connection);
                    assert_eq!(socket.closed.replace(reason), None);
                    socket.closed_at = Some(now);
                }
                _ => {}
            }
        }
    }

    fn transmit(&mut self, id: ConnectionId) {
        let socket = self.socket(id);
        if let Some(acknowledged) = socket.acknowledged
            && self.server.wants_unacknowledged(self.now, id)
        {
            self.server.handle_unacknowledged(self.now, id, socket.taken.saturating_sub(acknowledged));
        }
        let mut batch = Vec::new();
        while self.server.poll_transmit(id, &mut batch) {
            let socket = self.sockets.get_mut(&id).expect("a connection of this rig");
            assert!(!socket.is_write_shut && socket.closed.is_none(), "output after shutdown");
            let taken = batch.len().min(socket.capacity);
            socket.capacity -= taken;
            socket.taken += taken;
            socket.inbox.extend_from_slice(&batch[..taken]);
            self.server.handle_transmitted(self.now, id, taken);
            if taken < batch.len() {
                break;
            }
            batch.clear();
        }
    }
}
