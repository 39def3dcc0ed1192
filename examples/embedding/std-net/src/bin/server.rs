//! A durable server on `std::net`, with one thread and one file.
//!
//! ```console
//! $ STATE_DIR=/var/lib/locks cargo run --bin std-server -- 127.0.0.1:5225 SECRET-FILE
//! ```
//!
//! The state directory must exist. The server shuts down gracefully when it reads a line or EOF from stdin, and
//! then keeps its holds across the restart. Killing it is safe too.

use std::collections::BTreeMap;
use std::error::Error;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use embedding_common::{
    ACCEPT_PAUSE, configure_accepted, fit_to_descriptors, random, reset_at_close, server_arguments,
    server_config,
};
use rustix::event::{PollFd, PollFlags, poll};
use ticketing_proto::id::ConnectionId;
use ticketing_proto::limits::{Limits, READ_BUFFER_LEN};
use ticketing_proto::server::{CloseReason, Hub, Server, ServerEvent, StoreResult, Stored};
use ticketing_proto::time::Instant;

/// The most consecutive reads or accepts on one socket, for fairness.
const ROUNDS: usize = 16;

fn main() -> Result<(), Box<dyn Error>> {
    let (address, secret) = server_arguments()?;
    let directory =
        PathBuf::from(std::env::var_os("STATE_DIR").ok_or("set STATE_DIR to the state directory")?);
    // Two servers on one state would grant the same locks.
    let lock = File::open(&directory)?;
    lock.try_lock().map_err(|error| format!("cannot lock STATE_DIR: {error}"))?;

    let limits = fit_to_descriptors(Limits::default())?;
    let mut hub = Hub::new(now(), server_config(secret, limits))?;
    match fs::read(directory.join("state")) {
        Ok(bytes) => hub.restore(now(), Stored::Snapshot(&bytes))?,
        Err(error) if error.kind() == ErrorKind::NotFound => hub.restore(now(), Stored::Nothing)?,
        Err(error) => return Err(error.into()),
    }

    let listener = TcpListener::bind(address)?;
    listener.set_nonblocking(true)?;
    println!("ready on {}", listener.local_addr()?);
    let mut node = Node {
        server: Server::with_hub(hub),
        listener: Some(listener),
        paused_until: None,
        peers: BTreeMap::new(),
    };
    loop {
        if let Some(event) = node.server.poll_event() {
            match event {
                ServerEvent::Transmit(id) => node.write(id),
                ServerEvent::ShutdownWrite(id) => node.shut_down_write(id),
                // Retry I/O first, so that a pause of this process does not time out a client (FR-6, AD-6).
                ServerEvent::Overdue(id) => {
                    node.exchange(id);
                    node.server.handle_overdue(now(), id);
                }
                ServerEvent::Close { connection, reason } => node.close(connection, reason),
                _ => {}
            }
        } else if let Some(store) = node.server.change(now(), Hub::poll_store) {
            let saved = save(&directory, store.bytes())
                .inspect_err(|error| eprintln!("cannot save the state: {error}"));
            let result = if saved.is_ok() { StoreResult::Durable } else { StoreResult::Failed };
            node.server.change(now(), |hub| hub.handle_stored(now(), store, result));
        } else if node.listener.is_none() && node.server.is_drained() {
            return Ok(());
        } else {
            node.wait()?;
        }
    }
}

/// Replaces the state file atomically and durably. A busy server would do this on another thread.
fn save(directory: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = directory.join("state.new");
    let mut file = File::options().write(true).create(true).truncate(true).mode(0o600).open(&temporary)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(temporary, directory.join("state"))?;
    File::open(directory)?.sync_all()
}

fn now() -> Instant {
    static START: LazyLock<std::time::Instant> = LazyLock::new(std::time::Instant::now);
    Instant::from_origin(START.elapsed())
}

struct Node {
    server: Server,
    /// `None` once the shutdown begins.
    listener: Option<TcpListener>,
    /// The end of the pause after a failed accept.
    paused_until: Option<Instant>,
    peers: BTreeMap<ConnectionId, Peer>,
}

struct Peer {
    stream: TcpStream,
    /// Whether output is waiting for the socket.
    is_blocked: bool,
}

enum Source {
    Listener,
    Console,
    Peer(ConnectionId),
}

