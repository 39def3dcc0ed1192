//! What a node is told at its start: the cluster's file, and what is of this node alone.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;
use sha2::{Digest as _, Sha256};
use ticketing_proto::id::Token;
use ticketing_proto::server::{NodeNames, Nodes};
use ticketing_proto::wire::auth::Secret;

use crate::inject::Environment;
use crate::network::{Network, Tcp};
use crate::peer::{PeerTls, PeerTlsError};

/// The least length of a secret in bytes.
const MIN_SECRET: usize = 16;
/// The greatest length of a cluster's name in bytes.
const MAX_NAME: usize = 64;
/// In seconds. Heartbeats come some eight times as often, and each has to be answered before the next one.
const ELECTION_TIMEOUT: RangeInclusive<f64> = 0.5..=60.0;

/// A cluster as its file describes it, which is the same for all nodes:
///
/// ```toml
/// cluster = "shop"
/// secret-file = "peers.secret"    # or: [tls] with cert, key and ca
/// election-timeout = 1            # seconds, may be left out
///
/// [[node]]
/// id = 1
/// peer = "127.0.0.1:5301"         # where the other nodes reach it
/// client = "127.0.0.1:5225"       # where clients reach it
/// client-t2 = "127.0.0.1:5227"    # the same for clients of the wire T2, if there are any
/// ```
///
/// The nodes in it found the cluster together, once. From then on the cluster itself knows its members, and of this
/// list a node takes its own addresses alone.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ClusterConfig {
    /// Its name: 1 to 64 letters, digits, hyphens, underscores or dots. Nodes of other clusters are refused.
    pub name: String,
    /// The nodes.
    pub nodes: Vec<NodeAddresses>,
    /// How peers know each other.
    pub security: Security,
    /// For so long the other nodes must not have heard of the leader before they elect another one; the election then
    /// takes place within a fifth of that again. 1 s unless changed, which a busy machine in a local network keeps.
    /// Where its process has ended, nobody waits for so long.
    pub election_timeout: Duration,
    /// Whether peers beyond this host may be without TLS, as nobody else reaches their network. [Reading](Self::read) a file checks
    /// that; who makes a configuration in code sees to it.
    pub unencrypted_network: bool,
    /// The files that `security` was read from, for who judges them.
    pub security_files: SecurityFiles,
}

/// The files by which peers know each other.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum SecurityFiles {
    /// It is from no file.
    #[default]
    None,
    /// The secret.
    Secret(PathBuf),
    /// Both are PEM.
    Tls {
        /// The node's certificate, and those between it and the authority's.
        certificate: PathBuf,
        /// Its key.
        key: PathBuf,
    },
}

/// A node in the cluster's file.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct NodeAddresses {
    /// Its id, not 0. It is never given to another node, nor to this one after it has lost its state.
    pub id: u64,
    /// Where the other nodes reach it: host and port.
    pub peer: String,
    /// Where clients reach it: host and port.
    pub client: String,
    /// The same for clients of the wire T2, which are sent there: spelled as they have it.
    pub client_t2: Option<String>,
}

/// How peers know each other (`CL-17`).
#[derive(Clone)]
#[non_exhaustive]
pub enum Security {
    /// Each proves that it knows the secret. What follows is neither encrypted nor protected, so it is for one host, or
    /// for a network that nobody else reaches.
    Secret(Secret),
    /// TLS with certificates for both.
    Tls(PeerTls),
}

impl std::fmt::Debug for Security {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(if matches!(self, Self::Secret(_)) { "Secret(hidden)" } else { "Tls" })
    }
}

