//! A common interface to each adapter's server, in each of its execution modes.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use mio::{Events, Poll, Token as MioToken, Waker};
use ticketing_host::server::{ServerAdmin, ServerConfig, fresh_tokens};
use ticketing_proto::id::Token;
use ticketing_proto::limits::Limits;
use ticketing_proto::lock::{TokenRange, Usage};
use ticketing_proto::server::{Credentials, NotReady, Statistics, Wire};
use ticketing_proto::tls::ServerTls;
use ticketing_proto::wire::auth::Secret;
use tokio::runtime::Builder;

use crate::adapter::Adapter;
use crate::peer::Peer;

/// An execution mode of a server.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Flavour {
    /// Tokio's current-thread runtime.
    CurrentThread,
    /// Tokio's multi-threaded runtime.
    MultiThread,
    /// Mio with the server's built-in event loop.
    OwnLoop,
    /// Mio embedded in an application's event loop.
    Embedded,
    /// `block_on` for the server's future, and async-std's or smol's executor for its tasks.
    AsyncStd,
}

impl Adapter {
    /// Returns the mode that most applications use.
    pub const fn default_flavour(self) -> Flavour {
        match self {
            Self::Tokio => Flavour::MultiThread,
            Self::Mio => Flavour::OwnLoop,
            Self::AsyncStd => Flavour::AsyncStd,
        }
    }

    /// Returns all of the adapter's modes, cheapest first.
    pub const fn flavours(self) -> &'static [Flavour] {
        match self {
            Self::Tokio => &[Flavour::CurrentThread, Flavour::MultiThread],
            Self::Mio => &[Flavour::OwnLoop, Flavour::Embedded],
            Self::AsyncStd => &[Flavour::AsyncStd],
        }
    }
}

/// A server that is bound but not yet serving.
pub struct Prepared {
    pub addresses: Vec<SocketAddr>,
    pub others: Vec<(Wire, SocketAddr)>,
    pub handle: ServerHandle,
    pub serve: Box<dyn FnOnce() -> io::Result<()> + Send>,
}

impl Flavour {
    pub fn prepare(self, addresses: &[SocketAddr], config: ServerConfig) -> io::Result<Prepared> {
        match self {
            Self::CurrentThread => on_tokio(Builder::new_current_thread(), addresses, config),
            Self::MultiThread => on_tokio(Builder::new_multi_thread(), addresses, config),
            Self::OwnLoop | Self::Embedded => {
                let server = ticketing_mio::Server::bind(addresses, config)?;
                Ok(Prepared {
                    addresses: server.local_addrs().to_vec(),
                    others: server.other_addrs().to_vec(),
                    handle: ServerHandle::Mio(server.handle()),
                    serve: match self {
                        Self::Embedded => Box::new(|| serve_embedded(server)),
                        _ => Box::new(|| server.run()),
                    },
                })
            }
            Self::AsyncStd => {
                let server = async_io::block_on(ticketing_async_std::Server::bind(addresses, config))?;
                Ok(Prepared {
                    addresses: server.local_addrs().to_vec(),
                    others: server.other_addrs().to_vec(),
                    handle: ServerHandle::Host(server.handle()),
                    serve: Box::new(move || async_io::block_on(server.serve())),
                })
            }
        }
    }
}

fn on_tokio(mut runtime: Builder, addresses: &[SocketAddr], config: ServerConfig) -> io::Result<Prepared> {
    let runtime = runtime.worker_threads(2).enable_all().build()?;
    let server = runtime.block_on(ticketing_tokio::Server::bind(addresses, config))?;
    Ok(Prepared {
        addresses: server.local_addrs().to_vec(),
        others: server.other_addrs().to_vec(),
        handle: ServerHandle::Host(server.handle()),
        serve: Box::new(move || runtime.block_on(server.serve())),
    })
}

/// Runs the server in an external loop, deliberately with a small event buffer and redundant turns.
fn serve_embedded(server: ticketing_mio::Server) -> io::Result<()> {
    let mut poll = Poll::new()?;
    let waker = Arc::new(Waker::new(poll.registry(), MioToken(3))?);
    let mut server = server.embed(poll.registry(), 10..20_000, waker)?;
    let mut events = Events::with_capacity(8);
    while !server.is_over() {
        match poll.poll(&mut events, server.next_timeout()) {
            Err(error) if error.kind() != io::ErrorKind::Interrupted => return Err(error),
            _ => {}
        }
        events.iter().for_each(|event| server.handle_event(event));
        server.turn();
        server.turn();
    }
    Ok(())
}

/// The handle of a running server.
#[derive(Clone, Debug)]
pub enum ServerHandle {
    Host(ticketing_host::server::ServerHandle),
    Mio(ticketing_mio::ServerHandle),
}

