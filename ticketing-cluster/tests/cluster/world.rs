//! A cluster in one process.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tempfile::TempDir;
use ticketing_cluster::{
    ClusterConfig, Leadership, MembersError, Node, NodeAddresses, NodeConfig, Order, PeerTls, Proposal, Role,
    Security, Storage,
};
use ticketing_proto::id::Token;
use ticketing_proto::key::KeyRef;
use ticketing_proto::limits::LeaseSecs;
use ticketing_proto::lock::{Command, Keys};
use ticketing_proto::wire::auth::Secret;
use ticketing_test_support::certificates::Authority;
use tokio::time::{sleep, timeout};

use crate::network::TestNetwork;

/// The timeout that detects a hung test.
const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct World {
    pub(crate) network: TestNetwork,
    directory: TempDir,
    initial_members: Vec<NodeAddresses>,
    pub(crate) nodes: BTreeMap<u64, Node>,
    /// The CA that issues the nodes' certificates, if they use TLS.
    pub(crate) authority: Option<Authority>,
    /// The default is long, because a busy machine can pause a node for seconds.
    pub(crate) election_timeout: Duration,
    pub(crate) founding_delay: Duration,
    pub(crate) proposal_timeout: Duration,
}

/// Returns a TLS configuration with a certificate for the host of node `id`.
fn peer_tls(authority: &Authority, id: u64) -> PeerTls {
    let own = authority.peer(&format!("node-{id}"));
    let pem = [own.certificate, own.key, authority.pem()];
    // As saved by an editor that adds a byte order mark.
    let pem = pem.map(|text| format!("\u{feff}{text}"));
    let [certificate, key, authority] = pem.each_ref().map(String::as_bytes);
    PeerTls::from_pem(certificate, key, authority).unwrap()
}

pub(crate) fn peer(id: u64) -> String {
    format!("node-{id}:5301")
}

pub(crate) fn client(id: u64) -> String {
    format!("node-{id}:5225")
}

fn addresses(id: u64) -> NodeAddresses {
    NodeAddresses { id, peer: peer(id), client: client(id), client_t2: None }
}

pub(crate) fn token(value: u64) -> Token {
    Token::new(value).unwrap()
}

/// Encodes a grant of one key.
pub(crate) fn grant(key: &str) -> Vec<u8> {
    let keys = Keys::one(KeyRef::new(key.as_bytes()).unwrap());
    let mut encoded = Vec::new();
    Command::Grant { keys, lease: LeaseSecs::new(30).unwrap() }.write(&mut encoded);
    encoded
}

/// Encodes `count` grants of about 100 bytes each.
pub(crate) fn grants(name: &str, count: usize) -> Vec<u8> {
    (0..count).flat_map(|number| grant(&format!("{name}-{number:-<90}"))).collect()
}

impl World {
    /// Starts a cluster of nodes 1 to `count`.
    pub(crate) async fn new(count: u64) -> Self {
        Self::empty(count).started().await
    }

    /// Starts all initial members.
    pub(crate) async fn started(mut self) -> Self {
        for id in 1..=self.initial_members.len() as u64 {
            self.start(id).await;
        }
        self
    }

    /// Configures a cluster of `count` nodes without starting them.
    pub(crate) fn empty(count: u64) -> Self {
        Self {
            network: TestNetwork::default(),
            directory: tempfile::tempdir().unwrap(),
            initial_members: (1..=count).map(addresses).collect(),
            nodes: BTreeMap::new(),
            authority: None,
            election_timeout: Duration::from_secs(10),
            founding_delay: Duration::ZERO,
            proposal_timeout: Duration::from_secs(10),
        }
    }

    pub(crate) fn directory(&self, id: u64) -> PathBuf {
        self.directory.path().join(id.to_string())
    }

    /// Starts or restarts a node.
    pub(crate) async fn start(&mut self, id: u64) {
        self.nodes.insert(id, Node::start(self.config(id)).await.unwrap());
    }

    /// Starts a node as soon as its log is no longer locked.
    pub(crate) async fn start_when_free(&mut self, id: u64) {
        let starts = async {
            loop {
                match Node::start(self.config(id)).await {
                    Ok(node) => return node,
                    Err(_) => sleep(Duration::from_millis(5)).await,
                }
            }
        };
        let node = timeout(TIMEOUT, starts).await.expect("the log is still locked");
        self.nodes.insert(id, node);
    }

