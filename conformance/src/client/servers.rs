//! Scripted servers. They send a configured greeting and record requests; the case sends the replies.

mod batches;

use std::io::{self, Read as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use super::http::Message;
use super::socket::{Security, Socket};
use super::timeline::{AcquireFrame, Event, ExtendedFrame, HttpRequest, Peer, ReleaseFrame, Timeline};
use crate::detached;
use crate::transcript::{Transcript, readable};
use crate::wire::layout::{EXTENDED_REPLIES, EXTENDED_REQUESTS};
use crate::wire::v3::Frame;
use crate::wire::{self, Decoder, Message as _, Reply, Request, extended};

/// A node's behavior on a new connection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Greeting {
    /// Sends a challenge.
    Challenge,
    /// Sends a challenge that offers these features (`XN-1`).
    Offer(u16),
    /// Sends nothing. The case may call [`Servers::greet`] later.
    Silence,
    /// Sends these bytes.
    Bytes(Vec<u8>),
    /// Closes the connection.
    Close,
    /// Sends a challenge. After the response, sends these bytes and closes.
    CloseWith(Vec<u8>),
    /// Sends nothing, and reads HTTP requests instead of frames.
    Http,
}

/// The nodes of one case, and all connections to them.
pub(super) struct Servers {
    shared: Arc<Shared>,
    nodes: Vec<SocketAddr>,
}

struct Shared {
    timeline: Arc<Timeline>,
    transcript: Transcript,
    secret: Vec<u8>,
    state: Mutex<State>,
    is_stopped: AtomicBool,
}

#[derive(Default)]
struct State {
    /// Indexed by node.
    greetings: Vec<Greeting>,
    connections: Vec<Connection>,
    nonces: u64,
    batches: batches::Batches,
}

struct Connection {
    peer: Peer,
    stream: Socket,
    nonce: Vec<u8>,
    answers_pings: bool,
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn send_text(&self, peer: Peer, text: &str, meaning: String) {
        self.transcript.sent(&peer.to_string(), &[], meaning);
        if let Some(connection) = self.lock().connections.iter().find(|it| it.peer == peer) {
            connection.stream.clone().send(text.as_bytes());
        }
    }
}

impl Servers {
    /// Creates an empty set of nodes that expect `secret`.
    pub(super) fn new(timeline: &Arc<Timeline>, transcript: &Transcript, secret: &[u8]) -> Self {
        let shared = Shared {
            timeline: Arc::clone(timeline),
            transcript: transcript.clone(),
            secret: secret.to_vec(),
            state: Mutex::default(),
            is_stopped: AtomicBool::new(false),
        };
        Self { shared: Arc::new(shared), nodes: Vec::new() }
    }

    /// Starts a node on a loopback port and returns its address.
    pub(super) fn add(&mut self, greeting: Greeting, security: Security) -> io::Result<SocketAddr> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let address = listener.local_addr()?;
        let node = self.nodes.len();
        self.nodes.push(address);
        self.shared.lock().greetings.push(greeting);
        let shared = Arc::clone(&self.shared);
        detached::spawn(move || accept(&shared, node, &listener, &security));
        Ok(address)
    }

    /// Returns a node's `host:port`.
    pub(super) fn address(&self, node: usize) -> String {
        self.nodes[node].to_string()
    }

    /// Sets a node's greeting for future connections.
    pub(super) fn set_greeting(&self, node: usize, greeting: Greeting) {
        self.shared.lock().greetings[node] = greeting;
    }

    /// Like [`set_greeting`](Self::set_greeting), and returns the connections that got an earlier greeting.
    pub(super) fn switch_greeting(&self, node: usize, greeting: Greeting) -> Vec<Peer> {
        let mut state = self.shared.lock();
        state.greetings[node] = greeting;
        state.connections.iter().map(|connection| connection.peer).filter(|peer| peer.node == node).collect()
    }

    /// Sends the challenge on a connection that got [`Greeting::Silence`].
    pub(super) fn greet(&self, peer: Peer) {
        challenge(&self.shared, peer, "");
    }

    /// Stops answering the pings on a connection (`XF-4`).
    pub(super) fn ignore_pings(&self, peer: Peer) {
        self.shared.transcript.event(&peer.to_string(), "stops answering pings");
        if let Some(connection) = self.shared.lock().connections.iter_mut().find(|it| it.peer == peer) {
            connection.answers_pings = false;
        }
    }

    /// Sends a reply.
    pub(super) fn reply(&self, peer: Peer, reply: &Reply) {
        self.send(peer, &reply.encode(), reply.to_string());
    }

    /// Sends arbitrary bytes.
    pub(super) fn send(&self, peer: Peer, bytes: &[u8], meaning: impl Into<String>) {
        send(&self.shared, peer, bytes, meaning.into());
    }

    /// Sends HTTP, which the transcript shows by its `meaning` alone.
    pub(super) fn send_text(&self, peer: Peer, text: &str, meaning: impl Into<String>) {
        self.shared.send_text(peer, text, meaning.into());
    }

    /// Closes a connection gracefully: shuts down writing and keeps reading (`TR-9`).
    pub(super) fn close(&self, peer: Peer) {
        self.shared.transcript.event(&peer.to_string(), "closed by the server");
        self.with(peer, Socket::half_close);
    }

    /// Half-closes the transport without a TLS `close_notify` (`TR-12`).
    pub(super) fn close_without_notify(&self, peer: Peer) {
        self.shared.transcript.event(&peer.to_string(), "closed by the server without close_notify");
        self.with(peer, Socket::close_without_notify);
    }

    /// Resets a connection.
    pub(super) fn reset(&self, peer: Peer) {
        self.shared.transcript.event(&peer.to_string(), "reset by the server");
        self.with(peer, Socket::reset);
        self.shared.lock().connections.retain(|connection| connection.peer != peer);
    }

    fn with(&self, peer: Peer, act: impl FnOnce(&Socket)) {
        if let Some(connection) = self.shared.lock().connections.iter().find(|it| it.peer == peer) {
            act(&connection.stream);
        }
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        self.shared.is_stopped.store(true, Ordering::Release);
        for node in &self.nodes {
            // Wake the node's thread, which is blocked in `accept`.
            _ = TcpStream::connect(node);
        }
        for connection in self.shared.lock().connections.drain(..) {
            connection.stream.end();
        }
    }
}

