//! Node configuration: the shared cluster file and each node's own settings.

pub(crate) mod mistakes;
mod seconds;

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;
use sha2::{Digest as _, Sha256};
use ticketing_host::input::{MAX_CONFIG_FILE, MIN_SECRET, check_address, read_file, read_pem, read_text};
use ticketing_proto::address::{HostPort, host_of};
use ticketing_proto::id::Token;
use ticketing_proto::lock::Checkpoints;
use ticketing_proto::server::{NodeNames, Nodes};
use ticketing_proto::wire::auth::Secret;

use self::mistakes::parse_toml;
use self::seconds::Seconds;
use crate::environment::Environment;
use crate::network::{Network, Tcp};
use crate::opened::Store;
use crate::peer::{PeerTls, PeerTlsError};

/// Each extra secret can cost one more connection attempt.
const MAX_EXTRA_SECRETS: usize = 3;
/// The maximum length of a cluster name in bytes.
const MAX_NAME: usize = 64;
/// The valid election timeouts, in seconds.
const ELECTION_TIMEOUT: RangeInclusive<f64> = 0.5..=60.0;

/// The cluster configuration, usually read from a file that is the same on all nodes.
///
/// ```toml
/// cluster = "shop"
/// secret-file = "peers.secret"    # or: [tls] with cert, key and ca
/// election-timeout = 1            # seconds, or "1500ms"; optional
///
/// [[node]]
/// id = 1
/// peer = "127.0.0.1:5301"         # address for peers
/// client = "127.0.0.1:5225"       # address for clients
/// client-t2 = "127.0.0.1:5227"    # address for T2 clients, optional
/// ```
///
/// The listed nodes bootstrap the cluster once. After that, membership is stored in the Raft log, and a
/// member reads only its own addresses from this list.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ClusterConfig {
    /// The cluster name: 1 to 64 letters, digits, hyphens, underscores or dots. Peers with another name are
    /// rejected.
    pub name: String,
    /// The nodes.
    pub nodes: Vec<NodeAddresses>,
    /// How peers authenticate each other (`CL-17`).
    pub security: Security,
    /// How long followers wait for a silent leader. An election starts after 1 to 1.2 times this duration, or
    /// sooner if the leader's process exits. Defaults to 1 s.
    ///
    /// Set it to at least three times the round trip between peers, and at least 1.25 times the sum of one
    /// round trip and one fsync. [`Status::warnings`](crate::Status::warnings) reports when it is too short.
    pub election_timeout: Duration,
    /// Allows non-loopback peers without TLS, for trusted networks. It is enforced when [reading](Self::read)
    /// a file, but not for a configuration built in code.
    pub unencrypted_network: bool,
    /// The files that `security` was loaded from, so that the caller can check them.
    pub security_files: SecurityFiles,
    /// Up to three more valid peer secrets, for [rotation](crate::NodeHandle::reload_secrets). A node accepts
    /// all of them, and tries them in order if a peer rejects the secret in `security`.
    pub extra_secrets: Vec<Secret>,
    /// The files that `extra_secrets` were loaded from.
    pub extra_secret_files: Vec<PathBuf>,
    /// Whether a node without state may take part in a bootstrap. Otherwise it waits to be added to an existing
    /// cluster. Defaults to `true`.
    pub bootstrap: bool,
}

/// The paths of the peer credentials.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum SecurityFiles {
    /// The credentials were not loaded from a file.
    #[default]
    None,
    /// The shared secret file.
    Secret(PathBuf),
    /// The PEM files for TLS.
    Tls {
        /// The node's certificate and any intermediate certificates.
        certificate: PathBuf,
        /// The node's private key.
        key: PathBuf,
    },
}

/// A `[[node]]` entry in the cluster file.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct NodeAddresses {
    /// The nonzero node id. Never reuse an id, even for a node that has lost its state.
    pub id: u64,
    /// The `host:port` that peers connect to.
    pub peer: String,
    /// The `host:port` that clients connect to.
    pub client: String,
    /// The address to which T2 clients are redirected, spelled exactly as in their configuration.
    pub client_t2: Option<String>,
}

