//! A raw TCP peer that decodes frames with the conformance suite's codec.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::time::Duration;

use ticketing_conformance::wire::{Decoder, Message};
use ticketing_proto::wire::auth::{self, Secret};

pub use ticketing_conformance::wire::{Reply, Request, acquire, release};

/// The timeout for events that a test expects.
pub const TEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Awaits `what`, and panics after [`TEST_TIMEOUT`].
pub async fn soon<T>(what: impl Future<Output = T>) -> T {
    tokio::time::timeout(TEST_TIMEOUT, what).await.expect("completion before the timeout")
}

/// A reply or the end of the connection, as received from a server.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Received {
    Reply(Reply),
    /// The end of the stream.
    End,
    /// The connection was reset.
    Reset,
}

impl Received {
    /// Returns an `E` reply with this reason.
    pub fn error(reason: &str) -> Self {
        Self::Reply(Reply::error(reason))
    }

    pub fn released(token: u64, key: &str) -> Self {
        Self::Reply(Reply::Released { token, key: key.into() })
    }

    pub fn not_held(token: u64, key: &str) -> Self {
        Self::Reply(Reply::NotHeld { token, key: key.into() })
    }

    pub const fn is_end(&self) -> bool {
        matches!(self, Self::End | Self::Reset)
    }
}

/// One end of a connection, acting as either client or server.
#[derive(Debug)]
pub struct Peer {
    pub stream: TcpStream,
    decoder: Decoder,
    is_reset: bool,
}

impl Peer {
    pub fn connect(address: SocketAddr) -> Self {
        Self::from_stream(TcpStream::connect_timeout(&address, TEST_TIMEOUT).unwrap())
    }

    pub fn from_stream(stream: TcpStream) -> Self {
        stream.set_nodelay(true).unwrap();
        stream.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
        Self { stream, decoder: Decoder::default(), is_reset: false }
    }

    /// Connects and answers the challenge.
    pub fn authenticated(address: SocketAddr, secret: &Secret) -> Self {
        let mut peer = Self::connect(address);
        let nonce = peer.challenge();
        peer.send(&response(secret, &nonce));
        peer
    }

    /// Reads the challenge and returns its nonce.
    pub fn challenge(&mut self) -> Vec<u8> {
        let line = self.line().expect("a challenge");
        line.strip_prefix(b"sha256 ").expect("the algorithm").to_vec()
    }

    /// Performs the server side of the handshake, accepting any response.
    pub fn greet(&mut self) {
        self.send_challenge();
        self.read_response();
    }

    pub fn send_challenge(&mut self) {
        self.send(format!("sha256 {}\n", "n".repeat(auth::TEXT_LEN)).as_bytes());
    }

    pub fn read_response(&mut self) {
        assert_eq!(self.line().expect("a response").len(), auth::TEXT_LEN);
    }

    pub fn send(&mut self, bytes: &[u8]) {
        self.stream.write_all(bytes).unwrap();
    }

    /// Sends a reply, acting as the server.
    pub fn send_reply(&mut self, reply: &Reply) {
        self.send(&reply.encode());
    }

    pub fn send_acquire(&mut self, wait: u8, lease: u8, owner: u64, key: &str) {
        self.send(&acquire(wait, lease, owner, key));
    }

    /// Sends an acquire, asserts that it is granted, and returns the token.
    pub fn acquire(&mut self, wait: u8, lease: u8, owner: u64, key: &str) -> u64 {
        self.send_acquire(wait, lease, owner, key);
        self.granted(owner, key)
    }

    pub fn granted(&mut self, expected_owner: u64, expected_key: &str) -> u64 {
        match self.receive() {
            Received::Reply(Reply::Acquired { token, owner, key })
                if owner == expected_owner && key == expected_key.as_bytes() =>
            {
                token
            }
            other => panic!("expected a grant of {expected_key} to {expected_owner}, got {other:?}"),
        }
    }

    pub fn release(&mut self, token: u64, key: &str) -> Received {
        self.send(&release(token, key));
        self.receive()
    }

    /// Sends a sentinel request and asserts that its reply comes next, which shows that no other reply was
    /// pending.
    pub fn sentinel(&mut self, name: &str) {
        let key = format!("sentinel-{}", name.replace(' ', "-"));
        assert_eq!(self.release(1, &key), Received::not_held(1, &key));
    }

    /// Receives the server's next reply, EOF or reset.
    pub fn receive(&mut self) -> Received {
        match self.message() {
            Some(reply) => Received::Reply(reply),
            None if self.is_reset => Received::Reset,
            None => Received::End,
        }
    }

    /// Receives everything up to and including the EOF or reset.
    pub fn receive_all(&mut self) -> Vec<Received> {
        let mut all = vec![self.receive()];
        while !all[all.len() - 1].is_end() {
            all.push(self.receive());
        }
        all
    }

    /// Receives a client's next request, or `None` at EOF.
    pub fn request(&mut self) -> Option<Request> {
        self.message()
    }

    fn message<M: Message>(&mut self) -> Option<M> {
        loop {
            if let Some(next) = self.decoder.message() {
                return Some(next.unwrap_or_else(|malformed| panic!("{malformed}")).0);
            }
            if !self.read() {
                assert!(self.is_reset || self.decoder.rest().is_empty(), "half a frame: {:?}", self.decoder);
                return None;
            }
        }
    }

    /// Receives a handshake line without its LF, or `None` at EOF.
    pub fn line(&mut self) -> Option<Vec<u8>> {
        loop {
            if let Some(line) = self.decoder.line() {
                return Some(line.unwrap_or_else(|malformed| panic!("{malformed}")));
            }
            if !self.read() {
                return None;
            }
        }
    }

    /// Reads once into the decoder. Returns `false` at EOF or on a reset.
    fn read(&mut self) -> bool {
        let mut space = [0; 16 * 1024];
        match self.stream.read(&mut space) {
            Err(error) if error.kind() == io::ErrorKind::ConnectionReset => {
                self.is_reset = true;
                false
            }
            read => {
                let len = read.expect("input before the timeout");
                self.decoder.push(&space[..len]);
                len > 0
            }
        }
    }

    pub fn shut_down_write(&self) {
        self.stream.shutdown(Shutdown::Write).unwrap();
    }

    /// Resets the connection immediately, even if a forked child still has a copy of the socket.
    #[cfg(target_os = "linux")]
    pub fn reset(self) {
        rustix::net::connect_unspec(&self.stream).unwrap();
    }
}

/// Returns the handshake response line for `nonce`.
pub fn response(secret: &Secret, nonce: &[u8]) -> Vec<u8> {
    [auth::respond(secret, nonce).as_slice(), b"\n"].concat()
}
