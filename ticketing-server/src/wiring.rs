//! Connects a Raft node to its lock server. The cluster simulation runs this code with its own lock server.

use std::io;
use std::time::Duration;

use ticketing_cluster::Node;
use ticketing_cluster::inject::{Frontend, drive_frontend};
use ticketing_cluster::network::Stream;
use tokio::runtime::Handle;
use tokio::time::timeout;
use tracing::{error, warn};

/// How long shutdown waits for the Raft log and snapshot to be written. A hung disk would otherwise block it forever.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// The lock server of a node. The methods are those of `ServerHandle` and `LeaderHandle`.
pub trait LockServer: Clone + Send + Sync + 'static {
    /// Returns the server's interface to the Raft log.
    fn frontend(&self) -> &impl Frontend;

    /// Opens an in-process connection for a gateway.
    ///
    /// # Errors
    /// Fails if the server does not accept connections.
    fn connect_local(&self) -> io::Result<Stream>;

    /// Opens an in-process connection for a client that a follower forwards.
    ///
    /// # Errors
    /// Fails if the server does not accept connections.
    fn connect_forwarded(&self) -> io::Result<Stream>;

    /// Passes each client that selects forwarding to `forward`.
    fn forward_with(&self, forward: impl Fn(Stream) + Send + Sync + 'static);

    /// Starts a graceful shutdown.
    fn shut_down(&self);
}

/// Makes the node serve its peers' gateways and clients, and forward its own clients on the current runtime while it
/// is a follower. Call this before the server accepts connections.
pub fn attach(node: &Node, server: &impl LockServer) {
    let node = node.handle();
    let for_gateways = server.clone();
    let for_clients = server.clone();
    node.accept_tunnels(move || for_gateways.connect_local());
    node.accept_forwarded(move || for_clients.connect_forwarded());
    let runtime = Handle::current();
    server.forward_with(move |client| {
        let node = node.clone();
        runtime.spawn(async move { node.forward_client(client).await });
    });
}

/// Keeps the server's role in sync with the node, then stops both. A leader transfers leadership when `leaves`
/// resolves, but not when `aborts` does.
///
/// # Errors
/// Returns the reason if the node stopped by itself.
pub async fn run(
    node: Node,
    server: impl LockServer,
    leaves: impl Future<Output = ()>,
    aborts: impl Future<Output = ()>,
) -> Result<(), String> {
    let driven = tokio::select! {
        biased;
        () = aborts => Ok(()),
        driven = drive_frontend(&node, server.frontend(), leaves) => driven,
    };
    if let Err(why) = &driven {
        error!(%why, "the node has stopped; shutting down the server");
        server.shut_down();
    }
    stop(node).await;
    if driven.is_ok() {
        server.shut_down();
    }
    driven
}

pub(crate) async fn stop(node: Node) {
    if timeout(STOP_TIMEOUT, node.stop()).await.is_err() {
        warn!("timed out writing the Raft log or snapshot; exiting anyway");
    }
}