/// How peers authenticate each other (`CL-17`).
#[derive(Clone)]
#[non_exhaustive]
pub enum Security {
    /// A shared secret. Traffic after the handshake is neither encrypted nor integrity-protected, so use this
    /// only on one host or a trusted network.
    Secret(Secret),
    /// Mutual TLS.
    Tls(PeerTls),
}

impl std::fmt::Debug for Security {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(if matches!(self, Self::Secret(_)) { "Secret(hidden)" } else { "Tls" })
    }
}

/// An error in the cluster configuration.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClusterConfigError {
    /// A file could not be read.
    #[error("failed to read {}: {error}", .path.display())]
    File {
        /// The file's path.
        path: PathBuf,
        /// The underlying error.
        error: io::Error,
    },
    /// The cluster file could not be parsed.
    #[error("{0}")]
    Syntax(String),
    /// A setting has an invalid value.
    #[error("{0}")]
    Invalid(String),
    /// The TLS certificates or private key are invalid.
    #[error("[tls]: {0}")]
    Tls(#[from] PeerTlsError),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct File {
    cluster: String,
    secret_file: Option<PathBuf>,
    #[serde(default)]
    extra_secret_files: Vec<PathBuf>,
    /// Allows non-loopback peers without TLS.
    #[serde(default)]
    unencrypted_network: bool,
    tls: Option<TlsFiles>,
    bootstrap: Option<bool>,
    election_timeout: Option<Seconds>,
    #[serde(default)]
    node: Vec<NodeAddresses>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TlsFiles {
    cert: PathBuf,
    key: PathBuf,
    ca: PathBuf,
}

impl ClusterConfig {
    /// Creates a configuration with default settings.
    #[must_use]
    pub fn new(name: String, nodes: Vec<NodeAddresses>, security: Security) -> Self {
        let security_files = SecurityFiles::None;
        let election_timeout = Duration::from_secs(1);
        Self {
            name,
            nodes,
            security,
            election_timeout,
            unencrypted_network: false,
            security_files,
            extra_secrets: Vec::new(),
            extra_secret_files: Vec::new(),
            bootstrap: true,
        }
    }

    /// Reads a cluster file and the credential files that it names, relative to its directory. Performs
    /// blocking I/O.
    ///
    /// # Errors
    /// Fails if a file is unreadable or malformed, or a setting is invalid.
    pub fn read(path: &Path) -> Result<Self, ClusterConfigError> {
        let text = read_text(path, MAX_CONFIG_FILE).map_err(unreadable(path))?;
        Self::parse(&text, path.parent().unwrap_or(Path::new("")))
    }

    /// Returns the path of a cluster file and those of the credential files that it names, so that the caller
    /// can watch them for changes. An unreadable or malformed file names none. Performs blocking I/O.
    #[must_use]
    pub fn files(path: &Path) -> Vec<PathBuf> {
        let file = read_text(path, MAX_CONFIG_FILE).ok().and_then(|text| toml::from_str::<File>(&text).ok());
        let named = file.into_iter().flat_map(|file| {
            let tls = file.tls.into_iter().flat_map(|TlsFiles { cert, key, ca }| [cert, key, ca]);
            tls.chain(file.secret_file).chain(file.extra_secret_files)
        });
        let directory = path.parent().unwrap_or(Path::new(""));
        named.map(|name| directory.join(name)).chain([path.to_owned()]).collect()
    }

    /// Parses the contents of a cluster file and reads its credential files, relative to `directory`.
    /// Performs blocking I/O.
    ///
    /// # Errors
    /// Fails if a file is unreadable or malformed, or a setting is invalid.
    pub fn parse(text: &str, directory: &Path) -> Result<Self, ClusterConfigError> {
        let file: File = parse_toml(text).map_err(ClusterConfigError::Syntax)?;
        check_name(&file.cluster)?;
        check_tcp_addresses(&file.node)?;
        check_nodes(&file.node)?;
        let (security, security_files) = match (file.secret_file, file.tls) {
            (Some(path), None) => {
                let remote = file.node.iter().find(|node| !is_loopback(&node.peer));
                if let Some(node) = remote.filter(|_| !file.unencrypted_network) {
                    return invalid(format!(
                        "peer = {:?}: peer traffic would leave this host unencrypted; configure [tls], or \
                         set `unencrypted-network = true` if the network is trusted",
                        node.peer
                    ));
                }
                let path = resolve(directory, "secret-file", &path)?;
                (Security::Secret(secret(&path)?), SecurityFiles::Secret(path))
            }
            (None, Some(TlsFiles { cert, key, ca })) => {
                let certificate = resolve(directory, "tls.cert", &cert)?;
                let key = resolve(directory, "tls.key", &key)?;
                let ca = resolve(directory, "tls.ca", &ca)?;
                let read = |path| read_pem(path).map_err(unreadable(path));
                let tls = PeerTls::from_pem(&read(&certificate)?, &read(&key)?, &read(&ca)?)
                    .map_err(|error| error.in_files(&certificate, &key, &ca))?;
                (Security::Tls(tls), SecurityFiles::Tls { certificate, key })
            }
            (None, None) => {
                return invalid("peer authentication is not configured: set secret-file or [tls]");
            }
            (Some(_), Some(_)) => return invalid("secret-file and [tls] are both set: remove one of them"),
        };
        let mut config = Self::new(file.cluster, file.node, security);
        config.unencrypted_network = file.unencrypted_network;
        config.security_files = security_files;
        config.bootstrap = file.bootstrap.unwrap_or(config.bootstrap);
        for path in &file.extra_secret_files {
            let path = resolve(directory, "extra-secret-files", path)?;
            config.extra_secrets.push(secret(&path)?);
            config.extra_secret_files.push(path);
        }
        config.check_secrets()?;
        if let Some(Seconds(secs)) = file.election_timeout {
            if !ELECTION_TIMEOUT.contains(&secs) {
                let least = ELECTION_TIMEOUT.start();
                let most = ELECTION_TIMEOUT.end();
                return invalid(format!("election-timeout = {secs}: must be {least} to {most} seconds"));
            }
            config.election_timeout = Duration::from_secs_f64(secs);
        }
        Ok(config)
    }

    /// Validates the name, addresses and secret. [`Node::start`](crate::Node::start) also calls this.
    ///
    /// # Errors
    /// [`ClusterConfigError::Invalid`]
    pub fn check(&self) -> Result<(), ClusterConfigError> {
        check_name(&self.name)?;
        check_nodes(&self.nodes)?;
        self.check_secrets()
    }

    pub(crate) fn check_secrets(&self) -> Result<(), ClusterConfigError> {
        match (&self.security, self.extra_secrets.len()) {
            (Security::Tls(_), 0) => Ok(()),
            (Security::Tls(_), _) => invalid("extra-secret-files and [tls] are both set: remove one of them"),
            (Security::Secret(_), 0..=MAX_EXTRA_SECRETS) => self
                .secrets()
                .iter()
                .try_for_each(|secret| check_secret(secret.expose(), "the cluster secret")),
            (Security::Secret(_), count) => invalid(format!(
                "extra-secret-files lists {count} secrets; at most {MAX_EXTRA_SECRETS} are allowed"
            )),
        }
    }

    /// Returns the secrets for the peer handshake, in order of preference.
    pub(crate) fn secrets(&self) -> Vec<Secret> {
        match &self.security {
            Security::Secret(secret) => [secret].into_iter().chain(&self.extra_secrets).cloned().collect(),
            Security::Tls(_) => vec![Secret::default()],
        }
    }

    /// Returns the node with the given id.
    #[must_use]
    pub fn node(&self, id: u64) -> Option<&NodeAddresses> {
        self.nodes.iter().find(|node| node.id == id)
    }

    /// Returns the fingerprint by which V3 clients identify the cluster.
    ///
    /// It is the SHA-256 of the following text, with the nodes in file order, which must match the order of
    /// the clients' addresses. Replacing a node at the same address does not change it.
    ///
    /// ```text
    /// ticketing cluster NAME LF
    /// CLIENT LF                    for each node, its address for clients
    /// ```
    #[must_use]
    pub fn fingerprint(&self) -> [u8; 32] {
        let mut hash = Sha256::new().chain_update(format!("ticketing cluster {}\n", self.name));
        for NodeAddresses { client, .. } in &self.nodes {
            hash.update(format!("{client}\n"));
        }
        hash.finalize().into()
    }

    /// Returns the cluster description for T2 and V3 clients, for use as
    /// [`Wires::nodes`](ticketing_proto::server::Wires::nodes).
    #[must_use]
    pub fn known_to_clients(&self) -> Nodes {
        let names = |node: &NodeAddresses| NodeNames {
            client: node.client.as_str().into(),
            client_t2: node.client_t2.as_deref().map(Into::into),
        };
        Nodes { fingerprint: self.fingerprint(), nodes: self.nodes.iter().map(names).collect() }
    }
}

/// The configuration of one node.
#[derive(Clone)]
#[non_exhaustive]
pub struct NodeConfig {
    /// The cluster.
    pub cluster: ClusterConfig,
    /// This node's id.
    pub id: u64,
    /// Where the Raft log and snapshots are stored.
    pub storage: Storage,
    /// The proposed first fencing token of a new cluster (`FI-8`). The cluster uses the highest that its
    /// initial members propose. With `None`, for example when the clock is wrong, the node cannot bootstrap a
    /// cluster but can run in an existing one.
    pub first_token: Option<Token>,
    /// The lowest fencing token that this node issues as leader. Set it after restoring from a backup, which
    /// may lack recently issued tokens (`CL-18`).
    pub least_token: Option<Token>,
    /// When migrating from a standalone server, how long that server's leases may remain valid. The bootstrap
    /// waits for this long, and the node cannot join an existing cluster (`CL-18`). `first_token` must exceed
    /// that server's tokens.
    pub earlier_leases: Option<Duration>,
    /// The checkpoints that a new cluster starts with, from a standalone server or an export (`CP-4`, `CP-6`).
    ///
    /// The cluster commits the highest numbers of all its initial members before it serves. Pass them on every
    /// start until then. They are ignored afterwards, and by a node that joins an existing cluster. A node
    /// refuses to join if they come from the file `checkpoints` in its state directory.
    pub checkpoints: Arc<Checkpoints>,
    /// How long the node waits after starting before it bootstraps a cluster. This lets an existing cluster
    /// contact a member that has lost its state, even if the member's file lists no other nodes.
    ///
    /// Defaults to 2 s. If the file lists only this node, it defaults to twice the election timeout, but at
    /// least 2 s.
    pub founding_delay: Duration,
    /// The bind address for peer connections. Defaults to the node's `peer` address. Set it behind NAT or in
    /// a container.
    pub listen: Option<String>,
    /// How long a proposal may take before it is reported as indeterminate (`CL-12`). Defaults to twice the
    /// election timeout, but at least 2 s.
    pub proposal_timeout: Duration,
    /// The transport between nodes. Defaults to TCP.
    pub network: Arc<dyn Network>,
    #[doc(hidden)]
    pub environment: Environment,
    /// Overrides `storage`.
    #[doc(hidden)]
    pub store: Option<Arc<dyn Store>>,
}

/// The storage for a node's log and snapshots.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Storage {
    /// A dedicated directory, created if it is missing.
    Directory(PathBuf),
    /// Memory only, mainly for tests. After a restart, the node must join under a new id (`CL-15`).
    Memory,
}

