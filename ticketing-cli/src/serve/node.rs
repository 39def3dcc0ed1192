//! `ticketing serve` as a node of a cluster.

mod secrets;

use std::convert::identity;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use ticketing_cluster::{
    ClusterConfig, MembersError, Node, NodeAddresses, NodeConfig, NodeHandle, PeerTlsError, Role, Security,
    SecurityFiles, StartError, Status, Storage, Survey, Surveyed, drive,
};
use ticketing_program::admin::{
    Asked, Cluster, Clustered, Diagnosed, Diagnostics, Member, NodeStatus, NodeView, NotDone, Order,
};
use ticketing_program::{Credentials, HttpSettings, Loaded, LogHandle, SecretSource, Settings, ready_line};
use ticketing_tokio::{ClusterServer, Token, Wire};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::timeout;
use tracing::{error, info, warn};

use super::http::{self, LocalBackend};
use super::reload::Hooks;
use super::{serve_until_shutdown, tunnels};
use crate::exit::{self, Failure};

/// How long shutdown waits for the Raft log to be flushed. A hung disk would otherwise block it forever.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// Limit on concurrent `/api/cluster` requests, each of which opens peer connections.
const CLUSTER_REQUESTS: usize = 4;
/// Descriptors for Raft log segments and snapshots.
const STORAGE_DESCRIPTORS: usize = 32;
/// Descriptors for unauthenticated peer connections, which the node limits to this number.
const HANDSHAKE_DESCRIPTORS: usize = 32;
/// Descriptors for the long-lived connections to and from one peer.
const PEER_DESCRIPTORS: usize = 5;
/// Descriptors for forwarding clients to a leader of an older release, which needs a connection for each.
const FORWARDING_DESCRIPTORS: usize = 64;

/// The validated configuration of this node and its cluster.
pub(super) struct NodeSetup {
    cluster: ClusterConfig,
    /// The cluster file.
    path: PathBuf,
    /// This node's entry in the cluster file.
    node: NodeAddresses,
    /// Overrides the bind address for peer connections.
    listen_peers: Option<SocketAddr>,
    storage: Storage,
    /// The expiry of the peer certificate, in Unix seconds.
    certificate_end: Option<u64>,
    /// The reason why peers will reject the certificate, if there is one.
    refusal: Option<String>,
}

impl NodeSetup {
    /// Reads the cluster file and finds `node` by its id or peer address. Adds warnings to `settings`. The
    /// Raft log is stored in the state directory.
    pub(super) fn read(
        path: &Path,
        node: &str,
        listen_peers: Option<SocketAddr>,
        settings: &mut Settings,
    ) -> Result<Self, Failure> {
        let wrong = |error| Failure::usage(format_args!("--cluster {}: {error}", path.display()));
        let cluster = ClusterConfig::read(path).map_err(|error| wrong(error.to_string()))?;
        let is_named = |known: &&NodeAddresses| known.peer == node || node.parse() == Ok(known.id);
        let Some(node) = cluster.nodes.iter().find(is_named).cloned() else {
            return Err(wrong(format!("--node {node:?} matches no `id` or `peer` in the file")));
        };
        check_protocols(&cluster, settings).map_err(wrong)?;
        let is_open = matches!(cluster.security, Security::Secret(_)) && !cluster.unencrypted_network;
        if let Some(address) = listen_peers.filter(|address| is_open && !address.ip().is_loopback()) {
            return Err(wrong(format!(
                "--listen-peers {address}: without [tls], peer traffic is unencrypted and restricted to \
                 loopback; configure [tls], or set `unencrypted-network = true` on a trusted network"
            )));
        }
        let directory = settings
            .state_dir
            .clone()
            .ok_or_else(|| Failure::usage("a cluster node requires --state-dir for its Raft log"))?;
        let Loaded { certificate_end, mut refusal, warnings, .. } = validate(&cluster.security_files)?;
        settings.loaded.warnings.extend(warnings);
        settings.loaded.warnings.extend(secrets::extra_warnings(&cluster)?);
        if let (Security::Tls(tls), SecurityFiles::Tls { certificate, .. }) =
            (&cluster.security, &cluster.security_files)
            && let Err(error) = tls.check(&node.peer)
        {
            let message = format!("{}: {error}", certificate.display());
            match error {
                // This host's clock may be wrong, so the node still starts.
                PeerTlsError::OutsideValidity(_) => refusal = refusal.or(Some(message)),
                // The certificate is unused until a second node is added.
                _ if cluster.nodes.len() == 1 => settings.loaded.warnings.push(message),
                _ => return Err(Failure::usage(message)),
            }
        }
        let storage = Storage::Directory(directory);
        Ok(Self { cluster, path: path.to_owned(), node, listen_peers, storage, certificate_end, refusal })
    }

    /// Returns the number of file descriptors to reserve for storage and peers.
    pub(super) fn descriptors(&self) -> u64 {
        // Leave room for a replacement node that the file does not list yet.
        let nodes = self.cluster.nodes.len() + 1;
        // Every node forwards its status requests to the leader, which then connects to every member.
        let requests = CLUSTER_REQUESTS * nodes * nodes;
        let forwarding = if self.cluster.nodes.len() > 1 { FORWARDING_DESCRIPTORS } else { 0 };
        (STORAGE_DESCRIPTORS + HANDSHAKE_DESCRIPTORS + forwarding + PEER_DESCRIPTORS * nodes + requests)
            as u64
    }

