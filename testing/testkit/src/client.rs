//! A common interface that delegates to each adapter's client.

use std::future::ready;
use std::io;
use std::net::SocketAddr;
use std::ops::Deref;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, SystemTime};

use ticketing_host::client::{self as host, ClientClosed};
use ticketing_proto::client::{
    AcquireError, AcquireOptions, Failure, LockOptions, ReleaseError, Released, Stats,
};
use ticketing_proto::id::{Owner, Token};
use ticketing_proto::time::Instant;
use ticketing_proto::tls::ClientTls;
use ticketing_proto::wire::auth::Secret;
use tokio::sync::oneshot;

use crate::adapter::{Adapter, in_tokio_context};

/// A future for an operation that starts at the call, whether or not it is polled.
pub type Boxed<T> = Pin<Box<dyn Future<Output = T> + Send>>;

#[derive(Clone, Debug)]
pub enum Client {
    Tokio(ticketing_tokio::Client),
    Mio(ticketing_mio::Client),
    AsyncStd(ticketing_async_std::Client),
}

/// Evaluates the same expression for any adapter's client.
macro_rules! with_each {
    ($of:expr, $client:ident => $act:expr) => {
        match $of {
            Client::Tokio($client) => $act,
            Client::Mio($client) => $act,
            Client::AsyncStd($client) => $act,
        }
    };
}

impl Client {
    pub fn builder(adapter: Adapter) -> ClientBuilder {
        match adapter {
            Adapter::Tokio => ClientBuilder::Tokio(ticketing_tokio::ClientBuilder::new()),
            Adapter::Mio => ClientBuilder::Mio(ticketing_mio::ClientBuilder::new()),
            Adapter::AsyncStd => ClientBuilder::AsyncStd(ticketing_async_std::ClientBuilder::new()),
        }
    }

    pub fn acquire(&self, key: &str, options: AcquireOptions) -> Boxed<Result<Ticket, AcquireError>> {
        match self {
            Self::Tokio(client) => granted(client.acquire(key, options)),
            Self::AsyncStd(client) => granted(client.acquire(key, options)),
            Self::Mio(client) => {
                let acquiring = client.begin(key, options);
                Box::pin(async { acquiring.await.map(Ticket::Mio) })
            }
        }
    }

    pub fn acquire_with(&self, keys: &[&str], options: &LockOptions) -> Boxed<Result<Ticket, AcquireError>> {
        match self {
            Self::Tokio(client) | Self::AsyncStd(client) => granted(client.acquire_with(keys, options)),
            Self::Mio(client) => {
                let acquiring = client.begin_with(keys, options);
                Box::pin(async { acquiring.await.map(Ticket::Mio) })
            }
        }
    }

    /// Acquires without waiting for an in-flight slot. With mio, this blocks unless the client is full.
    pub fn acquire_unless_full(
        &self,
        key: &str,
        options: AcquireOptions,
    ) -> Boxed<Result<Ticket, AcquireError>> {
        match self {
            Self::Tokio(client) => granted(client.acquire_unless_full(key, options)),
            Self::AsyncStd(client) => granted(client.acquire_unless_full(key, options)),
            Self::Mio(client) => Box::pin(ready(client.acquire_unless_full(key, options).map(Ticket::Mio))),
        }
    }

    pub fn wait_ready(&self) -> Boxed<Result<(), ClientClosed>> {
        match self.clone() {
            Self::Tokio(client) => Box::pin(async move { client.wait_ready().await }),
            Self::AsyncStd(client) => Box::pin(async move { client.wait_ready().await }),
            Self::Mio(client) => on_a_thread(move || client.wait_ready()),
        }
    }

    pub fn close(&self) -> Boxed<()> {
        match self {
            Self::Tokio(client) => Box::pin(client.close()),
            Self::AsyncStd(client) => Box::pin(client.close()),
            Self::Mio(client) => {
                client.begin_close();
                let client = client.clone();
                on_a_thread(move || client.close())
            }
        }
    }

    pub fn is_ready(&self) -> bool {
        with_each!(self, client => client.is_ready())
    }

    pub fn last_failure(&self) -> Option<Failure> {
        with_each!(self, client => client.last_failure())
    }

    pub fn connect_error(&self) -> Option<Arc<str>> {
        with_each!(self, client => client.connect_error())
    }

    pub fn stats(&self) -> Stats {
        with_each!(self, client => client.stats())
    }
}

impl Deref for Client {
    type Target = host::Client;

    fn deref(&self) -> &host::Client {
        with_each!(self, client => client)
    }
}

fn granted(acquiring: host::Acquiring) -> Boxed<Result<Ticket, AcquireError>> {
    Box::pin(async { acquiring.await.map(Ticket::Host) })
}

