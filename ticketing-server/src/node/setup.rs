//! Reads and validates a node's configuration, for both startup and `--check-config`.

use std::fmt;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs as _};
use std::path::PathBuf;

use ticketing_cluster::{
    ClusterConfig, Node, NodeAddresses, NodeConfig, PeerTlsError, Security, SecurityFiles, StartError,
    Storage,
};
use ticketing_program::{Failure, HttpSettings, Loaded, SYSTEM, Settings};
use ticketing_tokio::{Token, Wire};
use tracing::warn;

use super::admin::{CLUSTER_REQUESTS, HISTORY_REQUESTS, LOCK_REQUESTS};
use super::{reach, secrets};

/// Descriptors for Raft log segments and snapshots, and three for a replacement of the watermark.
const STORAGE_DESCRIPTORS: usize = 35;
/// Descriptors for unauthenticated peer connections, which the node limits to this number.
const HANDSHAKE_DESCRIPTORS: usize = 32;
/// Descriptors for the long-lived connections to and from one peer.
const PEER_DESCRIPTORS: usize = 5;

/// The source of a cluster's configuration.
#[derive(Clone, Debug)]
pub enum ClusterSource {
    /// A cluster file.
    File(PathBuf),
    /// A configuration built in code.
    Config(Box<ClusterConfig>),
}

/// The options that make a server a cluster node.
pub struct Membership {
    cluster: ClusterSource,
    node: String,
    listen_peers: Option<SocketAddr>,
}

impl Membership {
    /// Selects `node` by its id or peer address. `listen_peers` overrides the bind address for peers.
    #[must_use]
    pub const fn new(cluster: ClusterSource, node: String, listen_peers: Option<SocketAddr>) -> Self {
        Self { cluster, node, listen_peers }
    }

    /// Returns the path of the cluster file, if there is one.
    pub(crate) fn file(&self) -> Option<PathBuf> {
        match &self.cluster {
            ClusterSource::File(path) => Some(path.clone()),
            ClusterSource::Config(_) => None,
        }
    }
}

/// The validated configuration of this node and its cluster.
pub(crate) struct NodeSetup {
    pub(crate) cluster: ClusterConfig,
    /// The cluster file, if there is one.
    pub(crate) path: Option<PathBuf>,
    /// This node's entry in the cluster file.
    pub(crate) node: NodeAddresses,
    /// Overrides the bind address for peer connections.
    listen_peers: Option<SocketAddr>,
    storage: Storage,
    /// The reason why peers will reject the certificate, if there is one.
    pub(crate) refusal: Option<String>,
}

