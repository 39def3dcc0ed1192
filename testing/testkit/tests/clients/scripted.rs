//! A mock server that a test scripts frame by frame.

use std::io;
use std::time::{Duration, Instant};

use ticketing_conformance::wire::{Decoder, Message as _, Reply, Request};
use ticketing_testkit::adapter::Adapter;
use ticketing_testkit::client::{Client, ClientBuilder};
use ticketing_testkit::peer::soon;
use ticketing_testkit::port::Port;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

const CHALLENGE: &[u8] = b"sha256 aB3dEf_gaB3dEf_gaB3dEf_gaB3dEf_gaB3dEf_gaB3\n";

/// Asserts that `wanted` has elapsed since `began`, with 10 s of slack for a busy machine.
pub(crate) fn assert_took(began: Instant, wanted: Duration) {
    let took = began.elapsed();
    assert!((wanted..wanted + Duration::from_secs(10)).contains(&took), "{took:?} instead of {wanted:?}");
}

pub(crate) fn key_of(asked: &Request) -> &str {
    let (Request::Acquire { key, .. } | Request::Release { key, .. }) = asked;
    str::from_utf8(key).expect("the tests' keys are UTF-8")
}

/// The scripted server's listener.
pub(crate) struct Scripted {
    /// The adapter that `client` uses.
    adapter: Adapter,
    listener: TcpListener,
}

impl Scripted {
    pub(crate) async fn bind(adapter: Adapter) -> Self {
        let port = Port::reserve();
        let listener = TcpListener::bind(port.address()).await.expect("the port is free");
        // Clients keep reconnecting briefly after their test ends, so never let another test reuse the port.
        std::mem::forget(port);
        Self { adapter, listener }
    }

    /// Binds with a small receive buffer.
    pub(crate) async fn bind_narrow(adapter: Adapter) -> Self {
        let scripted = Self::bind(adapter).await;
        socket2::SockRef::from(&scripted.listener).set_recv_buffer_size(65_536).expect("a bound socket");
        scripted
    }

    pub(crate) fn port(&self) -> u16 {
        self.listener.local_addr().expect("a bound socket").port()
    }

    pub(crate) fn client(&self) -> ClientBuilder {
        Client::builder(self.adapter).address(format!("127.0.0.1:{}", self.port()))
    }

    /// Accepts the next connection without sending a challenge.
    pub(crate) async fn accept(&self) -> Peer {
        soon(self.accept_ever()).await
    }

    pub(crate) async fn accept_ever(&self) -> Peer {
        let (stream, _) = self.listener.accept().await.expect("a connection");
        stream.set_nodelay(true).expect("a connected socket");
        Peer { stream, decoder: Decoder::default() }
    }

    /// Accepts the next connection and completes its handshake.
    pub(crate) async fn accept_greeted(&self) -> Peer {
        let mut peer = self.accept().await;
        peer.greet().await;
        peer
    }

    /// Builds a client with exactly one usable connection. Returns the client, that connection, and the other
    /// one, which gets no challenge.
    pub(crate) async fn one(&self, client: ClientBuilder) -> (Client, Peer, Peer) {
        let client = client.build().expect("a valid configuration");
        let usable = self.accept_greeted().await;
        let silent = self.accept().await;
        soon(client.wait_ready()).await.expect("the client is open");
        (client, usable, silent)
    }
}

/// The server's end of one connection.
pub(crate) struct Peer {
    stream: TcpStream,
    decoder: Decoder,
}

impl Peer {
    pub(crate) async fn greet(&mut self) {
        soon(self.try_greet()).await.expect("the client answers");
    }

    pub(crate) async fn try_greet(&mut self) -> io::Result<()> {
        self.stream.write_all(CHALLENGE).await?;
        let mut line = [0; 44];
        self.stream.read_exact(&mut line).await?;
        assert_eq!(line[43], b'\n');
        Ok(())
    }

    pub(crate) async fn send(&mut self, bytes: &[u8]) {
        self.try_send(bytes).await.expect("the client reads");
    }

    pub(crate) async fn try_send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.write_all(bytes).await
    }

    /// Reads the next request, or returns `None` at EOF or on a reset.
    pub(crate) async fn next(&mut self) -> Option<Request> {
        soon(self.next_ever()).await
    }

    pub(crate) async fn next_ever(&mut self) -> Option<Request> {
        loop {
            if let Some(next) = self.decoder.message() {
                return Some(next.expect("a frame").0);
            }
            let mut input = Vec::with_capacity(4096);
            if self.stream.read_buf(&mut input).await.unwrap_or(0) == 0 {
                return None;
            }
            self.decoder.push(&input);
        }
    }

    pub(crate) async fn grant(&mut self, asked: &Request, token: u64) {
        self.try_grant(asked, token).await.expect("the client reads");
    }

    pub(crate) async fn try_grant(&mut self, asked: &Request, token: u64) -> io::Result<()> {
        let Request::Acquire { owner, key, .. } = asked else { panic!("{asked} is not an acquire") };
        self.try_send(&Reply::Acquired { token, owner: *owner, key: key.clone() }.encode()).await
    }

    /// Reads an acquire of this key and grants it.
    pub(crate) async fn grant_next(&mut self, key: &str, token: u64) {
        let asked = self.next().await.expect("an acquire");
        assert_eq!(key_of(&asked), key);
        self.grant(&asked, token).await;
    }

    /// Reads a release of this key and token, and confirms it.
    pub(crate) async fn confirm_next(&mut self, key: &str, token: u64) {
        let asked = self.next().await.expect("a release");
        assert_eq!(asked, Request::Release { token, key: key.into() });
        self.send(&Reply::Released { token, key: key.into() }.encode()).await;
    }

    /// Ends the connection with an RST.
    pub(crate) fn reset(self) {
        let socket = socket2::SockRef::from(&self.stream);
        socket.set_linger(Some(Duration::ZERO)).expect("a connected socket");
    }
}
