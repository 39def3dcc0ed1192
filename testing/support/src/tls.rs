//! Helpers for connecting this crate's client or server to a plain rustls peer.

use std::io::{Read as _, Write as _};
use std::sync::Arc;
use std::time::Duration;

use ticketing_proto::client::{AcquireOptions, Broker, BrokerConfig, Event, Failure};
use ticketing_proto::id::{ConnectionId, Owner, Token};
use ticketing_proto::key::KeyRef;
use ticketing_proto::limits::{Lease, Limits, Wait};
use ticketing_proto::lock::TokenRange;
use ticketing_proto::server::{CloseReason, Server, ServerConfig, ServerEvent};
use ticketing_proto::time::Instant;
use ticketing_proto::tls::rustls::crypto::CryptoProvider;
use ticketing_proto::tls::rustls::pki_types::pem::PemObject as _;
use ticketing_proto::tls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use ticketing_proto::tls::rustls::{
    self, ClientConfig, ClientConnection, Connection, RootCertStore, ServerConnection,
    SupportedProtocolVersion,
};
use ticketing_proto::tls::{ClientTls, ServerTls, crypto_provider};
use ticketing_proto::wire::auth::{Secret, respond};
use ticketing_proto::wire::{Acquire, Decoder, FromServer, Release, Reply, Request};

use crate::certificates::{Authority, Calendar, Identity};

pub const START: Instant = Instant::from_origin(Duration::from_secs(1000));

pub fn secs(secs: u64) -> Duration {
    Duration::from_secs(secs)
}