fn accept(shared: &Arc<Shared>, node: usize, listener: &TcpListener, security: &Security) {
    for number in 1.. {
        let Ok((stream, _)) = listener.accept() else { return };
        if shared.is_stopped.load(Ordering::Acquire) {
            return;
        }
        let at = Instant::now();
        let peer = Peer { node, number };
        // `TCP_NODELAY` affects only latency, so a failure is harmless.
        _ = stream.set_nodelay(true);
        let Ok(stream) = security.secure(stream) else { return };
        let reading = stream.clone();
        let greeting = {
            let mut state = shared.lock();
            state.connections.push(Connection { peer, stream, nonce: Vec::new(), answers_pings: true });
            state.greetings[node].clone()
        };
        shared.transcript.event(&peer.to_string(), "connected");
        shared.timeline.add(at, Event::Connected(peer));
        let last_bytes = match greeting {
            Greeting::Challenge => {
                challenge(shared, peer, "");
                None
            }
            Greeting::Offer(features) => {
                challenge(shared, peer, &format!("{}{}", extended::OFFER, extended::mask(features)));
                None
            }
            Greeting::Silence => None,
            Greeting::Http => {
                let shared = Arc::clone(shared);
                detached::spawn(move || read_http(&shared, peer, reading));
                continue;
            }
            Greeting::Bytes(bytes) => {
                send(shared, peer, &bytes, "a greeting".to_owned());
                None
            }
            Greeting::Close => {
                shared.transcript.event(&peer.to_string(), "closed by the server");
                reading.end();
                None
            }
            Greeting::CloseWith(bytes) => {
                challenge(shared, peer, "");
                Some(bytes)
            }
        };
        let shared = Arc::clone(shared);
        detached::spawn(move || read(&shared, peer, reading, last_bytes.as_deref()));
    }
}

/// Sends a challenge with a nonce that starts with `offer` and is unique within the case.
fn challenge(shared: &Shared, peer: Peer, offer: &str) {
    let nonce = {
        let mut state = shared.lock();
        state.nonces += 1;
        let nonce = format!("{offer}{:01$}", state.nonces, 43 - offer.len()).into_bytes();
        if let Some(connection) = state.connections.iter_mut().find(|it| it.peer == peer) {
            connection.nonce.clone_from(&nonce);
        }
        nonce
    };
    send(shared, peer, &[b"sha256 ", &nonce[..], b"\n"].concat(), "the challenge".to_owned());
}

fn send(shared: &Shared, peer: Peer, bytes: &[u8], meaning: String) {
    let stream = {
        let state = shared.lock();
        let connection = state.connections.iter().find(|it| it.peer == peer);
        connection.map(|connection| connection.stream.clone())
    };
    shared.transcript.sent(&peer.to_string(), bytes, meaning);
    // The reader thread detects a disconnected client.
    if let Some(stream) = stream {
        stream.send(bytes);
    }
}

/// The first byte of a TLS handshake record. No handshake line or frame starts with it.
const TLS_HANDSHAKE: u8 = 0x16;