/// Runs a blocking call on a new thread.
fn on_a_thread<T: Send + 'static>(act: impl FnOnce() -> T + Send + 'static) -> Boxed<T> {
    let (sender, receiver) = oneshot::channel();
    // The receiver may have been dropped.
    thread::spawn(move || sender.send(act()).is_ok());
    Box::pin(async { receiver.await.expect("no panic") })
}

#[derive(Debug)]
pub enum Ticket {
    Host(host::Ticket),
    Mio(ticketing_mio::Ticket),
}

/// Evaluates the same expression for any adapter's ticket.
macro_rules! with_ticket {
    ($of:expr, $ticket:ident => $act:expr) => {
        match $of {
            Ticket::Host($ticket) => $act,
            Ticket::Mio($ticket) => $act,
        }
    };
}

impl Deref for Ticket {
    type Target = host::Ticket;

    fn deref(&self) -> &host::Ticket {
        with_ticket!(self, ticket => ticket)
    }
}

impl Ticket {
    pub fn detach(self) {
        with_ticket!(self, ticket => ticket.detach());
    }

    pub fn key(&self) -> &str {
        with_ticket!(self, ticket => ticket.key())
    }

    pub fn token(&self) -> Token {
        with_ticket!(self, ticket => ticket.token())
    }

    pub fn remaining(&self) -> Duration {
        with_ticket!(self, ticket => ticket.remaining())
    }

    pub fn valid_until(&self) -> Instant {
        with_ticket!(self, ticket => ticket.valid_until())
    }

    pub fn valid_until_estimate(&self) -> SystemTime {
        with_ticket!(self, ticket => ticket.valid_until_estimate())
    }

    pub fn release(self) -> Boxed<Result<Released, ReleaseError>> {
        match self {
            Self::Host(ticket) => Box::pin(ticket.release()),
            Self::Mio(ticket) => Box::pin(ticket.begin_release()),
        }
    }
}

#[derive(Debug)]
pub enum ClientBuilder {
    Tokio(ticketing_tokio::ClientBuilder),
    Mio(ticketing_mio::ClientBuilder),
    AsyncStd(ticketing_async_std::ClientBuilder),
}

/// Applies the same builder method for any adapter.
macro_rules! build_each {
    ($of:expr, $builder:ident => $act:expr) => {
        match $of {
            ClientBuilder::Tokio($builder) => ClientBuilder::Tokio($act),
            ClientBuilder::Mio($builder) => ClientBuilder::Mio($act),
            ClientBuilder::AsyncStd($builder) => ClientBuilder::AsyncStd($act),
        }
    };
}

impl ClientBuilder {
    pub fn address(self, address: impl Into<Box<str>>) -> Self {
        build_each!(self, builder => builder.address(address))
    }

    pub fn base_protocol(self, base_protocol: bool) -> Self {
        build_each!(self, builder => builder.base_protocol(base_protocol))
    }

    pub fn secret(self, secret: Secret) -> Self {
        build_each!(self, builder => builder.secret(secret))
    }

    pub fn secret_file(self, path: &Path) -> io::Result<Self> {
        Ok(build_each!(self, builder => builder.secret_file(path)?))
    }

    pub fn tls(self, tls: Option<ClientTls>) -> Self {
        match tls {
            Some(tls) => build_each!(self, builder => builder.tls(tls)),
            None => self,
        }
    }

    pub fn max_in_flight(self, max_in_flight: usize) -> Self {
        build_each!(self, builder => builder.max_in_flight(max_in_flight))
    }

    pub fn first_owner(self, first_owner: Owner) -> Self {
        build_each!(self, builder => builder.first_owner(first_owner))
    }

    /// Sets the resolver. The mio client blocks on the returned future.
    pub fn resolver<L>(self, resolver: impl Fn(&str) -> L + Send + Sync + 'static) -> Self
    where
        L: Future<Output = io::Result<Vec<SocketAddr>>> + Send + 'static,
    {
        match self {
            Self::Tokio(builder) => Self::Tokio(builder.resolver(resolver)),
            Self::Mio(builder) => {
                Self::Mio(builder.resolver(move |name| crate::adapter::block_on(resolver(name))))
            }
            Self::AsyncStd(builder) => Self::AsyncStd(builder.resolver(resolver)),
        }
    }

    /// Builds the client. The tokio client uses the current runtime, or a shared one if there is none.
    pub fn build(self) -> io::Result<Client> {
        Ok(match self {
            Self::Tokio(builder) => {
                Client::Tokio(in_tokio_context(|| builder.build()).map_err(io::Error::other)?)
            }
            Self::Mio(builder) => Client::Mio(builder.build()?),
            Self::AsyncStd(builder) => Client::AsyncStd(builder.build().map_err(io::Error::other)?),
        })
    }
}