    pub(crate) fn config(&self, id: u64) -> NodeConfig {
        let mut nodes = self.initial_members.clone();
        if !nodes.iter().any(|node| node.id == id) {
            nodes.push(addresses(id));
        }
        let security = match &self.authority {
            Some(authority) => Security::Tls(peer_tls(authority, id)),
            None => Security::Secret(Secret::new(*b"correct horse battery staple")),
        };
        let mut cluster = ClusterConfig::new("test".to_owned(), nodes, security);
        cluster.election_timeout = self.election_timeout;
        let storage = Storage::Directory(self.directory(id));
        let mut config = NodeConfig::new(cluster, id, storage, token(1000 * id));
        config.network = Arc::new(self.network.host(peer(id)));
        config.founding_delay = self.founding_delay;
        config.proposal_timeout = self.proposal_timeout;
        config
    }

    /// Stops a node.
    pub(crate) async fn stop(&mut self, id: u64) {
        self.nodes.remove(&id).unwrap().stop().await;
    }

    /// Waits until a condition holds.
    pub(crate) async fn until(&self, condition: impl Fn(&Self) -> bool) {
        let wait = async {
            while !condition(self) {
                sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(TIMEOUT, wait).await.expect("timed out");
    }

    /// Submits an order through node `id`.
    pub(crate) async fn order(&self, id: u64, order: Order) -> Result<(), MembersError> {
        let retry = async {
            loop {
                match self.nodes[&id].handle().order(order.clone()).await {
                    // A status query timed out on a busy machine. Nothing has changed, so retry.
                    Err(MembersError::Refused(why)) if why.contains("no answer from") => {}
                    outcome => return outcome,
                }
            }
        };
        timeout(TIMEOUT, retry).await.expect("status queries keep timing out")
    }

    /// Submits an order that must be refused, and returns the reason.
    pub(crate) async fn refusal(&self, id: u64, order: Order) -> String {
        match self.order(id, order).await {
            Err(MembersError::Refused(why)) => why,
            other => panic!("not refused: {other:?}"),
        }
    }

    /// Waits until the leader reports no lag for a member.
    pub(crate) async fn has_caught_up(&self, leader: u64, id: u64) {
        let members = || self.nodes[&leader].status().members;
        self.until(|_| members().iter().any(|member| member.id == id && member.lag == Some(0))).await;
    }

    /// Waits until one of these nodes is the leader.
    pub(crate) async fn leader(&self, among: &[u64]) -> (u64, Leadership) {
        let leading = async {
            loop {
                for id in among {
                    if let Role::Leading { leadership } = *self.nodes[id].role().borrow() {
                        return (*id, leadership);
                    }
                }
                sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(TIMEOUT, leading).await.expect("no leader was elected")
    }

    /// Waits until a node's role matches a predicate.
    pub(crate) async fn role(&self, id: u64, predicate: impl FnMut(&Role) -> bool) -> Role {
        let mut role = self.nodes[&id].role();
        timeout(TIMEOUT, role.wait_for(predicate)).await.expect("timed out").unwrap().clone()
    }

    /// Commits a grant of `key` on whichever of these nodes is the leader, and returns that node.
    pub(crate) async fn grant(&self, among: &[u64], key: &str) -> u64 {
        loop {
            let (id, leadership) = self.leader(among).await;
            if self.nodes[&id].propose(leadership, grant(key)).await == Proposal::Committed {
                return id;
            }
            sleep(Duration::from_millis(5)).await;
        }
    }

    /// Returns the token that holds `key` in a node's applied state.
    pub(crate) fn token_of(&self, id: u64, key: &str) -> Option<u64> {
        let key = KeyRef::new(key.as_bytes()).unwrap();
        self.nodes[&id].inspect(|holds, _| holds.hold(key).map(|hold| hold.token.value()))
    }

    /// Waits until these nodes have applied the same entries, checks that their holds are equal, and returns
    /// the number of holds.
    pub(crate) async fn agreed(&self, among: &[u64]) -> usize {
        let encoded = |id: &u64| {
            self.nodes[id].inspect(|holds, _| {
                let mut encoded = Vec::new();
                holds.write(&mut encoded);
                (holds.len(), encoded)
            })
        };
        let applied = || {
            let applied = among.iter().map(|id| self.nodes[id].status());
            applied.map(|status| (status.applied, status.last_entry)).collect::<Vec<_>>()
        };
        let agreed = async {
            loop {
                let before = applied();
                if before.iter().all(|&(applied, last)| applied == last && applied == before[0].0) {
                    let states: Vec<_> = among.iter().map(encoded).collect();
                    // Compare only if no node has applied an entry meanwhile.
                    if applied() == before {
                        assert!(
                            states.iter().all(|state| *state == states[0]),
                            "the nodes applied the same entries but have different holds"
                        );
                        return states[0].0;
                    }
                }
                sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(TIMEOUT, agreed).await.expect("the nodes did not converge")
    }
}
