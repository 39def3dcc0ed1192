//! Blocking wrappers around each adapter's client.

use std::net::SocketAddr;

use ticketing_testkit::adapter::{Adapter, block_on};
use ticketing_testkit::client;
use ticketing_tokio::tls::ClientTls;
use ticketing_tokio::{AcquireError, AcquireOptions, Failure, ReleaseError, Released, Secret};

#[derive(Clone)]
pub(crate) struct Client(client::Client);

impl Client {
    pub(crate) fn connect(
        adapter: Adapter,
        address: SocketAddr,
        secret: &str,
        tls: Option<ClientTls>,
    ) -> Self {
        let client = client::Client::builder(adapter).address(address.to_string());
        let client = client.secret(Secret::new(secret.as_bytes())).tls(tls);
        Self(client.build().expect("a valid configuration"))
    }

    pub(crate) fn acquire(&self, key: &str, options: AcquireOptions) -> Result<Ticket, AcquireError> {
        block_on(self.0.acquire(key, options)).map(Ticket)
    }

    pub(crate) fn last_failure(&self) -> Option<Failure> {
        self.0.last_failure()
    }

    /// Returns the number of connections that have become usable.
    pub(crate) fn sessions(&self) -> u64 {
        self.0.stats().sessions
    }

    /// Returns the number of connections that failed after becoming usable.
    pub(crate) fn failed_sessions(&self) -> u64 {
        self.0.stats().failed_sessions
    }

    pub(crate) fn close(&self) {
        block_on(self.0.close());
    }
}

pub(crate) struct Ticket(client::Ticket);

impl Ticket {
    pub(crate) fn token(&self) -> u64 {
        self.0.token().value()
    }

    pub(crate) fn release(self) -> Result<Released, ReleaseError> {
        block_on(self.0.release())
    }
}
