//! Runs a cluster node: starts Raft and the lock server, and shuts them down together.

mod admin;
mod secrets;
mod setup;

use std::convert::identity;
use std::sync::Arc;
use std::time::Duration;

use ticketing_cluster::{CertificateExpiry, Node, Role, Security, drive, offer_features};
use ticketing_program::admin::LockService;
use ticketing_program::{HttpSettings, Loaded, LogHandle, Settings, ready_line};
use ticketing_tokio::{ClusterServer, Wire};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tracing::{error, info, warn};

use self::admin::AdminView;
pub(super) use self::setup::NodeSetup;
use self::setup::start_failure;
use super::http::{self, LocalBackend};
use super::reload::Hooks;
use super::{serve_until_shutdown, tunnels};
use crate::exit::{self, Failure};

/// How long shutdown waits for the Raft log to be flushed. A hung disk would otherwise block it forever.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// Serves as a cluster node. Raft runs on `runtime`.
pub(super) async fn serve(
    settings: &Settings,
    http: &HttpSettings,
    log: &LogHandle,
    mut hooks: Hooks,
    setup: NodeSetup,
    runtime: &Handle,
) -> Result<u8, Failure> {
    let id = setup.node.id;
    let system = |error: &dyn std::fmt::Display| Failure::new(exit::SYSTEM, error);
    let client = setup.node.client.clone();
    let listen = setup.listen(settings).map_err(|error| {
        system(&format_args!("failed to resolve client address {client}: {error}; fix it or set --listen"))
    })?;
    setup.check_listen(settings, http, &listen)?;
    setup.warn_if_loopback(settings);
    if let Some(refusal) = &setup.refusal {
        error!(error = %refusal, "peers will reject this node's certificate");
    }
    // Keep `start` alive while the node runs: its lock keeps a standalone server out of the state directory.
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
    let certificate_end = setup.certificate_end;
    let reloaded_file = matches!(setup.cluster.security, Security::Secret(_)).then(|| setup.path.clone());
    let mut config = setup.config(start.first_token);
    config.least_token = start.least_token;
    config.earlier_leases = start.earlier_leases;
    let bound = ClusterServer::bind_node(listen.as_slice(), server_config, &client).await;
    let (server, lead) = bound.map_err(|error| system(&error))?;
    let node = runtime.spawn(Node::start(config)).await.map_err(Failure::internal)?;
    let node = node.map_err(start_failure)?;
    // The server may accept a connection before `drive` first runs.
    offer_features(&node, &lead);
    if let Some(path) = reloaded_file {
        let node = node.handle();
        hooks.peer_secrets = Some(Box::new(move || secrets::reload(&path, &node)));
    }
    let reporter = node.handle();
    let report_expiry = move |loaded: &Loaded| {
        reporter.set_certificate_expiry(CertificateExpiry::new(loaded.certificate_end, certificate_end));
    };
    report_expiry(&settings.loaded);
    hooks.on_credentials(move |loaded, _| report_expiry(loaded));
    info!(node = id, "node started");

    let (handle, role) = (server.handle(), node.role());
    let ready = ready_line("ticketing", server.local_addrs(), server.other_addrs());
    let view = AdminView::new(node.handle(), runtime.clone(), v3_fingerprint, certificate_end);
    hooks.node = Some(Arc::new(view));
    admin::accept_lock_requests(&node.handle(), LockService::new(handle.overseen()));
    tunnels::attach(node.handle(), &handle, &lead);
    http::start(http, settings, LocalBackend::for_node(handle.clone(), node.handle()), &mut hooks)?;
    let (leave, leaves) = oneshot::channel::<()>();
    let driver = runtime.spawn({
        let handle = handle.clone();
        async move {
            let driven = drive(&node, &lead, async { drop(leaves.await) }).await;
            if let Err(why) = &driven {
                error!(%why, "the node has stopped; shutting down the server");
                handle.shut_down();
            }
            if timeout(STOP_TIMEOUT, node.stop()).await.is_err() {
                warn!("timed out flushing the Raft log; exiting anyway");
            }
            driven
        }
    });
    let mut driving = runtime.spawn({
        let handle = handle.clone();
        async move {
            let driven = driver.await;
            if driven.is_err() {
                // The driver panicked, and the server cannot work without it.
                handle.shut_down();
            }
            driven
        }
    });
    let mut driven = None;
    let transfer_leadership = async || {
        leave.send(()).ok();
        driven = Some((&mut driving).await);
    };
    let code =
        serve_until_shutdown(settings, log, &handle, hooks, &ready, server.serve(), transfer_leadership)
            .await?;
    if code != 0 {
        // A second signal asked for an immediate exit, so do not wait for the node.
        return Ok(code);
    }
    let driven = match driven {
        Some(driven) => driven,
        None => driving.await,
    };
    driven.and_then(identity).map_err(Failure::internal)?.map(|()| code).map_err(|why| {
        match &*role.borrow() {
            // A restart would not help.
            Role::WithoutState { .. } => Failure::usage(why),
            _ => Failure::new(exit::SYSTEM, why),
        }
    })
}

fn hexadecimal(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
