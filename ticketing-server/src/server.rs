//! The handle to a running server.

use std::fmt;
use std::net::SocketAddr;
use std::sync::mpsc;
use std::thread::JoinHandle;
use std::time::Duration;

use ticketing_cluster::NodeHandle;
use ticketing_program::{Failure, Look, spawn_thread};
use ticketing_tokio::{NotReady, Wire};
use tokio::sync::{oneshot, watch};
use tokio::time::sleep;

use crate::config::Config;
use crate::error::{Error, ErrorKind};
use crate::lifecycle::{self, Bound, Link, Phase};
use crate::restart::Restart;

/// How often [`Server::ready`] checks. Readiness depends on the time, so there is no event to wait for.
const READY_INTERVAL: Duration = Duration::from_millis(10);

/// A running standalone server or cluster node. Use an [`Arc`](std::sync::Arc) to share it.
///
/// Dropping the handle stops the server, and blocks until its ports and state directory are free. The server
/// saves its state, but unlike [`shut_down`](Self::shut_down), it neither drains connections nor transfers
/// leadership.
#[must_use = "dropping the handle stops the server"]
pub struct Server {
    bound: Bound,
    thread: ServerThread,
}

impl Server {
    /// Returns the first bound address for clients.
    #[must_use]
    pub fn addr(&self) -> SocketAddr {
        *self.addrs().first().expect("the builder always configures a listener")
    }

    /// Returns all bound addresses for clients, in configuration order.
    #[must_use]
    pub fn addrs(&self) -> &[SocketAddr] {
        &self.bound.addresses.clients
    }

    /// Returns the bound addresses of the options `listen-v3` and `listen-t2`.
    #[must_use]
    pub fn other_addrs(&self) -> &[(Wire, SocketAddr)] {
        &self.bound.addresses.others
    }

    /// Returns the bound address of the HTTP lock API, if it is enabled.
    #[must_use]
    pub const fn http_addr(&self) -> Option<SocketAddr> {
        self.bound.addresses.http
    }

    /// Returns the bound address of the admin API, if it is enabled.
    #[must_use]
    pub const fn admin_addr(&self) -> Option<SocketAddr> {
        self.bound.addresses.admin
    }

    /// Returns the Raft node, for status queries and membership changes. A standalone server has none.
    #[must_use]
    pub const fn node(&self) -> Option<&NodeHandle> {
        self.bound.local.node.as_ref()
    }

    /// Checks whether a client of this server would be granted a free lock now, by the server or by its leader.
    ///
    /// # Errors
    /// Returns the reason if it would not.
    pub fn readiness(&self) -> Result<(), NotReady> {
        self.bound.local.readiness()
    }

    /// Waits until the server is [ready](Self::readiness). There is no timeout: a node waits for a quorum, and
    /// after a crash a standalone server waits for earlier leases to expire.
    ///
    /// # Errors
    /// Fails if the server stops first.
    pub async fn ready(&self) -> Result<(), Error> {
        let local = self.bound.local.clone();
        let (ready, is_ready) = oneshot::channel();
        // The timer needs the server's runtime, because the caller may use another executor.
        self.bound.runtime.spawn(async move {
            while !ready.is_closed() && local.readiness().is_err() {
                sleep(READY_INTERVAL).await;
            }
            let _ = ready.send(());
        });
        match is_ready.await {
            Ok(()) => Ok(()),
            Err(_) => self.stopped().await.and(Err(Error::stopped())),
        }
    }

    /// Reads the credential and certificate files again and applies them, as SIGHUP does for `ticketing serve`.
    /// Blocks on file I/O.
    ///
    /// # Errors
    /// Fails if a file is unreadable or invalid, in which case the server keeps the credentials that the file
    /// would replace. Also fails if the server has stopped.
    pub fn reload(&self) -> Result<(), Error> {
        if self.thread.outcome.borrow().is_some() {
            return Err(Error::stopped());
        }
        self.bound.reloader.reload().map_err(|message| Error::new(ErrorKind::Config, message))
    }

