//! The thread that starts a server's components, runs them and stops them in order.

use std::future::{pending, poll_fn};
use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::{Arc, mpsc};
use std::task::Poll;
use std::time::Duration;

use ticketing_program::{Failure, FileHealth, SYSTEM, thread_start_error};
use ticketing_tokio::{Server, Wire};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::{oneshot, watch};

use crate::config::Config;
use crate::hooks::{Hooks, Reloader};
use crate::http::{self, LocalBackend};
use crate::local::Local;
use crate::node::{self, NodeSetup};
use crate::restart::Restart;

/// How long a stopped server waits for a runtime's threads, which a hung disk or DNS lookup can block.
const THREAD_TIMEOUT: Duration = Duration::from_secs(1);

/// What the handle wants the server to do.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    Starting,
    Serving,
    Draining,
    Aborting,
}

/// The thread's channels to the handle.
pub(crate) struct Link {
    pub(crate) bound: mpsc::Sender<Bound>,
    pub(crate) serving: mpsc::Sender<()>,
    pub(crate) phases: watch::Receiver<Phase>,
    pub(crate) restart: Arc<Restart>,
}

impl Link {
    /// Resolves once the handle has requested `phase` or a later one, and returns the request.
    fn reached(&self, phase: Phase) -> impl Future<Output = Phase> + Send + use<> {
        let mut phases = self.phases.clone();
        async move { phases.wait_for(|&now| now >= phase).await.map_or(Phase::Aborting, |now| *now) }
    }
}

/// The handle's view of a server whose addresses are bound.
pub(crate) struct Bound {
    pub(crate) addresses: Addresses,
    pub(crate) local: Local,
    pub(crate) reloader: Arc<Reloader>,
    /// The runtime that serves clients.
    pub(crate) runtime: Handle,
}

#[derive(Debug)]
pub(crate) struct Addresses {
    pub(crate) clients: Vec<SocketAddr>,
    pub(crate) others: Vec<(Wire, SocketAddr)>,
    pub(crate) http: Option<SocketAddr>,
    pub(crate) admin: Option<SocketAddr>,
}

impl Addresses {
    fn new(clients: &[SocketAddr], others: &[(Wire, SocketAddr)]) -> Self {
        Self { clients: clients.to_vec(), others: others.to_vec(), http: None, admin: None }
    }
}

/// Runs a server until it has stopped.
#[expect(clippy::needless_pass_by_value, reason = "dropping `link` tells the handle that the start failed")]
pub(crate) fn run(mut config: Config, files: Arc<FileHealth>, link: Link) -> Result<(), Failure> {
    let mut builder = Builder::new_multi_thread();
    if let Some(count) = config.worker_threads {
        builder.worker_threads(count.get());
    }
    let runtime = build_runtime("worker", &mut builder)?;
    let mut hooks = Hooks::new(Arc::clone(&link.restart.accepted), files);
    hooks.watch = config.watch.take();
    let (served, raft) = match &config.node {
        None => (runtime.block_on(run_standalone(&config, &mut hooks, &link)), None),
        Some(setup) => {
            // A node gets its own single-threaded runtime. Replicating an entry takes many small sequential
            // steps, which then need no cross-CPU wakeups, and a burst of client handshakes cannot delay the
            // leader's heartbeats.
            let raft = build_runtime("raft", Builder::new_multi_thread().worker_threads(1))?;
            (runtime.block_on(run_node(&config, setup, &mut hooks, &link, raft.handle())), Some(raft))
        }
    };
    // The admin API stops last, so that it reports the shutdown.
    if let Some(admin) = &hooks.admin {
        runtime.block_on(admin.shut_down());
    }
    raft.into_iter().chain([runtime]).for_each(|runtime| runtime.shutdown_timeout(THREAD_TIMEOUT));
    served
}

/// Starts a runtime whose threads are called `name`.
fn build_runtime(name: &str, runtime: &mut Builder) -> Result<Runtime, Failure> {
    let runtime = runtime.thread_name(name).enable_all().build();
    runtime.map_err(|error| {
        let error = thread_start_error(name, &error);
        Failure::internal(format_args!("failed to start the async runtime: {error}"))
    })
}

