//! The endpoint for operators: health, metrics, who holds and who waits, and breaking a lock; and a page for browsers that
//! shows all that. By HTTP, on a thread of its own, for any server that is [`Overseen`].
//!
//! No request keeps the server's lock while it renders or writes. Each has a connection of its own, of which there are so
//! many at most, for so long at most: who reads slowly keeps nobody waiting but those like it.

mod cluster;
mod diagnostics;
mod exchange;
mod gate;
mod live;
mod metrics;
mod page;
mod past;
mod process;
mod routes;
mod schema;
mod serve;
mod view;
mod walk;
mod web;

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, PoisonError, RwLock};

use ticketing_host::server::{Overseen, Overview};
use ticketing_proto::tls::ServerTls;
use ticketing_proto::wire::auth::Secret;
use tracing::{error, info};

use crate::credentials::Loaded;
use crate::failure::{Failure, SYSTEM};
use crate::thread::start_thread;

use self::live::Live;

pub use cluster::{Asked, Change, Cluster, Clustered, Member, NodeStatus, NodeView, NotDone, Order};
pub use diagnostics::{Diagnosed, Diagnostics};
pub use schema::{
    Break, Broken, Connection, Connections, Fault, Gate, Lock, LockDetails, Locks, Status, Totals, Waiter,
};

/// The endpoint, which serves as long as the process lives.
#[derive(Clone, Debug)]
pub struct Admin {
    state: Arc<State>,
}

/// What its requests share.
struct State {
    server: Arc<dyn Overseen>,
    node: Option<Arc<dyn Clustered>>,
    credentials: RwLock<Arc<Credentials>>,
    live: Live,
}

/// What operators see of the program's credentials, and what is asked of them.
#[derive(Debug)]
struct Credentials {
    tls: Option<ServerTls>,
    token: Secret,
    certificate_end: Option<u64>,
}

impl Admin {
    /// Serves operators of `server` on this address, with the token and the certificate that were read; and of the cluster, if
    /// the server is that of a `node`.
    ///
    /// # Errors
    /// If the address can't be listened on, or the system has no thread.
    pub fn start(
        address: SocketAddr,
        loaded: &Loaded,
        server: Arc<dyn Overseen>,
        node: Option<Arc<dyn Clustered>>,
    ) -> Result<Self, Failure> {
        let failed = |error: io::Error| {
            Failure::new(
                SYSTEM,
                format_args!(
                    "no endpoint for operators on {address}, which --admin, TICKETING_ADMIN or the configuration file names: {error}"
                ),
            )
        };
        let listener = TcpListener::bind(address).map_err(failed)?;
        listener.set_nonblocking(true).map_err(failed)?;
        let address = listener.local_addr().map_err(failed)?;
        let state = Arc::new(State::new(server, node, loaded));
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .max_blocking_threads(2)
            .build()
            .map_err(failed)?;
        let serving = Arc::clone(&state);
        let serve = move || {
            runtime.spawn(live::run(Arc::clone(&serving)));
            if let Err(error) = runtime.block_on(serve::serve(listener, serving)) {
                error!(%error, "the endpoint for operators has ended");
            }
        };
        start_thread("admin", serve)?;
        info!(%address, "serving operators");
        Ok(Self { state })
    }

    /// Connections that come from now on get this certificate, and must know this token.
    pub fn reload(&self, loaded: &Loaded) {
        *self.state.credentials.write().unwrap_or_else(PoisonError::into_inner) =
            Arc::new(Credentials::new(loaded));
    }
}

impl Credentials {
    fn new(loaded: &Loaded) -> Self {
        let Loaded { tls, admin_token, certificate_end, .. } = loaded;
        Self { tls: tls.clone(), token: admin_token.clone(), certificate_end: *certificate_end }
    }
}

impl State {
    fn new(server: Arc<dyn Overseen>, node: Option<Arc<dyn Clustered>>, loaded: &Loaded) -> Self {
        let credentials = RwLock::new(Arc::new(Credentials::new(loaded)));
        Self { server, node, credentials, live: Live::default() }
    }

    /// How the server is, and what the node knows if there is one. Of tokens it knows also where others have given them.
    fn look(&self) -> (Overview, Option<NodeView>) {
        let (mut overview, node) = (self.server.overview(), self.node.as_ref().and_then(|node| node.look()));
        let known = node.as_ref().map_or(0, |node| node.status.last_token);
        overview.last_token = overview.last_token.max(known);
        (overview, node)
    }

    fn credentials(&self) -> Arc<Credentials> {
        Arc::clone(&self.credentials.read().unwrap_or_else(PoisonError::into_inner))
    }
}

impl std::fmt::Debug for State {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("State").field("credentials", &self.credentials).finish_non_exhaustive()
    }
}