impl NodeSetup {
    /// Reads the cluster's configuration and finds this node in it. Adds warnings to `settings`. The Raft log is
    /// stored in the state directory.
    pub(crate) fn read(membership: Membership, settings: &mut Settings) -> Result<Self, Failure> {
        let Membership { cluster, node, listen_peers } = membership;
        let (cluster, path) = match cluster {
            ClusterSource::File(path) => (ClusterConfig::read(&path), Some(path)),
            ClusterSource::Config(cluster) => (cluster.check().map(|()| *cluster), None),
        };
        let wrong = |error| match &path {
            Some(path) => Failure::usage(format_args!("--cluster {}: {error}", path.display())),
            None => Failure::usage(format_args!("invalid cluster configuration: {error}")),
        };
        let cluster = cluster.map_err(|error| wrong(error.to_string()))?;
        let is_named = |known: &&NodeAddresses| known.peer == node || node.parse() == Ok(known.id);
        let Some(node) = cluster.nodes.iter().find(is_named).cloned() else {
            return Err(wrong(match path {
                Some(_) => format!("--node {node:?} matches no `id` or `peer` in the file"),
                None => format!("no node has the id {node}"),
            }));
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
        let Loaded { mut refusal, warnings, .. } = secrets::validate(&cluster.security_files)?;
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
        let mismatches = bind_mismatches(&node, settings, listen_peers);
        settings.loaded.warnings.extend(mismatches);
        let storage = Storage::Directory(directory);
        Ok(Self { cluster, path, node, listen_peers, storage, refusal })
    }

    /// Returns the number of file descriptors to reserve for storage and peers.
    pub(crate) fn descriptors(&self) -> u64 {
        // Leave room for a replacement node that the file does not list yet.
        let nodes = self.cluster.nodes.len() + 1;
        // Every node forwards its status requests to the leader, which then connects to every member.
        let to_leader = CLUSTER_REQUESTS * nodes * nodes + LOCK_REQUESTS * nodes;
        // Health and history requests go directly from each node to all others. One health request is periodic.
        let requests = to_leader + 2 * (CLUSTER_REQUESTS + HISTORY_REQUESTS + 1) * (nodes - 2);
        (STORAGE_DESCRIPTORS + HANDSHAKE_DESCRIPTORS + PEER_DESCRIPTORS * nodes + requests) as u64
    }

    /// Performs the checks of `--check-config`, including that of the Raft log.
    pub(crate) fn check(
        &self,
        settings: &Settings,
        http: &HttpSettings,
        mut warn: impl FnMut(fmt::Arguments<'_>),
    ) -> Result<(), Failure> {
        if let Some(refusal) = &self.refusal {
            return Err(Failure::usage(refusal));
        }
        match self.listen(settings) {
            Ok(listen) => self.check_listen(settings, http, &listen)?,
            // The name may resolve only on the node's own host.
            Err(error) => warn(format_args!(
                "the node cannot start on this host: failed to resolve {}: {error}",
                self.node.client
            )),
        }
        settings.check_node_files()?;
        for warning in self.check_storage()? {
            warn(format_args!("{warning}"));
        }
        Ok(())
    }

    /// Returns the bind addresses for clients, unless they need DNS.
    pub(crate) fn literal_listen(&self, settings: &Settings) -> Vec<SocketAddr> {
        match settings.is_listen_given {
            true => settings.listen.clone(),
            false => self.node.client.parse().into_iter().collect(),
        }
    }

    /// Returns the bind address for peers, unless it needs DNS.
    pub(crate) fn literal_listen_peers(&self) -> Option<SocketAddr> {
        self.listen_peers.or_else(|| self.node.peer.parse().ok())
    }

    /// Reads the Raft log and the snapshot as a start would, and returns its warnings.
    pub(crate) fn check_storage(&self) -> Result<Vec<String>, Failure> {
        Node::check(&self.config(None)).map_err(start_failure)
    }

    /// Validates the bind addresses, for both `--check-config` and the start.
    pub(crate) fn check_listen(
        &self,
        settings: &Settings,
        http: &HttpSettings,
        listen: &[SocketAddr],
    ) -> Result<(), Failure> {
        settings.check_open(listen)?;
        let peers = self.literal_listen_peers();
        settings.check_distinct(&[listen, peers.as_slice(), http.listen.as_slice()].concat())
    }

    /// Returns the client bind addresses: `--listen`, or else the node's `client` address. Blocks on DNS.
    pub(super) fn listen(&self, settings: &Settings) -> io::Result<Vec<SocketAddr>> {
        match settings.is_listen_given {
            true => Ok(settings.listen.clone()),
            false => self.node.client.to_socket_addrs().map(Iterator::collect),
        }
    }

    /// Warns if the node's hostname resolves to loopback, which other hosts cannot reach. Blocks on DNS.
    pub(super) fn warn_if_loopback(&self, settings: &Settings) {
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

    pub(super) fn config(&self, first: Option<Token>) -> NodeConfig {
        let mut config = NodeConfig::new(self.cluster.clone(), self.node.id, self.storage.clone(), first);
        config.listen = self.listen_peers.map(|address| address.to_string());
        config
    }
}

pub(super) fn start_failure(error: StartError) -> Failure {
    match &error {
        // The directory belongs to another node, so a restart would not help.
        StartError::Storage(storage) if storage.kind() == io::ErrorKind::InvalidInput => {
            Failure::usage(error)
        }
        _ => Failure::new(SYSTEM, error),
    }
}

/// Returns warnings about bind addresses that miss the node's addresses in the cluster file.
fn bind_mismatches(node: &NodeAddresses, settings: &Settings, peers: Option<SocketAddr>) -> Vec<String> {
    let mut warnings = Vec::new();
    if settings.is_listen_given {
        let bound: Vec<IpAddr> = settings.listen.iter().map(SocketAddr::ip).collect();
        warnings.extend(reach::mismatch(&node.client, "--listen", &bound));
    }
    if let Some(peers) = peers {
        let mut bound = vec![peers.ip()];
        // Unlike the client ports, the peer port also accepts IPv4 on `::`.
        if peers.ip() == Ipv6Addr::UNSPECIFIED {
            bound.push(Ipv4Addr::UNSPECIFIED.into());
        }
        warnings.extend(reach::mismatch(&node.peer, "--listen-peers", &bound));
    }
    warnings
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