/// A cluster that can't be as it is configured, in its file or in code.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClusterConfigError {
    /// A file can't be read.
    #[error("can't read {}: {error}", .path.display())]
    File {
        /// Which.
        path: PathBuf,
        /// Why.
        error: io::Error,
    },
    /// It is not written as it should be.
    #[error("{0}")]
    Syntax(String),
    /// It says something that can't be.
    #[error("{0}")]
    Invalid(String),
    /// The certificates or the key can't be used.
    #[error("[tls]: {0}")]
    Tls(#[from] PeerTlsError),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct File {
    cluster: String,
    secret_file: Option<PathBuf>,
    /// Without TLS, peers beyond this host are refused unless this says that their network is safe.
    #[serde(default)]
    unencrypted_network: bool,
    tls: Option<TlsFiles>,
    election_timeout: Option<f64>,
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
    /// A cluster with everything else as most want it.
    #[must_use]
    pub fn new(name: String, nodes: Vec<NodeAddresses>, security: Security) -> Self {
        let security_files = SecurityFiles::None;
        let election_timeout = Duration::from_secs(1);
        Self { name, nodes, security, election_timeout, unencrypted_network: false, security_files }
    }

    /// Reads a cluster's file, and the files that it names; their paths are relative to its directory. It blocks.
    ///
    /// # Errors
    /// [`ClusterConfigError`]
    pub fn read(path: &Path) -> Result<Self, ClusterConfigError> {
        let text = String::from_utf8(read(path)?);
        let text =
            text.map_err(|_| ClusterConfigError::Syntax(format!("{} is not UTF-8", path.display())))?;
        Self::parse(&text, path.parent().unwrap_or(Path::new("")))
    }

    /// Reads the text of a cluster's file. The paths in it are relative to `directory`. It blocks.
    ///
    /// # Errors
    /// [`ClusterConfigError`]
    pub fn parse(text: &str, directory: &Path) -> Result<Self, ClusterConfigError> {
        let file: File = toml::from_str(text).map_err(|error| {
            // Without the line itself: it may have a secret that is there by mistake.
            let line = error.span().map_or(1, |span| 1 + text[..span.start].matches('\n').count());
            ClusterConfigError::Syntax(format!("line {line}: {}", error.message()))
        })?;
        check_name(&file.cluster)?;
        check_nodes(&file.node)?;
        let (security, security_files) = match (file.secret_file, file.tls) {
            (Some(path), None) => {
                let beyond = file.node.iter().find(|node| !is_loopback(&node.peer));
                if let Some(node) = beyond.filter(|_| !file.unencrypted_network) {
                    return invalid(format!(
                        "peer = {:?}: with a secret alone, peers speak unencrypted, which is for one host; use [tls], or \
                         say `unencrypted-network = true` if nobody else reaches that network",
                        node.peer
                    ));
                }
                let path = directory.join(path);
                (Security::Secret(secret(&path)?), SecurityFiles::Secret(path))
            }
            (None, Some(TlsFiles { cert, key, ca })) => {
                let [certificate, key, ca] = [cert, key, ca].map(|path| directory.join(path));
                let tls = PeerTls::from_pem(&read(&certificate)?, &read(&key)?, &read(&ca)?)?;
                (Security::Tls(tls), SecurityFiles::Tls { certificate, key })
            }
            (None, None) => {
                return invalid("peers need to know each other: name a secret-file, or use [tls]");
            }
            (Some(_), Some(_)) => return invalid("there are both a secret-file and [tls]: use one of them"),
        };
        let mut config = Self::new(file.cluster, file.node, security);
        (config.unencrypted_network, config.security_files) = (file.unencrypted_network, security_files);
        if let Some(secs) = file.election_timeout {
            if !ELECTION_TIMEOUT.contains(&secs) {
                let (least, most) = (ELECTION_TIMEOUT.start(), ELECTION_TIMEOUT.end());
                return invalid(format!("election-timeout = {secs}: it is {least} to {most} seconds"));
            }
            config.election_timeout = Duration::from_secs_f64(secs);
        }
        Ok(config)
    }

    /// Whether name, addresses and secret are such as a file may have. [`Node::start`](crate::Node::start) looks, too.
    ///
    /// # Errors
    /// [`ClusterConfigError::Invalid`]
    pub fn check(&self) -> Result<(), ClusterConfigError> {
        check_name(&self.name)?;
        check_nodes(&self.nodes)?;
        match &self.security {
            Security::Secret(secret) => check_secret(secret.expose(), "the secret of the nodes"),
            Security::Tls(_) => Ok(()),
        }
    }

    /// The node with that id.
    #[must_use]
    pub fn node(&self, id: u64) -> Option<&NodeAddresses> {
        self.nodes.iter().find(|node| node.id == id)
    }

    /// What clients of the wire V3 are told that the cluster is, besides its addresses: SHA-256 of its name, and of the nodes
    /// in the order of the file, which is that of the clients' addresses. A node that takes the place of another one, and its
    /// address, changes nothing.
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

    /// What a server tells clients of other wires than the text one of its cluster, to be put into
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

/// What a node is told at its start.
#[derive(Clone)]
#[non_exhaustive]
pub struct NodeConfig {
    /// The cluster.
    pub cluster: ClusterConfig,
    /// Which of its nodes this is.
    pub id: u64,
    /// Where the log is.
    pub storage: Storage,
    /// The first token of a new cluster (`FI-8`): of those that its nodes bring, the greatest one counts. Without one, as
    /// where the clock is wrong, a node founds no cluster; it goes on in the one that it has.
    pub first_token: Option<Token>,
    /// While this node leads, it gives no lower token than this one: for a cluster whose nodes have their state from a
    /// backup, and may not know all tokens that were given (`CL-18`).
    pub least_token: Option<Token>,
    /// The first token is that behind all tokens of a server alone, whose locks may be in use for so long from now on. The
    /// cluster is not founded before, and one that exists does not take this node in (`CL-18`).
    pub earlier_leases: Option<Duration>,
    /// For so long after its start a node founds no cluster: one that exists and knows this node, which has lost its state
    /// then, looks for it meanwhile, also where this node's file does not name the others. Unless changed it is 2 s, and where
    /// that file names this node alone, twice the election timeout if that is more.
    pub founding_delay: Duration,
    /// Where connections of other nodes are taken, if not at the node's address for peers: behind a translation of
    /// addresses, or in a container.
    pub listen: Option<String>,
    /// After so long without an outcome a proposal's outcome counts as unknown (`CL-12`). Twice the election timeout, and 2 s at
    /// least, unless changed.
    pub proposal_timeout: Duration,
    /// How nodes reach each other. TCP unless changed.
    pub network: Arc<dyn Network>,
    #[doc(hidden)]
    pub environment: Environment,
}

/// Where a node keeps its log and its snapshots.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Storage {
    /// In a directory of its own, which is made if it is not there.
    Directory(PathBuf),
    /// In memory: for tests, and for those who say so. Such a node does not come back when it has stopped, but joins
    /// under a new id (`CL-15`).
    Memory,
}