impl Node {
    /// Waits for I/O or the next timeout, and passes it to the server.
    fn wait(&mut self) -> Result<(), Box<dyn Error>> {
        let console = io::stdin();
        let mut watched = Vec::new();
        self.paused_until.take_if(|until| *until <= now());
        if let Some(listener) = &self.listener {
            if self.paused_until.is_none() {
                watched.push((Source::Listener, PollFd::new(listener, PollFlags::IN)));
            }
            watched.push((Source::Console, PollFd::new(&console, PollFlags::IN)));
        }
        for (&id, peer) in &self.peers {
            let mut interest = PollFlags::empty();
            interest.set(PollFlags::IN, self.server.wants_read(id));
            interest.set(PollFlags::OUT, peer.is_blocked);
            if !interest.is_empty() {
                watched.push((Source::Peer(id), PollFd::new(&peer.stream, interest)));
            }
        }
        let (sources, mut fds): (Vec<_>, Vec<_>) = watched.into_iter().unzip();
        let deadline = self.server.poll_timeout().into_iter().chain(self.paused_until).min();
        let timeout = deadline.map(|at| at.saturating_since(now()).try_into()).transpose()?;
        rustix::io::retry_on_intr(|| poll(&mut fds, timeout.as_ref()))?;
        let ready = sources.into_iter().zip(fds).filter(|(_, fd)| !fd.revents().is_empty());
        let ready: Vec<Source> = ready.map(|(source, _)| source).collect();
        for source in ready {
            match source {
                Source::Listener => self.accept(),
                Source::Console => {
                    self.listener = None;
                    self.server.shut_down(now());
                }
                Source::Peer(id) => self.exchange(id),
            }
        }
        if self.server.poll_timeout().is_some_and(|at| at <= now()) {
            self.server.handle_timeout(now());
        }
        Ok(())
    }

    fn shut_down_write(&self, id: ConnectionId) {
        // The read side reports how the connection closed.
        self.peers.get(&id).map(|peer| peer.stream.shutdown(Shutdown::Write));
    }

    fn close(&mut self, id: ConnectionId, reason: CloseReason) {
        if let Some(peer) = self.peers.remove(&id)
            && reason == CloseReason::WriteStalled
        {
            reset_at_close(&peer.stream);
        }
    }

    fn accept(&mut self) {
        let Some(listener) = &self.listener else { return };
        for accepted in listener.incoming().take(ROUNDS) {
            let stream = match accepted {
                Ok(stream) => stream,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return,
                Err(error) => {
                    eprintln!("cannot accept a connection: {error}");
                    self.paused_until = Some(now() + ACCEPT_PAUSE);
                    return;
                }
            };
            // Close a rejected connection without a response (AD-4).
            if stream.set_nonblocking(true).and_then(|()| configure_accepted(&stream)).is_ok()
                && let Ok(id) = self.server.accept(now(), random())
            {
                self.peers.insert(id, Peer { stream, is_blocked: false });
            }
        }
    }

    fn exchange(&mut self, id: ConnectionId) {
        self.write(id);
        self.read(id);
    }

    fn read(&mut self, id: ConnectionId) {
        let Some(peer) = self.peers.get_mut(&id) else { return };
        let mut buffer = [0; READ_BUFFER_LEN];
        for _ in 0..ROUNDS {
            if !self.server.wants_read(id) {
                return;
            }
            match peer.stream.read(&mut buffer) {
                Ok(0) => self.server.handle_eof(now(), id),
                Ok(len) => self.server.handle_data(now(), id, &buffer[..len]),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return,
                Err(_) => self.server.handle_disconnected(now(), id),
            }
        }
    }

    /// Writes until the socket is full. Reports a failed write as 0 bytes, so that its grants are revoked (OP-7).
    fn write(&mut self, id: ConnectionId) {
        let Some(peer) = self.peers.get_mut(&id) else { return };
        peer.is_blocked = false;
        let mut batch = Vec::new();
        while !peer.is_blocked && self.server.poll_transmit(id, &mut batch) {
            let written = peer.stream.write(&batch);
            batch.clear();
            self.server.handle_transmitted(now(), id, *written.as_ref().unwrap_or(&0));
            match written {
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => peer.is_blocked = true,
                Err(_) => self.server.handle_disconnected(now(), id),
            }
        }
    }
}