impl NodeConfig {
    /// Creates a configuration with default settings.
    #[must_use]
    pub fn new(
        cluster: ClusterConfig,
        id: u64,
        storage: Storage,
        first_token: impl Into<Option<Token>>,
    ) -> Self {
        Self {
            proposal_timeout: cluster.election_timeout.saturating_mul(2).max(Duration::from_secs(2)),
            // If the file lists no other node, an existing cluster may not contact this one until an election
            // starts.
            founding_delay: match cluster.nodes.len() {
                0 | 1 => cluster.election_timeout.saturating_mul(2).max(Duration::from_secs(2)),
                _ => Duration::from_secs(2),
            },
            cluster,
            id,
            storage,
            first_token: first_token.into(),
            least_token: None,
            earlier_leases: None,
            checkpoints: Arc::default(),
            listen: None,
            network: Arc::new(Tcp),
            environment: Environment::default(),
            store: None,
        }
    }
}

fn check_name(name: &str) -> Result<(), ClusterConfigError> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    if (1..=MAX_NAME).contains(&name.len()) && name.bytes().all(is_allowed) {
        return Ok(());
    }
    invalid(format!(
        "cluster = {name:?}: the name must be 1 to {MAX_NAME} letters, digits, hyphens, underscores or dots"
    ))
}

