//! The listener and its lifecycle.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::sync::Arc;

use ticketing_host::server::Footprint;
use ticketing_host::{clock, socket};
use ticketing_program::admin::MetricsPage;
use ticketing_program::connection_slots::ConnectionSlots;
use tokio::net::TcpListener;
use tokio::time::timeout;
use tracing::warn;

use crate::access::Access;
use crate::backend::Backend;
use crate::connection;
use crate::eager::Eager;
use crate::limits::SHUTDOWN_TIMEOUT;
use crate::state::State;

/// A handle to a running gateway. Clones are cheap, and dropping them does not stop the gateway.
#[derive(Clone)]
pub struct Gateway {
    address: SocketAddr,
    state: Arc<State>,
}

impl Gateway {
    /// Listens on `address` and serves on the current tokio runtime until [`shut_down`](Self::shut_down).
    ///
    /// At `max_connections`, a new connection replaces the one that has been idle for longest. If none is idle, it
    /// waits in the listen backlog.
    ///
    /// # Errors
    /// Fails if the address cannot be bound.
    ///
    /// # Panics
    /// Panics outside a tokio runtime with I/O enabled.
    pub fn start(
        address: SocketAddr,
        max_connections: NonZeroU32,
        access: Access,
        backend: impl Backend,
    ) -> io::Result<Self> {
        Self::start_with(address, max_connections, Footprint::default(), access, backend)
    }

    /// Like [`start`](Self::start), for a host that may have little memory.
    #[doc(hidden)]
    pub fn start_with(
        address: SocketAddr,
        max_connections: NonZeroU32,
        footprint: Footprint,
        access: Access,
        backend: impl Backend,
    ) -> io::Result<Self> {
        let listener = socket::listen(address)?;
        footprint.limit_input(&listener)?;
        let listener = TcpListener::from_std(listener)?;
        let mut state = State::new(Arc::new(backend), access, max_connections.get());
        state.capacity.fit_batches(footprint.full_connections);
        state.connections = ConnectionSlots::with_memory(state.connections.limit(), footprint.memory);
        let state = Arc::new(state);
        let gateway = Self { address: listener.local_addr()?, state: Arc::clone(&state) };
        tokio::spawn(async move {
            tokio::select! {
                () = accept(listener, &state) => {}
                () = state.stopping() => {}
            }
        });
        Ok(gateway)
    }

    /// Returns the bound address.
    #[must_use]
    pub const fn local_addr(&self) -> SocketAddr {
        self.address
    }

    /// Replaces the credentials for all requests, including waiting ones, and the certificate for new
    /// connections.
    pub fn reload(&self, access: Access) {
        self.state.access.send_modify(|current| {
            self.state.pool.retain(|secret| access.find(secret).is_ok());
            *current = access;
        });
    }

    /// Returns one credential for each secret that callers have used in the last minutes.
    #[doc(hidden)]
    #[must_use]
    pub fn credentials_in_use(&self) -> Vec<ticketing_proto::server::Credential> {
        // Unlike a TCP client, a holder keeps no connection open. It usually calls again much sooner than this.
        self.state.in_use.within(clock::now(), std::time::Duration::from_secs(250))
    }

    /// Like [`credentials_in_use`](Self::credentials_in_use), and includes the callers of the last day.
    #[doc(hidden)]
    #[must_use]
    pub fn recent_credentials(&self) -> Vec<ticketing_proto::server::Credential> {
        self.state.in_use.recent(clock::now())
    }

    /// Returns whether the connection limit delays a connection, or refuses requests that would wait.
    #[doc(hidden)]
    #[must_use]
    pub fn is_at_limit(&self) -> bool {
        let State { connections, capacity, .. } = &*self.state;
        capacity.is_full() || connections.is_contended() && connections.used() == connections.limit()
    }

    /// Appends the gateway's Prometheus metrics to `page`.
    pub fn write_metrics(&self, page: &mut MetricsPage) {
        let State { connections, capacity, metrics, .. } = &*self.state;
        page.gauge("ticketing_http_connections", "Open HTTP API connections.", connections.used());
        page.gauge("ticketing_http_connections_limit", "Limit on HTTP API connections.", connections.limit());
        page.gauge(
            "ticketing_http_waiting_requests",
            "Pending HTTP acquires and watches with a wait.",
            capacity.waiting.used(),
        );
        metrics.write(page);
    }

    /// Shuts down gracefully, within 6 s. The backend must keep running until this returns.
    ///
    /// Waiting acquires get a 503 and keep their queue positions for 3 s, so that their callers can resume on
    /// another node. Other requests in flight complete.
    pub async fn shut_down(&self) {
        self.state.is_stopping.send_replace(true);
        let drained = async {
            self.state.connections.drained().await;
            self.state.pool.close().await;
        };
        if timeout(SHUTDOWN_TIMEOUT, drained).await.is_err() {
            warn!("timed out draining HTTP requests; continuing the shutdown");
        }
    }
}

impl fmt::Debug for Gateway {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Gateway").field("address", &self.address).finish_non_exhaustive()
    }
}

async fn accept(listener: TcpListener, state: &Arc<State>) {
    loop {
        let (stream, peer, slot) = state.connections.accept(&listener, "HTTP").await;
        let reservation = connection::reserve_memory(state);
        let state = Arc::clone(state);
        // hyper wakes its own task when it passes a request's body on.
        let (_, task) =
            Eager::new(async move { connection::serve(stream, peer, &slot, reservation, &state).await });
        tokio::spawn(task);
    }
}