impl NodeConfig {
    /// A node with everything else as most want it.
    #[must_use]
    pub fn new(
        cluster: ClusterConfig,
        id: u64,
        storage: Storage,
        first_token: impl Into<Option<Token>>,
    ) -> Self {
        Self {
            proposal_timeout: cluster.election_timeout.saturating_mul(2).max(Duration::from_secs(2)),
            // Where the file names no other node, it is found by those alone who miss their leader.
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
            listen: None,
            network: Arc::new(Tcp),
            environment: Environment::default(),
        }
    }
}

fn check_name(name: &str) -> Result<(), ClusterConfigError> {
    let is_in_names = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    if (1..=MAX_NAME).contains(&name.len()) && name.bytes().all(is_in_names) {
        return Ok(());
    }
    invalid(format!(
        "cluster = {name:?}: a name is 1 to {MAX_NAME} letters, digits, hyphens, underscores or dots"
    ))
}

fn check_nodes(nodes: &[NodeAddresses]) -> Result<(), ClusterConfigError> {
    if nodes.is_empty() {
        return invalid("there is no [[node]]");
    }
    let (mut ids, mut addresses) = (BTreeSet::new(), BTreeSet::new());
    for node in nodes {
        if node.id == 0 || !ids.insert(node.id) {
            return invalid(format!("id = {}: ids are distinct, and not 0", node.id));
        }
        let client_t2 = node.client_t2.iter().map(|address| ("client-t2", address));
        for (name, address) in [("peer", &node.peer), ("client", &node.client)].into_iter().chain(client_t2) {
            let port = address.rsplit_once(':').filter(|(host, _)| !host.is_empty());
            if port.is_none_or(|(_, port)| port.parse::<u16>().is_err()) {
                return invalid(format!("{name} = {address:?}: an address is host:port"));
            }
            let is_any = port.is_some_and(|(host, _)| {
                host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified())
            });
            if is_any {
                return invalid(format!(
                    "{name} = {address:?}: nobody reaches a node there. Say where others do; on which of its addresses a node \
                     listens is said by its own options"
                ));
            }
            if !addresses.insert(address) {
                return invalid(format!("{name} = {address:?}: it is there twice"));
            }
        }
    }
    Ok(())
}

fn is_loopback(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']');
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

fn secret(path: &Path) -> Result<Secret, ClusterConfigError> {
    let bytes = read(path)?;
    let secret = bytes.strip_suffix(b"\n").unwrap_or(&bytes);
    let secret = secret.strip_suffix(b"\r").unwrap_or(secret);
    check_secret(secret, &format!("the secret in {}", path.display()))?;
    Ok(Secret::new(secret))
}

fn check_secret(secret: &[u8], name: &str) -> Result<(), ClusterConfigError> {
    if secret.len() < MIN_SECRET {
        return invalid(format!("{name} has {} bytes; it needs {MIN_SECRET} at least", secret.len()));
    }
    Ok(())
}

fn read(path: &Path) -> Result<Vec<u8>, ClusterConfigError> {
    fs::read(path).map_err(|error| ClusterConfigError::File { path: path.to_owned(), error })
}

fn invalid<T>(why: impl Into<String>) -> Result<T, ClusterConfigError> {
    Err(ClusterConfigError::Invalid(why.into()))
}

#[cfg(test)]
mod tests;
