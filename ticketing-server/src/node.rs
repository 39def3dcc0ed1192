//! Starts a cluster node: Raft and its lock server.

mod admin;
mod health;
mod moves;
mod reach;
mod secrets;
mod setup;

use std::sync::Arc;
use std::time::Duration;

use ticketing_cluster::{CertificateExpiry, Node, Role};
use ticketing_program::admin::LockService;
use ticketing_program::{Failure, HttpSettings, Loaded, NodeStart, SYSTEM, Settings};
use ticketing_tokio::{ClusterServer, LeaderHandle, Wire};
use tokio::runtime::Handle;
use tokio::time::sleep;
use tracing::{error, info};

use self::admin::AdminView;
use self::health::Health;
use self::moves::Moves;
pub(crate) use self::setup::NodeSetup;
use self::setup::start_failure;
pub use self::setup::{ClusterSource, Membership};
use crate::hooks::Hooks;
use crate::local::{Local, NodeServer};
use crate::profile::Accepted;
use crate::wiring;

const LONG_WAIT_INTERVAL: Duration = Duration::from_secs(2);

/// A Raft node that is attached to its lock server.
pub(crate) struct StartedNode {
    node: Node,
    server: NodeServer,
    runtime: Handle,
    /// Its lock keeps a standalone server out of the state directory.
    start: NodeStart,
}

/// Binds the lock server and starts Raft on `runtime`.
pub(crate) async fn start(
    settings: &Settings,
    http: &HttpSettings,
    setup: &NodeSetup,
    hooks: &mut Hooks,
    runtime: &Handle,
) -> Result<(ClusterServer, StartedNode), Failure> {
    let id = setup.node.id;
    let system = |error: &dyn std::fmt::Display| Failure::new(SYSTEM, error);
    let client = setup.node.client.clone();
    let listen = setup.listen(settings).map_err(|error| {
        system(&format_args!("failed to resolve client address {client}: {error}; fix it or set --listen"))
    })?;
    setup.check_listen(settings, http, &listen)?;
    setup.warn_if_loopback(settings);
    if let Some(refusal) = &setup.refusal {
        error!(error = %refusal, "peers will reject this node's certificate");
    }
    let start = settings.node_start()?;
    let mut server_config = settings.node_server_config()?;
    let listens_v3 = settings.listen_over.iter().any(|&(wire, _)| wire == Wire::V3);
    let v3_fingerprint = listens_v3.then(|| hexadecimal(&setup.cluster.fingerprint()));
    server_config.wires.nodes = Some(setup.cluster.known_to_clients());
    // Separate clusters often have the same name, so the id also depends on their addresses.
    let cluster_id = format!("{}-{}", setup.cluster.name, hexadecimal(&setup.cluster.fingerprint()[..4]));
    hooks.add_metrics(move |page| {
        let help = "Always 1, labeled with the cluster's name and a hash of its client addresses.";
        page.gauges("ticketing_cluster_info", help, "cluster_id", [(&cluster_id, 1)]);
    });
    let mut config = setup.config(start.first_token);
    config.least_token = start.least_token;
    config.earlier_leases = start.earlier_leases;
    config.checkpoints = Arc::clone(&start.checkpoints);
    let bound = ClusterServer::bind_node(listen.as_slice(), server_config, &client).await;
    let (server, lead) = bound.map_err(|error| system(&error))?;
    let node = runtime.spawn(Node::start(config)).await.map_err(Failure::internal)?;
    let node = node.map_err(start_failure)?;
    let node_server = NodeServer { server: server.handle(), lead };
    wiring::attach(&node, &node_server);
    if let Some(path) = setup.path.clone() {
        let node = node.handle();
        let client_files = settings.credentials.files();
        hooks.peer_secrets = Some(Box::new(move || secrets::reload(&path, &node, &client_files)));
    }
    let reporter = node.handle();
    let report_expiry = move |loaded: &Loaded| {
        reporter.set_certificate_expiry(CertificateExpiry::new(loaded.certificate_end, None));
    };
    report_expiry(&settings.loaded);
    hooks.on_credentials(move |loaded, _| report_expiry(loaded));
    info!(node = id, "node started");

    let service = LockService::new(server.handle().admin());
    let health = track_health(settings, &node, &node_server, hooks);
    tokio::spawn(Arc::clone(&health).compare_periodically());
    tokio::spawn(log_long_waits(node_server.lead.clone()));
    tokio::spawn(moves::announce(node.handle(), setup.node.clone()));
    let moves = Arc::new(Moves::new(&setup.cluster.nodes));
    admin::accept_requests(&node.handle(), service.clone(), Arc::clone(&health), Arc::clone(&moves));
    hooks.node = Some(Arc::new(AdminView::new(node.handle(), health, moves, v3_fingerprint)));
    hooks.lock_service = Some(service);
    Ok((server, StartedNode { node, server: node_server, runtime: runtime.clone(), start }))
}

async fn log_long_waits(lead: LeaderHandle) {
    loop {
        sleep(LONG_WAIT_INTERVAL).await;
        lead.log_long_waits();
    }
}

/// Registers the comparison of the members' credentials for reloads and metrics.
fn track_health(settings: &Settings, node: &Node, server: &NodeServer, hooks: &mut Hooks) -> Arc<Health> {
    let has_admin = settings.admin.is_some();
    let accepted = Accepted::new(&settings.loaded, settings.credentials.access(), has_admin);
    let health = Arc::new(Health::new(node.handle(), server.lead.clone(), hooks, accepted));
    let reloaded = Arc::clone(&health);
    hooks.on_credentials(move |loaded, access| reloaded.accept(Accepted::new(loaded, access, has_admin)));
    let scraped = Arc::clone(&health);
    hooks.add_metrics(move |page| scraped.write_metrics(page));
    health
}

impl StartedNode {
    pub(crate) fn local(&self) -> Local {
        Local { server: self.server.server.clone(), node: Some(self.node.handle()) }
    }

    /// Stops a node that has not served.
    pub(crate) async fn stop(self) {
        // The caller already has an error to report.
        drop(self.runtime.spawn(wiring::stop(self.node)).await);
    }

    /// Runs [`wiring::run`] on the node's runtime.
    pub(crate) async fn drive(
        self,
        leaves: impl Future<Output = ()> + Send + 'static,
        aborts: impl Future<Output = ()> + Send + 'static,
    ) -> Result<(), Failure> {
        let Self { node, server, runtime, start: _start } = self;
        let role = node.role();
        let handle = server.server.clone();
        let driven = runtime.spawn(wiring::run(node, server, leaves, aborts)).await;
        // After a panic, the server cannot work either.
        let driven = driven.inspect_err(|_| handle.shut_down()).map_err(Failure::internal)?;
        driven.map_err(|why| match &*role.borrow() {
            // A restart would not help.
            Role::WithoutState { .. } => Failure::usage(why),
            _ => Failure::new(SYSTEM, why),
        })
    }
}

fn hexadecimal(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