    /// Performs the checks of `--check-config`, including that of the Raft log.
    pub(super) fn check(self, settings: &Settings, http: &HttpSettings) -> Result<(), Failure> {
        if let Some(refusal) = &self.refusal {
            return Err(Failure::usage(refusal));
        }
        match self.listen(settings) {
            Ok(listen) => self.check_listen(settings, http, &listen)?,
            // The name may resolve only on the node's own host.
            Err(error) => exit::say(format_args!(
                "warning: the node cannot start on this host: failed to resolve {}: {error}",
                self.node.client
            )),
        }
        settings.check_node_files()?;
        Node::check(&self.config(None)).map_err(start_failure)
    }

    /// Validates the bind addresses, for both `--check-config` and the start.
    fn check_listen(
        &self,
        settings: &Settings,
        http: &HttpSettings,
        listen: &[SocketAddr],
    ) -> Result<(), Failure> {
        settings.check_open(listen)?;
        let peers = self.listen_peers.or_else(|| self.node.peer.parse().ok());
        settings.check_distinct(&[listen, peers.as_slice(), http.listen.as_slice()].concat())
    }

    /// Returns the client bind addresses: `--listen`, or else the node's `client` address. Blocks on DNS.
    fn listen(&self, settings: &Settings) -> io::Result<Vec<SocketAddr>> {
        match settings.is_listen_given {
            true => Ok(settings.listen.clone()),
            false => self.node.client.to_socket_addrs().map(Iterator::collect),
        }
    }

    /// Warns if the node's hostname resolves to loopback, which other hosts cannot reach. Blocks on DNS.
    fn warn_if_loopback(&self, settings: &Settings) {
        let clients = (&self.node.client, settings.is_listen_given, "--listen");
        let peers = (&self.node.peer, self.listen_peers.is_some(), "--listen-peers");
        for (name, _, option) in [clients, peers].into_iter().filter(|&(_, is_given, _)| !is_given) {
            let is_name = name.parse::<SocketAddr>().is_err() && !name.starts_with("localhost:");
            let address = name.to_socket_addrs().ok().and_then(|mut found| found.next());
            if let Some(address) = address.filter(|found| is_name && found.ip().is_loopback()) {
                warn!(%name, %address, "the name resolves to loopback, which other hosts cannot reach; set {option}");
            }
        }
    }

    fn config(self, first: Option<Token>) -> NodeConfig {
        let mut config = NodeConfig::new(self.cluster, self.node.id, self.storage, first);
        config.listen = self.listen_peers.map(|address| address.to_string());
        config
    }
}

fn start_failure(error: StartError) -> Failure {
    match &error {
        // The directory belongs to another node, so a restart would not help.
        StartError::Storage(storage) if storage.kind() == io::ErrorKind::InvalidInput => {
            Failure::usage(error)
        }
        _ => Failure::new(exit::SYSTEM, error),
    }
}

/// Validates the peer secret or certificate with the same checks as client credentials.
fn validate(files: &SecurityFiles) -> Result<Loaded, Failure> {
    let credentials = match files.clone() {
        SecurityFiles::Secret(path) => Credentials::new(SecretSource::File(path), None, None)?,
        SecurityFiles::Tls { certificate, key } if cfg!(feature = "tls") => {
            Credentials::new(SecretSource::None, Some(certificate), Some(key))?
        }
        _ => Credentials::default(),
    };
    credentials.read()
}

/// Checks that the cluster file supports redirects for every protocol that the node listens on.
fn check_protocols(cluster: &ClusterConfig, settings: &Settings) -> Result<(), String> {
    let listens = |wire| settings.listen_over.iter().any(|&(other, _)| other == wire);
    let count = cluster.nodes.len();
    if listens(Wire::V3) && count != 3 && count != 5 {
        return Err(format!("--listen-v3: V3 clients require 3 or 5 nodes, but the file lists {count}"));
    }
    match cluster.nodes.iter().find(|node| node.client_t2.is_none()) {
        Some(node) if listens(Wire::T2) => {
            Err(format!("--listen-t2: node {} has no client-t2 address for redirects; add one", node.id))
        }
        _ => Ok(()),
    }
}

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
    lead.offer_extension(node.offers_extension());
    if let Some(path) = reloaded_file {
        let node = node.handle();
        hooks.peer_secrets = Some(Box::new(move || secrets::reload(&path, &node)));
    }
    info!(node = id, "node started");

    let (handle, role) = (server.handle(), node.role());
    let ready = ready_line("ticketing", server.local_addrs(), server.other_addrs());
    let view = Arc::new(AdminView {
        node: node.handle(),
        runtime: runtime.clone(),
        requests: Arc::new(Semaphore::new(CLUSTER_REQUESTS)),
        v3_fingerprint,
        certificate_end,
    });
    hooks.node = Some(view);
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