fn named_addresses(node: &NodeAddresses) -> impl Iterator<Item = (&'static str, &String)> {
    let client_t2 = node.client_t2.iter().map(|address| ("client-t2", address));
    [("peer", &node.peer), ("client", &node.client)].into_iter().chain(client_t2)
}

/// Applies to files only: a configuration built in code may name the hosts of a custom [`Network`].
fn check_tcp_addresses(nodes: &[NodeAddresses]) -> Result<(), ClusterConfigError> {
    for (name, address) in nodes.iter().flat_map(named_addresses) {
        // Only the resolver reads a peer address, and it accepts IPv6 without brackets.
        let is_bare_v6 = HostPort::split(address).is_some_and(|HostPort { host, is_bracketed, port }| {
            !is_bracketed
                && host.parse::<std::net::Ipv6Addr>().is_ok()
                && matches!(port.parse::<u16>(), Ok(1..))
        });
        if name == "peer" && is_bare_v6 {
            continue;
        }
        let checked = match address.strip_suffix(":0") {
            // No peer or redirect refers to a single node, so the OS may choose its ports.
            Some(host) if nodes.len() == 1 => check_address(&format!("{host}:1")),
            _ => check_address(address),
        };
        checked.or_else(|why| invalid(format!("{name} = {address:?}: {why}")))?;
    }
    Ok(())
}

