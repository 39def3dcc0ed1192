//! The handle that controls a server from other threads.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use ticketing_proto::lock::{Backend, HoldCheck, LockAdmin, ShutdownState, Usage};
use ticketing_proto::server::{Credentials, Hub, NotReady, Statistics};
use ticketing_proto::time::Instant;
use ticketing_proto::tls::ServerTls;
use ticketing_proto::wire::auth::Secret;

use super::access::HubAccess;
use super::addresses::{Addresses, Via};
use super::admin::ServerAdmin;
use super::history::History;
use super::local::Backlog;
use super::rejections::{RejectedBy, Rejection};
use super::shared::Shared;
use super::stream::LocalStream;

/// A handle to shut down, reload and inspect a server from any thread. It is cheap to clone, needs no runtime
/// and may outlive the server.
///
/// Calls take the mutex that the server's connections share.
#[derive(Clone)]
pub struct ServerHandle {
    server: Arc<dyn Control>,
    local: Arc<Backlog>,
}

impl ServerHandle {
    pub(super) fn new(
        shared: Arc<Shared<impl Backend + LockAdmin + Send + 'static>>,
        local: Arc<Backlog>,
    ) -> Self {
        Self { server: shared, local }
    }

    /// Starts a graceful shutdown (`TR-8`). A second call closes all connections immediately.
    ///
    /// The server stops accepting connections and removes all waiters. Each authenticated connection receives
    /// a final `Enot_active` and has 5 s to read its pending replies. The server stops when the last
    /// connection has closed.
    pub fn shut_down(&self) {
        self.server.shut_down();
    }

    /// Replaces the TLS configuration and the secret atomically for new connections. `None` disables TLS.
    ///
    /// Existing connections keep their settings, even during the handshake. Does nothing if the server has
    /// panicked.
    pub fn reload(&self, tls: Option<ServerTls>, secret: Secret) {
        self.server.reload(tls, secret);
    }

    /// Replaces the TLS configuration, the shared secret and the named credentials atomically.
    ///
    /// Open connections get their new prefixes, or are closed if their secret was removed. See
    /// [`Hub::set_credentials`]. [`reload`](Self::reload) acts the same way if the server has named credentials.
    pub fn reload_credentials(&self, tls: Option<ServerTls>, secret: Secret, named: Option<Credentials>) {
        self.server.reload_credentials(tls, secret, named);
    }

    /// Opens an in-process connection for a gateway. See [`Hub::accept_local`].
    ///
    /// As with TCP, the connection waits until the server runs, and reaches end of stream if the server rejects it.
    ///
    /// # Errors
    /// Returns `ConnectionRefused` if the server has stopped accepting, or its backlog is full.
    pub fn connect_local(&self) -> io::Result<LocalStream> {
        self.local.connect(Via::Gateway)
    }

    /// Opens an in-process connection for a client that a follower forwards. See [`Hub::accept_forwarded`].
    ///
    /// # Errors
    /// Fails like [`connect_local`](Self::connect_local).
    pub fn connect_forwarded(&self) -> io::Result<LocalStream> {
        self.local.connect(Via::Follower)
    }

    /// Logs and counts a gateway's caller that was rejected, like a rejected client of the server's own ports.
    pub fn report(&self, peer: SocketAddr, rejection: Rejection<'_>, by: RejectedBy) {
        self.server.report(peer, rejection, by);
    }

    /// Applies `check` to the holds of a standalone server.
    #[doc(hidden)]
    #[must_use]
    pub fn check_holds(&self, check: HoldCheck<'_>) -> bool {
        self.server.check_holds(check)
    }

    /// Returns the lock table's usage.
    #[must_use]
    pub fn usage(&self) -> Usage {
        self.server.overview().usage
    }

    /// Returns the number of connections, including those that are closing.
    #[must_use]
    pub fn connections(&self) -> usize {
        self.server.overview().connections
    }

    /// Returns the statistics collected since the server was bound.
    #[must_use]
    pub fn statistics(&self) -> Statistics {
        self.server.overview().statistics
    }

    /// Returns the holds to restore after a restart with
    /// [`ServerConfig::with_record`](super::ServerConfig::with_record).
    ///
    /// Returns `None` while the server is running, because its holds can still change.
    #[must_use]
    pub fn left(&self) -> Option<ShutdownState> {
        self.server.left(None)
    }

    /// Like [`left`](Self::left), but passes the start of the holds to `spill` in chunks and returns only the rest.
    #[doc(hidden)]
    #[must_use]
    pub fn spill_left(&self, spill: &mut dyn FnMut(&[u8])) -> Option<ShutdownState> {
        self.server.left(Some(spill))
    }

    /// Checks whether the server would grant a free lock now.
    ///
    /// # Errors
    /// Returns the reason if it would not, such as a stopped server, a shutdown, a quarantine, or exhausted
    /// capacity or tokens.
    pub fn readiness(&self) -> Result<(), NotReady> {
        self.server.readiness()
    }

    /// Returns the server's admin interface.
    #[must_use]
    pub fn admin(&self) -> Arc<dyn ServerAdmin> {
        Arc::clone(&self.server) as Arc<dyn ServerAdmin>
    }
}

impl fmt::Debug for ServerHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServerHandle").finish_non_exhaustive()
    }
}

/// The operations that only the async server has, with the lock backend's type erased.
trait Control: ServerAdmin {
    fn shut_down(&self);
    fn report(&self, peer: SocketAddr, rejection: Rejection<'_>, by: RejectedBy);
}

impl<L: Backend + LockAdmin + Send> Control for Shared<L> {
    fn shut_down(&self) {
        self.shut_down();
    }

    fn report(&self, peer: SocketAddr, rejection: Rejection<'_>, by: RejectedBy) {
        self.log.rejected(peer, rejection);
        if by == RejectedBy::Gateway {
            self.rejections.count(rejection);
        }
    }
}

impl<L: Backend + LockAdmin + Send> HubAccess for Shared<L> {
    type Locks = L;

    fn read_hub<R>(&self, read: impl FnOnce(Instant, &Hub<L>) -> R) -> R {
        self.read(|hub| read(self.clock.now(), hub))
    }

    fn change_hub<R>(&self, change: impl FnOnce(Instant, &mut Hub<L>) -> R) -> Option<R> {
        (!self.is_poisoned()).then(|| self.call(|hub| change(self.clock.now(), hub)))
    }

    fn is_serving(&self) -> bool {
        self.is_serving()
    }

    fn obstacle(&self) -> Option<NotReady> {
        (!self.is_serving() || self.is_poisoned()).then_some(NotReady::NotServing)
    }

    fn add_statistics(&self, statistics: &mut Statistics) {
        self.rejections.add_to(statistics);
    }

    fn events(&self) -> &History {
        &self.history
    }

    fn clients(&self) -> &Addresses {
        &self.addresses
    }
}
