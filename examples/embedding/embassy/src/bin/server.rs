//! A server on Embassy. One task drives a [`Server`] and all its connections.
//!
//! ```console
//! $ cargo run --bin embassy-server -- 127.0.0.1:5225 SECRET-FILE
//! ```
//!
//! The server uses limits sized for a small device. It shuts down gracefully when it reads a line or EOF from
//! stdin.

use std::collections::BTreeMap;
use std::error::Error;
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::Shutdown;
use std::process::exit;

use embassy_executor::Spawner;
use embedding_common::{
    ACCEPT_PAUSE, configure_accepted, fit_to_descriptors, random, reset_at_close, server_arguments,
    server_config,
};
use embedding_embassy::{Input, Network, now};
use mio::net::{TcpListener, TcpStream};
use ticketing_proto::id::ConnectionId;
use ticketing_proto::limits::{Limits, READ_BUFFER_LEN};
use ticketing_proto::server::{CloseReason, Server, ServerEvent};
use ticketing_proto::time::Instant;

const LIMITS: Limits = Limits {
    connections: 250,
    unauthenticated: 80,
    keys: 400,
    acquires: 400,
    waiters: 1000,
    waiters_per_key: 120,
    acquires_per_connection: 40,
};
/// The listener's socket ID. Connection IDs start at 1.
const LISTENER: u64 = 0;
/// Maximum consecutive reads or accepts on one socket, for fairness.
const ROUNDS: usize = 16;

struct Node {
    server: Server,
    network: Network,
    /// `None` once shutdown begins.
    listener: Option<TcpListener>,
    /// The end of the pause after a failed accept.
    paused_until: Option<Instant>,
    streams: BTreeMap<ConnectionId, TcpStream>,
    batch: Vec<u8>,
}

impl Node {
    fn handle_input(&mut self, input: &Input) {
        match *input {
            Input::Ready(LISTENER) if self.paused_until.is_some() => {}
            Input::Ready(LISTENER) => self.accept(),
            Input::Ready(number) => {
                self.read(ConnectionId::new(number));
                self.write(ConnectionId::new(number));
            }
            Input::Console(_) => {
                self.listener = None;
                self.server.shut_down(now());
            }
            Input::Connected(..) => {}
        }
    }

    fn accept(&mut self) {
        let Some(listener) = &self.listener else { return };
        for _ in 0..ROUNDS {
            let mut stream = match listener.accept() {
                Ok((stream, _)) => stream,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return,
                Err(error) => {
                    eprintln!("cannot accept a connection: {error}");
                    self.paused_until = Some(now() + ACCEPT_PAUSE);
                    return;
                }
            };
            // Close a rejected connection without a response (AD-4).
            if configure_accepted(&stream).is_ok()
                && let Ok(id) = self.server.accept(now(), random())
            {
                match self.network.watch(id.value(), &mut stream) {
                    Ok(()) => _ = self.streams.insert(id, stream),
                    Err(_) => self.server.handle_disconnected(now(), id),
                }
            }
        }
        self.network.raise(Input::Ready(LISTENER));
    }

    /// Passes received bytes to the server unless reading is paused.
    fn read(&mut self, id: ConnectionId) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        let mut buffer = [0; READ_BUFFER_LEN];
        for _ in 0..ROUNDS {
            if !self.server.wants_read(id) {
                return;
            }
            match stream.read(&mut buffer) {
                Ok(0) => return self.server.handle_eof(now(), id),
                Ok(len) => self.server.handle_data(now(), id, &buffer[..len]),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(_) => return self.server.handle_disconnected(now(), id),
            }
        }
        self.network.raise(Input::Ready(id.value()));
    }

    /// Writes pending output until the socket would block, and reports the exact byte count to the server.
    fn write(&mut self, id: ConnectionId) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        loop {
            self.batch.clear();
            if !self.server.poll_transmit(id, &mut self.batch) {
                return;
            }
            let written = stream.write(&self.batch);
            self.server.handle_transmitted(now(), id, *written.as_ref().unwrap_or(&0));
            match written {
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => return,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(_) => return self.server.handle_disconnected(now(), id),
            }
        }
    }

    fn handle_event(&mut self, event: ServerEvent) {
        match event {
            ServerEvent::Transmit(id) => self.write(id),
            ServerEvent::ResumeRead(id) => self.read(id),
            // `read` checks for a pause before every read.
            ServerEvent::PauseRead(_) => {}
            ServerEvent::ShutdownWrite(id) => {
                // The read side reports how the connection closed.
                self.streams.get(&id).map(|stream| stream.shutdown(Shutdown::Write));
            }
            // Retry I/O first, so that a pause of this process does not time out a peer (FR-6, AD-6) and input
            // received before a shutdown is processed (TR-8).
            ServerEvent::Overdue(id) => {
                self.write(id);
                self.read(id);
                self.server.handle_overdue(now(), id);
            }
            ServerEvent::Close { connection, reason } => {
                if let Some(stream) = self.streams.remove(&connection)
                    && reason == CloseReason::WriteStalled
                {
                    reset_at_close(&stream);
                }
            }
            _ => {}
        }
    }
}

async fn serve() -> Result<(), Box<dyn Error>> {
    let (address, secret) = server_arguments()?;
    let network = Network::start()?;
    let mut listener = TcpListener::bind(address.parse()?)?;
    println!("ready on {}", listener.local_addr()?);
    network.watch(LISTENER, &mut listener)?;
    let mut server = Server::new(now(), server_config(secret, fit_to_descriptors(LIMITS)?))?;
    server.change(now(), |hub| hub.offer_extension(true));
    let streams = BTreeMap::new();
    let batch = Vec::new();
    let mut node = Node { server, network, listener: Some(listener), paused_until: None, streams, batch };
    while node.listener.is_some() || !node.server.is_drained() {
        let deadline = node.server.poll_timeout().into_iter().chain(node.paused_until).min();
        let inputs = node.network.wait(deadline).await;
        inputs.iter().for_each(|input| node.handle_input(input));
        if node.paused_until.take_if(|until| *until <= now()).is_some() {
            node.accept();
        }
        if node.server.poll_timeout().is_some_and(|deadline| deadline <= now()) {
            node.server.handle_timeout(now());
        }
        while let Some(event) = node.server.poll_event() {
            node.handle_event(event);
        }
    }
    Ok(())
}

#[embassy_executor::main]
async fn main(_spawner: Spawner) {
    if let Err(error) = serve().await {
        eprintln!("{error}");
        exit(1);
    }
    // The executor never returns, so exit explicitly.
    exit(0);
}