async fn run_standalone(config: &Config, hooks: &mut Hooks, link: &Link) -> Result<(), Failure> {
    let (server_config, life) = config.settings.server_config()?;
    let opened = async {
        let server = Server::bind(config.settings.listen.as_slice(), server_config).await;
        let server = server.map_err(|error| Failure::new(SYSTEM, error))?;
        let local = Local { server: server.handle(), node: None };
        open(config, hooks, link, &local, Addresses::new(server.local_addrs(), server.other_addrs())).await?;
        if let Some(admin) = &hooks.admin {
            admin.report_storage(life.storage());
        }
        Ok((server, local))
    };
    let (server, local) = match opened.await {
        Ok(opened) => opened,
        Err(failure) => {
            life.not_begun();
            return Err(failure);
        }
    };
    serve(pin!(server.serve()), &local, hooks, link, || local.server.shut_down()).await?;
    life.finish(|spill| local.server.spill_left(spill))
}

async fn run_node(
    config: &Config,
    setup: &NodeSetup,
    hooks: &mut Hooks,
    link: &Link,
    raft: &Handle,
) -> Result<(), Failure> {
    let (server, node) = node::start(&config.settings, &config.http, setup, hooks, raft).await?;
    let local = node.local();
    let addresses = Addresses::new(server.local_addrs(), server.other_addrs());
    if let Err(failure) = open(config, hooks, link, &local, addresses).await {
        node.stop().await;
        return Err(failure);
    }
    let (leave, leaves) = oneshot::channel::<()>();
    let aborts = link.reached(Phase::Aborting);
    let driving = node.drive(async { drop(leaves.await) }, async { _ = aborts.await });
    let served = pin!(server.serve());
    tokio::try_join!(serve(served, &local, hooks, link, || drop(leave)), async { Ok(driving.await) })?.1
}

/// Starts the HTTP and admin APIs, and waits until the handle lets the server serve.
async fn open(
    config: &Config,
    hooks: &mut Hooks,
    link: &Link,
    local: &Local,
    mut addresses: Addresses,
) -> Result<(), Failure> {
    link.restart.set_started(local.node.clone());
    addresses.http = http::start(&config.http, &config.settings, LocalBackend(local.clone()), hooks)?;
    addresses.admin = hooks.start_admin(&config.settings, &local.server)?;
    let reloader = hooks.reloader(config.settings.credentials.clone(), local.server.clone());
    // The handle waits for this, so the send succeeds.
    drop(link.bound.send(Bound { addresses, local: local.clone(), reloader, runtime: Handle::current() }));
    match link.reached(Phase::Serving).await {
        Phase::Serving => Ok(()),
        _ => Err(Failure::internal("the start was cancelled")),
    }
}

/// Serves until the lock server has stopped. `leave` starts its graceful shutdown.
async fn serve(
    mut serving: Pin<&mut impl Future<Output = io::Result<()>>>,
    local: &Local,
    hooks: &Hooks,
    link: &Link,
    leave: impl FnOnce(),
) -> Result<(), Failure> {
    // The first poll starts the server, which must be running when the caller gets its handle.
    let first_poll = poll_fn(|context| Poll::Ready(serving.as_mut().poll(context))).await;
    let _ = link.serving.send(());
    if let Poll::Ready(ended) = first_poll {
        return ended.map_err(Failure::internal);
    }
    let drain = async {
        link.reached(Phase::Draining).await;
        if let Some(gateway) = hooks.gateway.get() {
            gateway.shut_down().await;
        }
        leave();
        pending::<()>().await;
    };
    let stop = async {
        tokio::select! {
            biased;
            _ = link.reached(Phase::Aborting) => {}
            () = drain => {}
        }
        // The second call closes all connections.
        local.server.shut_down();
        local.server.shut_down();
        pending().await
    };
    tokio::select! {
        ended = serving => ended.map_err(Failure::internal),
        never = stop => never,
    }
}