    /// Starts a graceful shutdown, and returns the future of [`stopped`](Self::stopped). The shutdown continues
    /// if that future is dropped.
    ///
    /// The server completes HTTP requests, transfers leadership if it is the leader, drains its connections and
    /// saves its state. Held locks stay valid in a cluster, or after a restart with the same state directory.
    pub fn shut_down(&self) -> impl Future<Output = Result<(), Error>> + Send + use<> {
        self.thread.phase.send_replace(Phase::Draining);
        self.thread.outcome()
    }

    /// Waits until the server has stopped, and its ports and state directory are free.
    ///
    /// # Errors
    /// Returns the cause if the server stopped by itself, as a node does when its disk fails, or if it could
    /// not save its state.
    pub fn stopped(&self) -> impl Future<Output = Result<(), Error>> + Send + use<> {
        self.thread.outcome()
    }
}

impl fmt::Debug for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Server").field("addresses", &self.bound.addresses).finish_non_exhaustive()
    }
}

/// The thread that owns a server's runtimes. Dropping this value stops the server.
struct ServerThread {
    phase: watch::Sender<Phase>,
    outcome: watch::Receiver<Option<Result<(), Error>>>,
    /// Taken on drop.
    thread: Option<JoinHandle<()>>,
}

impl ServerThread {
    fn outcome(&self) -> impl Future<Output = Result<(), Error>> + Send + use<> {
        let mut outcome = self.outcome.clone();
        async move {
            let outcome = outcome.wait_for(Option::is_some).await.ok().and_then(|outcome| outcome.clone());
            outcome.unwrap_or_else(|| Err(panicked()))
        }
    }

    /// Joins a thread that has given up starting the server, and returns its error.
    fn failure(self) -> Error {
        let outcome = self.outcome.clone();
        drop(self);
        outcome.borrow().clone().and_then(Result::err).unwrap_or_else(panicked)
    }
}

impl Drop for ServerThread {
    fn drop(&mut self) {
        self.phase.send_replace(Phase::Aborting);
        // `outcome` reports a panic.
        drop(self.thread.take().map(JoinHandle::join));
    }
}

fn panicked() -> Error {
    Error::new(ErrorKind::Internal, "internal error: the server panicked")
}

/// Starts a server. Calls `prepare` once the addresses are bound and the state directory is locked, but before any
/// client is served.
///
/// # Errors
/// Fails if the server cannot start or `prepare` fails.
pub fn start<T>(
    mut config: Config,
    prepare: impl FnOnce() -> Result<T, Failure>,
) -> Result<(Server, T), Error> {
    let (restart, files) = Restart::track(&mut config);
    let (bound, is_bound) = mpsc::channel();
    let (serving, is_serving) = mpsc::channel();
    let (phase, phases) = watch::channel(Phase::Starting);
    let (report, outcome) = watch::channel(None);
    let run = move || {
        let result = lifecycle::run(config, files, Link { bound, serving, phases, restart });
        report.send_replace(Some(result.map_err(Error::from)));
    };
    let thread = spawn_thread("server", run).map_err(|error| Error::new(ErrorKind::Internal, error))?;
    let thread = ServerThread { phase, outcome, thread: Some(thread) };
    let Ok(bound) = is_bound.recv() else { return Err(thread.failure()) };
    let prepared = prepare()?;
    thread.phase.send_replace(Phase::Serving);
    match is_serving.recv() {
        Ok(()) => Ok((Server { bound, thread }, prepared)),
        Err(_) => Err(thread.failure()),
    }
}

/// Samples the server for a watchdog, or returns `None` if it has stopped. The sample is taken on the server's
/// runtime, so the call blocks while that runtime is stalled.
#[must_use]
pub fn sample(server: &Server) -> Option<Look> {
    let (show, shown) = mpsc::channel();
    let handle = server.bound.local.server.clone();
    server.bound.runtime.spawn(async move {
        let readiness = handle.readiness();
        let usage = handle.usage();
        let connections = handle.connections();
        // The caller waits for this, so the send succeeds.
        let _ = show.send(Look { readiness, usage, connections });
    });
    shown.recv().ok()
}