macro_rules! with_each {
    ($of:expr, $handle:ident => $act:expr) => {
        match $of {
            ServerHandle::Host($handle) => $act,
            ServerHandle::Mio($handle) => $act,
        }
    };
}

impl ServerHandle {
    pub fn shut_down(&self) {
        with_each!(self, handle => handle.shut_down());
    }

    pub fn reload(&self, tls: Option<ServerTls>, secret: Secret) {
        with_each!(self, handle => handle.reload(tls, secret));
    }

    pub fn reload_credentials(&self, tls: Option<ServerTls>, secret: Secret, named: Option<Credentials>) {
        with_each!(self, handle => handle.reload_credentials(tls, secret, named));
    }

    pub fn usage(&self) -> Usage {
        with_each!(self, handle => handle.usage())
    }

    pub fn connections(&self) -> usize {
        with_each!(self, handle => handle.connections())
    }

    pub fn statistics(&self) -> Statistics {
        with_each!(self, handle => handle.statistics())
    }

    pub fn readiness(&self) -> Result<(), NotReady> {
        with_each!(self, handle => handle.readiness())
    }

    pub fn admin(&self) -> Arc<dyn ServerAdmin> {
        with_each!(self, handle => handle.admin())
    }
}

/// Returns a configuration for any port, with no secret and fresh tokens.
pub fn config() -> ServerConfig {
    // A client repeats its releases after its test has ended, and the next server may get the same port. If that server
    // issued the same tokens, such a release would end the hold of another test.
    ServerConfig::new(Secret::default(), fresh_tokens().unwrap()).in_memory()
}

/// Returns [`config`] with tokens that start at 1, for a test that spells them out.
pub fn from_token_one() -> ServerConfig {
    let tokens = TokenRange { next: Token::new(1).unwrap(), last: Token::new(u64::MAX).unwrap() };
    ServerConfig::new(Secret::default(), tokens).in_memory()
}

/// Returns [`config`] with its limits changed by `edit`.
pub fn limited(edit: impl FnOnce(&mut Limits)) -> ServerConfig {
    let mut config = config();
    edit(&mut config.limits);
    config
}

/// A server on its own thread, shut down on drop.
#[derive(Debug)]
pub struct Running {
    pub addresses: Vec<SocketAddr>,
    others: Vec<(Wire, SocketAddr)>,
    pub handle: ServerHandle,
    thread: Option<JoinHandle<io::Result<()>>>,
}

const ANY_PORT: &[SocketAddr] =
    &[SocketAddr::V4(std::net::SocketAddrV4::new(std::net::Ipv4Addr::LOCALHOST, 0))];

impl Running {
    /// Starts a server with the default configuration.
    pub fn start(adapter: Adapter) -> Self {
        Self::with(adapter, config())
    }

    pub fn with(adapter: Adapter, config: ServerConfig) -> Self {
        Self::on(adapter.flavours()[0], ANY_PORT, config).unwrap()
    }

    /// Starts one server in each of the adapter's modes.
    pub fn of_each_flavour(adapter: Adapter, config: impl Fn() -> ServerConfig) -> Vec<Self> {
        let start = |&flavour: &Flavour| Self::on(flavour, ANY_PORT, config()).unwrap();
        adapter.flavours().iter().map(start).collect()
    }

    pub fn on(flavour: Flavour, addresses: &[SocketAddr], config: ServerConfig) -> io::Result<Self> {
        let Prepared { addresses, others, handle, serve } = flavour.prepare(addresses, config)?;
        Ok(Self { addresses, others, handle, thread: Some(thread::spawn(serve)) })
    }

    pub fn address(&self) -> SocketAddr {
        self.addresses[0]
    }

    /// Returns the listen address for `wire`, and panics if none is configured.
    pub fn address_of(&self, wire: Wire) -> SocketAddr {
        let found = self.others.iter().find(|(other, _)| *other == wire);
        found.map_or_else(|| panic!("{wire:?} is not among {:?}", self.others), |(_, address)| *address)
    }

    /// Connects an authenticated peer.
    pub fn peer(&self) -> Peer {
        Peer::authenticated(self.address(), &Secret::default())
    }

    /// Connects a peer without starting the handshake.
    pub fn unauthenticated_peer(&self) -> Peer {
        Peer::connect(self.address())
    }

    /// Waits for the server to exit, without requesting a shutdown.
    pub fn join(mut self) -> io::Result<()> {
        self.thread.take().unwrap().join().unwrap()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let Some(thread) = self.thread.take() else { return };
        // The second call closes all connections immediately.
        self.handle.shut_down();
        self.handle.shut_down();
        let result = thread.join();
        if !thread::panicking() {
            result.unwrap().unwrap();
        }
    }
}
