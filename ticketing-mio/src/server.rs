//! The mio server, which adds sockets and a clock to the core's [`Server`](ticketing_proto::server::Server).

mod embedded;
mod handle;
mod peers;

use std::fmt;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::ops::Range;
use std::sync::Arc;

use mio::net::TcpListener;
use mio::{Events, Poll, Registry, Token, Waker};
use ticketing_host::server::{Clock, Listening, Prepared, Recorder};
use ticketing_proto::server::{Server as Core, Wire};

use handle::Shared;

pub use embedded::EmbeddedServer;
pub use handle::ServerHandle;
pub use ticketing_host::server::{RecoveredHolds, ServerConfig, StateStore, fresh_tokens};

/// The maximum number of events per poll.
const MAX_EVENTS: usize = 1024;

/// A single-threaded lock server with bound listeners.
///
/// Call [`run`](Self::run) to serve on the current thread, or [`embed`](Self::embed) to use your own event
/// loop.
pub struct Server {
    listeners: Vec<(Wire, TcpListener)>,
    addresses: Vec<SocketAddr>,
    others: Vec<(Wire, SocketAddr)>,
    clock: Clock,
    connections: u32,
    recorder: Option<Recorder>,
    shared: Arc<Shared>,
}

impl Server {
    /// Binds `addresses` and [`ServerConfig::listen`]. Connections wait in the backlog until the server runs.
    ///
    /// Port 0 picks a free port for each address. A hostname is resolved with a blocking lookup, and all its
    /// addresses are bound. IPv6 listeners accept only IPv6, so bind both `[::]` and `0.0.0.0` for dual-stack
    /// service. On Unix, `SO_REUSEADDR` allows an immediate restart. Two servers can never share a port.
    ///
    /// A port other than 0 needs [`ServerConfig::with_record`] or [`ServerConfig::in_memory`].
    ///
    /// # Errors
    /// Fails if no address is given, an address cannot be bound, a limit is 0, a port other than 0 has neither
    /// a record nor `in_memory`, or the OS random source is unavailable.
    pub fn bind(addresses: impl ToSocketAddrs, config: ServerConfig) -> io::Result<Self> {
        let connections = config.limits.connections;
        let Prepared { clock, hub, listening, history, addresses, recorder } =
            config.into_standalone(addresses)?;
        let shared = Arc::new(Shared::new(clock, Core::with_hub(hub), history, addresses));
        let Listening { sockets, addresses, others } = listening;
        let listeners = sockets.into_iter().map(|(wire, socket)| (wire, TcpListener::from_std(socket)));
        Ok(Self { listeners: listeners.collect(), addresses, others, clock, connections, recorder, shared })
    }

    /// Returns the bound addresses of the text protocol, in configuration order.
    #[must_use]
    pub fn local_addrs(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// Returns the bound addresses of the other protocols in [`ServerConfig::listen`].
    #[must_use]
    pub fn other_addrs(&self) -> &[(Wire, SocketAddr)] {
        &self.others
    }

    /// Returns a handle to shut down, reload and inspect the server from any thread.
    #[must_use]
    pub fn handle(&self) -> ServerHandle {
        ServerHandle::new(Arc::clone(&self.shared))
    }

    /// Serves until [`ServerHandle::shut_down`] is called, then drains connections for at most 6 s (`TR-8`).
    ///
    /// # Errors
    /// Returns the OS error if setting up or polling the event loop fails.
    pub fn run(self) -> io::Result<()> {
        self.run_with(|| ())
    }

    /// Like [`run`](Self::run), but calls `on_start` once the server is running. Use it to announce
    /// readiness. No request is handled until `on_start` returns.
    ///
    /// # Errors
    /// Returns the OS error if setting up or polling the event loop fails.
    pub fn run_with(self, on_start: impl FnOnce()) -> io::Result<()> {
        let mut poll = Poll::new()?;
        let waker = Arc::new(Waker::new(poll.registry(), Token(0))?);
        let mut server = self.embed(poll.registry(), 1..usize::MAX, waker)?;
        let mut events = Events::with_capacity(MAX_EVENTS);
        on_start();
        loop {
            server.turn();
            if server.is_over() {
                return Ok(());
            }
            match poll.poll(&mut events, server.next_timeout()) {
                Err(error) if error.kind() != io::ErrorKind::Interrupted => return Err(error),
                _ => events.iter().for_each(|event| server.handle_event(event)),
            }
        }
    }

    /// Attaches the server to your event loop.
    ///
    /// The server registers its sockets with `registry` and needs exclusive use of `tokens`: one token per
    /// listener, plus the connection limit. `waker` must be the waker of the same `Poll`, with a token
    /// outside the range.
    ///
    /// # Errors
    /// Returns `InvalidInput` for too few tokens, or an OS error.
    pub fn embed(
        self,
        registry: &Registry,
        tokens: Range<usize>,
        waker: Arc<Waker>,
    ) -> io::Result<EmbeddedServer> {
        let needed = self.listeners.len().saturating_add(self.connections as usize);
        if tokens.len() < needed {
            let message = format!("{needed} mio tokens are needed, and the range has {}", tokens.len());
            return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
        }
        EmbeddedServer::new(self, registry, tokens, waker)
    }
}

impl fmt::Debug for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Server").field("addresses", &self.addresses).finish_non_exhaustive()
    }
}