fn check_nodes(nodes: &[NodeAddresses]) -> Result<(), ClusterConfigError> {
    if nodes.is_empty() {
        return invalid("no nodes are configured: add a [[node]] section");
    }
    let mut ids = BTreeSet::new();
    let mut addresses = BTreeSet::new();
    for node in nodes {
        if node.id == 0 || !ids.insert(node.id) {
            return invalid(format!("id = {}: node ids must be unique and nonzero", node.id));
        }
        for (name, address) in named_addresses(node) {
            let parts = HostPort::split(address);
            if parts.is_none_or(|parts| parts.host.is_empty() || parts.port.parse::<u16>().is_err()) {
                return invalid(format!("{name} = {address:?}: expected host:port"));
            }
            if host_of(address).parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified()) {
                return invalid(format!(
                    "{name} = {address:?}: a wildcard address is not reachable; use the address that \
                     others connect to, and set the bind address in the node's own options"
                ));
            }
            if !addresses.insert(address.to_ascii_lowercase()) {
                return invalid(format!("{name} = {address:?}: duplicate address; each must be unique"));
            }
        }
    }
    Ok(())
}

fn is_loopback(address: &str) -> bool {
    let host = host_of(address);
    host.eq_ignore_ascii_case("localhost") || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

/// Returns the path that the setting `key` names, relative to `directory`.
fn resolve(directory: &Path, key: &str, path: &Path) -> Result<PathBuf, ClusterConfigError> {
    if path.as_os_str().as_encoded_bytes().trim_ascii().is_empty() {
        return invalid(format!("{key}: the path is empty; set it to a file"));
    }
    Ok(directory.join(path))
}

fn secret(path: &Path) -> Result<Secret, ClusterConfigError> {
    let bytes = read_file(path, MAX_CONFIG_FILE).map_err(unreadable(path))?;
    let secret = bytes.trim_suffix(b"\n");
    let secret = secret.trim_suffix(b"\r");
    check_secret(secret, &format!("the secret in {}", path.display()))?;
    Ok(Secret::new(secret))
}

fn check_secret(secret: &[u8], name: &str) -> Result<(), ClusterConfigError> {
    if secret.len() < MIN_SECRET {
        return invalid(format!("{name} has {} bytes; at least {MIN_SECRET} are required", secret.len()));
    }
    Ok(())
}

fn unreadable(path: &Path) -> impl FnOnce(io::Error) -> ClusterConfigError {
    |error| ClusterConfigError::File { path: path.to_owned(), error }
}

fn invalid<T>(why: impl Into<String>) -> Result<T, ClusterConfigError> {
    Err(ClusterConfigError::Invalid(why.into()))
}

#[cfg(test)]
mod tests;