fn read(shared: &Shared, peer: Peer, mut stream: Socket, last_bytes: Option<&[u8]>) {
    let who = peer.to_string();
    let mut decoder = Decoder::default();
    let mut has_responded = false;
    let mut is_extended = false;
    let mut speaks_tls = false;
    let mut buffer = [0; 4096];
    loop {
        let len = stream.read(&mut buffer).unwrap_or(0);
        let at = Instant::now();
        if len == 0 {
            shared.transcript.event(&who, "EOF from the client");
            return shared.timeline.add(at, Event::Eof(peer));
        }
        if !has_responded && decoder.rest().is_empty() && buffer[0] == TLS_HANDSHAKE {
            shared.transcript.event(&who, "TLS handshake on a plaintext port");
            speaks_tls = true;
        }
        if speaks_tls {
            continue;
        }
        decoder.push(&buffer[..len]);
        if !has_responded {
            match decoder.line() {
                None => continue,
                Some(Ok(line)) => {
                    has_responded = true;
                    is_extended = receive_response(shared, peer, at, line);
                    if let Some(last_bytes) = last_bytes {
                        send(shared, peer, last_bytes, readable(last_bytes));
                        stream.half_close();
                    }
                }
                Some(Err(error)) => return receive_malformed(shared, peer, at, decoder.rest(), &error),
            }
        }
        if is_extended {
            while let Some((frame, len)) = Frame::decode(decoder.rest()) {
                receive_extended(shared, peer, at, &frame, &decoder.take(len).unwrap_or_default());
            }
            continue;
        }
        while let Some(next) = decoder.message::<Request>() {
            match next {
                Ok((request, bytes)) => {
                    shared.transcript.received(at, &who, &bytes, request.to_string());
                    match request {
                        // A client may probe at any time (`CC-7`), so cases never see probes.
                        Request::Release { token: 0, key } if key == b"probe" => {
                            let reply = Reply::NotHeld { token: 0, key };
                            send(shared, peer, &reply.encode(), reply.to_string());
                        }
                        request => shared.timeline.add(at, receive(peer, at, request)),
                    }
                }
                Err(error) => return receive_malformed(shared, peer, at, decoder.rest(), &error),
            }
        }
    }
}

fn read_http(shared: &Arc<Shared>, peer: Peer, mut stream: Socket) {
    let who = peer.to_string();
    let mut received = Vec::new();
    let mut buffer = [0; 4096];
    while let Ok(len @ 1..) = stream.read(&mut buffer) {
        let at = Instant::now();
        received.extend_from_slice(&buffer[..len]);
        loop {
            match Message::take_from(&mut received) {
                Ok(None) => break,
                Ok(Some(Message::Batch(requests))) => batches::receive(shared, peer, at, requests),
                Ok(Some(Message::Single(request))) => {
                    shared.transcript.received(at, &who, &[], &request.text);
                    shared.timeline.add(at, Event::Http(HttpRequest { peer, at, request, part: None }));
                }
                Err(what) => {
                    shared.transcript.received(at, &who, &received, &what);
                    return shared.timeline.add(at, Event::Malformed { peer, what });
                }
            }
        }
    }
    shared.transcript.event(&who, "EOF from the client");
    shared.timeline.add(Instant::now(), Event::Eof(peer));
}

/// Records a handshake line, and returns whether it selects the extension.
fn receive_response(shared: &Shared, peer: Peer, at: Instant, line: Vec<u8>) -> bool {
    let nonce = {
        let state = shared.lock();
        let connection = state.connections.iter().find(|it| it.peer == peer);
        connection.map_or_default(|connection| connection.nonce.clone())
    };
    let space = line.iter().position(|&byte| byte == b' ').filter(|_| extended::offered(&nonce) != 0);
    let response = &line[..space.unwrap_or(line.len())];
    let is_correct = !nonce.is_empty() && response == wire::response(&shared.secret, &nonce).as_bytes();
    let meaning = if is_correct { "the correct response" } else { "an incorrect response" };
    shared.transcript.received(at, &peer.to_string(), &line, meaning);
    if is_correct {
        shared.transcript.authenticated(&peer.to_string());
    }
    shared.timeline.add(at, Event::Responded { peer, line, is_correct });
    space.is_some()
}

fn receive_extended(shared: &Shared, peer: Peer, at: Instant, frame: &Frame, bytes: &[u8]) {
    shared.transcript.received(at, &peer.to_string(), bytes, EXTENDED_REQUESTS.describe(frame));
    match extended::Request::decode(frame) {
        // A client may ping at any time (`XF-4`), so cases never see pings.
        Some(ping) if ping.op == b'P' => {
            let answers = shared.lock().connections.iter().any(|it| it.peer == peer && it.answers_pings);
            if answers {
                send(shared, peer, bytes, EXTENDED_REPLIES.describe(frame));
            }
        }
        Some(request) => {
            let frame = ExtendedFrame { peer, at, request: request.into(), frame: frame.clone().into() };
            shared.timeline.add(at, Event::Extended(frame));
        }
        None => shared.timeline.add(at, Event::Malformed { peer, what: EXTENDED_REQUESTS.describe(frame) }),
    }
}

fn receive_malformed(shared: &Shared, peer: Peer, at: Instant, bytes: &[u8], error: &wire::Malformed) {
    shared.transcript.received(at, &peer.to_string(), bytes, error.to_string());
    shared.timeline.add(at, Event::Malformed { peer, what: error.to_string() });
}

fn receive(peer: Peer, at: Instant, request: Request) -> Event {
    match request {
        Request::Acquire { wait, lease, owner, key } => {
            Event::Acquire(AcquireFrame { peer, at, wait, lease, owner, key })
        }
        Request::Release { token, key } => Event::Release(ReleaseFrame { peer, at, token, key }),
    }
}