pub fn millis(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// A plain rustls connection.
pub struct Peer(pub Connection);

impl Peer {
    pub fn client(config: &Arc<ClientConfig>) -> Self {
        let name = ServerName::try_from("server").expect("a name");
        Self(ClientConnection::new(Arc::clone(config), name).expect("a client").into())
    }

    pub fn server(config: &Arc<rustls::ServerConfig>) -> Self {
        Self(ServerConnection::new(Arc::clone(config)).expect("a server").into())
    }

    /// Returns all pending ciphertext.
    pub fn output(&mut self) -> Vec<u8> {
        let mut out = Vec::new();
        while self.0.wants_write() {
            self.0.write_tls(&mut out).expect("enough capacity");
        }
        out
    }

    /// Decrypts `bytes`.
    pub fn input(&mut self, mut bytes: &[u8]) -> Result<Vec<u8>, rustls::Error> {
        let mut plain = Vec::new();
        while !bytes.is_empty() {
            self.0.read_tls(&mut bytes).expect("enough capacity");
            let state = self.0.process_new_packets()?;
            let start = plain.len();
            plain.resize(start + state.plaintext_bytes_to_read(), 0);
            self.0.reader().read_exact(&mut plain[start..]).expect("rustls reported this length");
            if state.peer_has_closed() {
                break;
            }
        }
        Ok(plain)
    }

    /// Encrypts `plain` as one record.
    pub fn seal(&mut self, plain: &[u8]) -> Vec<u8> {
        self.0.writer().write_all(plain).expect("enough capacity");
        self.output()
    }
}

/// A CA, a server certificate and the time for validating it.
pub struct World {
    pub calendar: Calendar,
    pub authority: Authority,
    pub identity: Identity,
}

impl World {
    #[expect(clippy::new_without_default, reason = "each one has new keys")]
    pub fn new() -> Self {
        let authority = Authority::new("authority");
        let identity = authority.identity(&["server"]);
        Self { calendar: Calendar::valid(), authority, identity }
    }

    pub fn server_tls(&self) -> ServerTls {
        self.identity.server(self.calendar.provider())
    }

    pub fn client_tls(&self) -> ClientTls {
        self.authority.trust(self.calendar.provider())
    }

    /// Returns a plain rustls client configuration.
    pub fn client_config(&self) -> Arc<ClientConfig> {
        self.client_config_with(default_provider(), rustls::ALL_VERSIONS)
    }

    pub fn client_config_with(
        &self,
        provider: CryptoProvider,
        versions: &[&'static SupportedProtocolVersion],
    ) -> Arc<ClientConfig> {
        let mut roots = RootCertStore::empty();
        roots
            .add(CertificateDer::from_pem_slice(self.authority.pem().as_bytes()).expect("PEM"))
            .expect("a root");
        let config = ClientConfig::builder_with_details(Arc::new(provider), self.calendar.provider())
            .with_protocol_versions(versions)
            .expect("versions")
            .with_root_certificates(roots)
            .with_no_client_auth();
        Arc::new(config)
    }

    /// Returns a plain rustls server configuration.
    pub fn server_config_with(&self, provider: CryptoProvider) -> rustls::ServerConfig {
        let certificate = CertificateDer::from_pem_slice(self.identity.certificate.as_bytes()).expect("PEM");
        let key = PrivateKeyDer::from_pem_slice(self.identity.key.as_bytes()).expect("PEM");
        rustls::ServerConfig::builder_with_details(Arc::new(provider), self.calendar.provider())
            .with_safe_default_protocol_versions()
            .expect("versions")
            .with_no_client_auth()
            .with_single_cert(vec![certificate], key)
            .expect("a certificate and its key")
    }

    pub fn server_config(&self) -> Arc<rustls::ServerConfig> {
        Arc::new(self.server_config_with(default_provider()))
    }
}

/// Returns a copy of the core's provider, which a test may modify.
pub fn default_provider() -> CryptoProvider {
    Arc::unwrap_or_clone(crypto_provider())
}

pub fn server(tls: Option<ServerTls>) -> Server {
    let token = |value| Token::new(value).expect("not 0");
    let config = ServerConfig {
        secret: Secret::new(*b"correct horse"),
        limits: Limits::default(),
        tokens: TokenRange { next: token(1), last: token(u64::MAX) },
        hash_seed: [1, 2],
        tls,
    };
    Server::new(START, config).expect("good limits")
}

pub fn broker(tls: Option<ClientTls>) -> Broker {
    broker_of(["server:5225"], tls)
}

pub fn broker_of<const N: usize>(addresses: [&str; N], tls: Option<ClientTls>) -> Broker {
    let config =
        BrokerConfig { secret: Secret::new(*b"correct horse"), tls, ..BrokerConfig::new(addresses, 1) };
    Broker::new(START, config).expect("a good configuration")
}

pub fn options(wait: u64) -> AcquireOptions {
    AcquireOptions::new(Duration::ZERO).wait(secs(wait))
}

pub fn acquire(owner: u64, wait: u8, key: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    let owner = Owner::new(owner).expect("not 0");
    let (wait, key) = (Wait::from_secs(wait), KeyRef::new(key.as_bytes()).expect("a key"));
    Request::Acquire(Acquire { wait, lease: Lease::DEFAULT, owner, key }).encode(&mut bytes);
    bytes
}

pub fn release(token: u64, key: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    let key = KeyRef::new(key.as_bytes()).expect("a key");
    Request::Release(Release { token, key }).encode(&mut bytes);
    bytes
}

/// Returns the op of each reply, with the token of each grant.
pub fn replies(mut bytes: &[u8]) -> Vec<(u8, Option<u64>)> {
    let mut decoder = Decoder::<FromServer>::new();
    let mut replies = Vec::new();
    while let Some(frame) = decoder.next(&mut bytes).expect("frames") {
        let op = frame.op;
        replies.push(match Reply::parse(frame).expect("a reply") {
            Reply::Acquired { token, .. } => (op, Some(token.value())),
            _ => (op, None),
        });
    }
    replies
}

/// Polls the server's output without reporting a write.
pub fn polled(server: &mut Server, id: ConnectionId) -> Vec<u8> {
    let mut out = Vec::new();
    let any = server.poll_transmit(id, &mut out);
    assert_eq!(any, !out.is_empty());
    out
}

pub fn close_reason(server: &mut Server, id: ConnectionId) -> Option<CloseReason> {
    let mut found = None;
    while let Some(event) = server.poll_event() {
        match event {
            ServerEvent::Close { connection, reason } if connection == id => found = Some(reason),
            ServerEvent::Overdue(id) => server.handle_overdue(START, id),
            _ => {}
        }
    }
    found
}

/// Exchanges bytes until both sides are idle, and returns the plaintext that the peer received.
pub fn exchange(server: &mut Server, now: Instant, id: ConnectionId, peer: &mut Peer) -> Vec<u8> {
    let mut plain = Vec::new();
    loop {
        let up = peer.output();
        if !up.is_empty() {
            server.handle_data(now, id, &up);
        }
        let down = polled(server, id);
        if !down.is_empty() {
            server.handle_transmitted(now, id, down.len());
            plain.extend(peer.input(&down).expect("valid TLS"));
        }
        if up.is_empty() && down.is_empty() {
            return plain;
        }
    }
}

/// Returns the response to a challenge, with its LF.
pub fn response_to(challenge: &[u8]) -> Vec<u8> {
    let nonce = challenge.strip_circumfix(b"sha256 ", b"\n").expect("a challenge");
    let mut response = respond(&Secret::new(*b"correct horse"), nonce).to_vec();
    response.push(b'\n');
    response
}

/// Opens a connection and completes the TLS and authentication handshakes.
pub fn connect(server: &mut Server, now: Instant, config: &Arc<ClientConfig>) -> (ConnectionId, Peer) {
    let id = server.accept(now, [7; 32]).expect("enough capacity");
    let mut peer = Peer::client(config);
    let challenge = exchange(server, now, id, &mut peer);
    let response = peer.seal(&response_to(&challenge));
    server.handle_data(now, id, &response);
    assert_eq!(exchange(server, now, id, &mut peer), b"");
    (id, peer)
}

/// Returns the connections that the client asks to open, in order.
pub fn wanted(client: &mut Broker) -> Vec<ConnectionId> {
    let events = core::iter::from_fn(|| client.poll_event());
    events
        .filter_map(|event| match event {
            Event::Connect { connection, .. } => Some(connection),
            _ => None,
        })
        .collect()
}

/// Returns the reason the client closed a connection, if it did.
pub fn failure(client: &mut Broker, id: ConnectionId) -> Option<Failure> {
    let mut found = None;
    while let Some(event) = client.poll_event() {
        if let Event::Disconnect { connection, failure, .. } = event
            && connection == id
        {
            found = Some(failure);
        }
    }
    found
}

/// Polls the client's output without reporting a write.
pub fn offered(client: &mut Broker, now: Instant, id: ConnectionId) -> Vec<u8> {
    let mut out = Vec::new();
    let any = client.poll_transmit(now, id, &mut out);
    assert_eq!(any, !out.is_empty());
    out
}

/// Exchanges bytes until both sides are idle, and returns the plaintext that the server peer received.
pub fn carry(client: &mut Broker, now: Instant, id: ConnectionId, peer: &mut Peer) -> Vec<u8> {
    let mut plain = Vec::new();
    loop {
        let up = offered(client, now, id);
        if !up.is_empty() {
            client.handle_transmitted(now, id, up.len());
            plain.extend(peer.input(&up).expect("valid TLS"));
        }
        let down = peer.output();
        if !down.is_empty() {
            client.handle_data(now, id, &down);
        }
        if up.is_empty() && down.is_empty() {
            return plain;
        }
    }
}

pub const CHALLENGE: &[u8] = b"sha256 aB3dEf_gaB3dEf_gaB3dEf_gaB3dEf_gaB3dEf_gaB3\n";

/// Completes both handshakes on a client's connection and returns the server peer.
pub fn ready(client: &mut Broker, now: Instant, id: ConnectionId, world: &World) -> Peer {
    let mut peer = Peer::server(&world.server_config());
    client.handle_connected(now, id);
    assert_eq!(carry(client, now, id, &mut peer), b"");
    let challenge = peer.seal(CHALLENGE);
    client.handle_data(now, id, &challenge);
    assert_eq!(carry(client, now, id, &mut peer), response_to(CHALLENGE));
    peer
}