/// Exposes the node to the admin API.
struct AdminView {
    node: NodeHandle,
    /// The node's runtime. The admin API runs on a different one.
    runtime: Handle,
    /// Enforces [`CLUSTER_REQUESTS`].
    requests: Arc<Semaphore>,
    /// Set if the node listens for V3 clients.
    v3_fingerprint: Option<String>,
    /// The expiry of the peer certificate, in Unix seconds.
    certificate_end: Option<u64>,
}

impl AdminView {
    fn ask<T: Send + 'static>(
        &self,
        question: impl Future<Output = Result<T, NotDone>> + Send + 'static,
    ) -> Asked<T> {
        let (runtime, requests) = (self.runtime.clone(), Arc::clone(&self.requests));
        Box::pin(async move {
            let permit = requests.acquire_owned().await;
            // The task keeps the permit, because it continues if the HTTP client disconnects.
            let task = runtime.spawn(async move {
                let _permit = permit;
                question.await
            });
            task.await.unwrap_or_else(|_| Err(NotDone::Unknown("the node is shutting down".to_owned())))
        })
    }
}

impl Clustered for AdminView {
    fn look(&self) -> Option<NodeView> {
        let status = self.node.status()?;
        let others = status.members.iter().filter(|member| member.id != status.id);
        let others = others.filter_map(|member| Some((member.id, member.lag?, member.silent_for))).collect();
        let certificate_end = self.certificate_end;
        Some(NodeView { status: node_status(&status), writes: status.writes, others, certificate_end })
    }

    fn diagnostics(&self) -> Option<Diagnostics> {
        let Status { id, warnings, feature_level, max_feature_level, .. } = self.node.status()?;
        Some(Diagnostics::new(id, warnings, feature_level, max_feature_level))
    }

    fn is_joint(&self) -> bool {
        self.node.status().is_some_and(|status| status.is_joint)
    }

    fn survey(&self) -> Asked<Cluster> {
        let survey = self.survey_with_diagnostics();
        Box::pin(async move { Ok(survey.await?.inner) })
    }

    fn survey_with_diagnostics(&self) -> Asked<Diagnosed<Cluster>> {
        let (node, v3_fingerprint) = (self.node.clone(), self.v3_fingerprint.clone());
        self.ask(async move {
            let survey = node.survey().await.map_err(NotDone::Unknown)?;
            let diagnostics = survey.members.iter().filter_map(member_diagnostics).collect();
            Ok(Diagnosed::new(surveyed(survey, v3_fingerprint), diagnostics))
        })
    }

    fn change(&self, order: Order) -> Asked<()> {
        let order = match order {
            Order::Add { id, peer } => ticketing_cluster::Order::Add { id, peer },
            Order::Promote { id } => ticketing_cluster::Order::Promote { id },
            Order::Remove { id } => ticketing_cluster::Order::Remove { id },
            Order::Replace { old, new } => ticketing_cluster::Order::Replace { old, new },
            Order::Transfer { to } => ticketing_cluster::Order::Transfer { to },
        };
        let node = self.node.clone();
        self.ask(async move {
            node.order(order).await.map_err(|error| match error {
                MembersError::Refused(why) => NotDone::Refused(why),
                error => NotDone::Unknown(error.to_string()),
            })
        })
    }
}

fn node_status(status: &Status) -> NodeStatus {
    NodeStatus {
        id: status.id,
        is_ready: status.is_ready,
        is_leading: matches!(status.role, Role::Leading { .. }),
        leader: status.leader,
        term: status.term,
        leaders_seen: status.leaders_seen,
        voters: status.members.iter().filter(|member| member.is_voter).count() as u64,
        last_entry: status.last_entry,
        applied: status.applied,
        last_token: status.last_token,
        log_bytes: status.log_len,
        proposals: status.proposals,
    }
}

fn member_diagnostics(member: &Surveyed) -> Option<Diagnostics> {
    let report = member.report.as_ref().ok()?;
    Some(Diagnostics::new(member.id, report.warnings.clone(), report.feature_level, report.max_feature_level))
}

fn surveyed(survey: Survey, v3_fingerprint: Option<String>) -> Cluster {
    let members = survey.members.into_iter().map(|surveyed| {
        let (report, fault) = match surveyed.report {
            Ok(report) => (Some(report), None),
            Err(fault) => (None, Some(fault)),
        };
        Member {
            id: surveyed.id,
            peer: surveyed.member.peer_address,
            client: surveyed.member.client_address,
            is_voter: surveyed.is_voter,
            lag: surveyed.lag.filter(|_| survey.is_led),
            silent_seconds: surveyed.silent_millis.map(|millis| millis as f64 / 1e3),
            fault,
            is_ready: report.as_ref().map(|report| report.is_ready),
            log_bytes: report.as_ref().map(|report| report.log_len),
            version: report.map(|report| report.version),
        }
    });
    Cluster {
        name: survey.cluster,
        by: survey.by,
        leader: survey.is_led.then_some(survey.by),
        term: survey.term,
        members: members.collect(),
        v3_fingerprint,
    }
}

fn hexadecimal(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
