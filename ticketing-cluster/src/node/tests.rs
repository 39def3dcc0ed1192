//! Tests of startup, membership changes, and failing or hung disks.

use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::{EntryPayload, Membership};
use ticketing_proto::id::Token;
use ticketing_proto::wire::auth::Secret;
use tokio::time::timeout;

use super::{Leadership, MAX_LAG, Node, Opened, Proposal, Role, StartError};
use crate::config::{ClusterConfig, NodeAddresses, NodeConfig, Security, Storage};
use crate::log::tests::Scripted;
use crate::network::{Listener, Network, Stream, Tcp};
use crate::order::{MembersError, Order};
use crate::state::Archive;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Gives each node its own loopback address, so that the fixed port is free.
fn config(id: u64, storage: Storage) -> NodeConfig {
    static NODES: AtomicU8 = AtomicU8::new(100);
    let [.., high, low] = std::process::id().to_be_bytes();
    let host = Ipv4Addr::new(127, NODES.fetch_add(1, Ordering::Relaxed), high, low.max(1));
    let (peer, client) = (format!("{host}:5301"), format!("node-{id}:5225"));
    let nodes = vec![NodeAddresses { id: 1, peer, client, client_t2: None }];
    let security = Security::Secret(Secret::new(*b"correct horse battery staple"));
    let cluster = ClusterConfig::new("test".to_owned(), nodes, security);
    let mut config = NodeConfig::new(cluster, id, storage, Token::new(1).unwrap());
    config.founding_delay = Duration::ZERO;
    config
}

/// Returns a configuration whose timeouts are too long for a busy machine to cause an election.
fn tolerant(id: u64) -> NodeConfig {
    let mut config = config(id, Storage::Memory);
    (config.cluster.election_timeout, config.proposal_timeout) = (TIMEOUT, TIMEOUT);
    config
}

/// Returns the configuration and peer address of a node that will join the cluster of `first_node`.
fn joining(id: u64, first_node: &NodeAddresses) -> (NodeConfig, String) {
    let mut config = tolerant(id);
    config.cluster.nodes[0].id = id;
    let peer = config.cluster.nodes[0].peer.clone();
    config.cluster.nodes.push(first_node.clone());
    (config, peer)
}

/// Executes an order on the leader.
async fn order(leader: &Node, order: Order) -> Result<(), MembersError> {
    for _ in 0..20 {
        match leader.handle().order(order.clone()).await {
            // A status query timed out on a busy machine. Nothing has changed, so retry.
            Err(MembersError::Refused(why)) if why.contains("no answer from") => {}
            outcome => return outcome,
        }
    }
    panic!("status queries keep timing out");
}

/// TCP, with a switch that makes new outgoing connections fail.
#[derive(Default)]
struct FailingNetwork(AtomicBool);

impl Network for FailingNetwork {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        match self.0.load(Ordering::Relaxed) {
            true => Box::pin(async { Err(io::ErrorKind::HostUnreachable.into()) }),
            false => Tcp.connect(address),
        }
    }

    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Tcp.listen(address)
    }
}

/// Waits until the node is the leader.
async fn wait_for_leadership(node: &Node) -> Leadership {
    let mut role = node.role();
    let leading = role.wait_for(|role| matches!(role, Role::Leading { .. }));
    match *timeout(TIMEOUT, leading).await.unwrap().unwrap() {
        Role::Leading { leadership } => leadership,
        _ => unreachable!("the role matched above"),
    }
}

#[tokio::test]
async fn a_node_that_cannot_sync_its_log_stops_without_committing() {
    let is_full = Arc::new(AtomicBool::new(false));
    let disk = Arc::clone(&is_full);
    let journal = Scripted::new(move |durable| match disk.load(Ordering::Relaxed) {
        true => durable(Err(io::ErrorKind::StorageFull.into())),
        false => durable(Ok(())),
    });
    let opened = Opened::new(journal, Archive::in_memory(), 7).unwrap();
    let node = Node::start_with(config(1, Storage::Memory), opened).await.unwrap();
    let (mut role, leadership) = (node.role(), wait_for_leadership(&node).await);
    assert_eq!(node.propose(leadership, Vec::new()).await, Proposal::Committed);

    is_full.store(true, Ordering::Relaxed);
    assert_eq!(node.propose(leadership, Vec::new()).await, Proposal::Unknown);
    let stops = role.wait_for(|role| matches!(role, Role::Stopped { .. }));
    let Role::Stopped { why } = timeout(TIMEOUT, stops).await.unwrap().unwrap().clone() else {
        unreachable!()
    };
    assert!(why.contains("no storage space"), "{why}");
    assert_eq!(node.propose(leadership, Vec::new()).await, Proposal::NotProposed { leader: None });
}

/// A configuration built in code is validated like a file. With an empty secret, anyone could join.
#[tokio::test]
async fn start_validates_a_configuration_built_in_code() {
    let refusal = async |config| match Node::start(config).await {
        Err(StartError::Config(error)) => error.to_string(),
        other => panic!("{:?}", other.err()),
    };
    let mut open = config(1, Storage::Memory);
    open.cluster.security = Security::Secret(Secret::default());
    assert_eq!(refusal(open).await, "the cluster secret has 0 bytes; at least 16 are required");
    let mut twice = config(1, Storage::Memory);
    twice.cluster.nodes.push(twice.cluster.nodes[0].clone());
    assert_eq!(refusal(twice).await, "id = 1: node ids must be unique and nonzero");
}

#[tokio::test]
async fn the_maximum_bootstrap_delay_does_not_overflow() {
    let mut tolerant = config(1, Storage::Memory);
    tolerant.founding_delay = Duration::MAX;
    Node::start(tolerant).await.unwrap().stop().await;
}

/// Nothing could commit until the lagging voter had caught up.
#[tokio::test]
async fn a_removal_is_refused_if_the_quorum_would_need_a_lagging_voter() {
    let first = tolerant(1);
    let (first_node, is_stuck) = (first.cluster.nodes[0].clone(), Arc::new(AtomicBool::new(false)));
    let leader = Node::start(first).await.unwrap();
    wait_for_leadership(&leader).await;
    let mut others = Vec::new();
    for id in [2, 3] {
        let (config, peer) = joining(id, &first_node);
        let is_stuck = if id == 2 { Arc::clone(&is_stuck) } else { Arc::default() };
        let mut pending = Vec::new();
        let journal = Scripted::new(move |durable| match is_stuck.load(Ordering::Relaxed) {
            true => pending.push(durable),
            false => durable(Ok(())),
        });
        let opened = Opened::new(journal, Archive::in_memory(), id.into()).unwrap();
        others.push(Node::start_with(config, opened).await.unwrap());
        order(&leader, Order::Add { id, peer }).await.unwrap();
        order(&leader, Order::Promote { id }).await.unwrap();
    }

    let leadership = wait_for_leadership(&leader).await;
    is_stuck.store(true, Ordering::Relaxed);
    let proposals: Vec<_> = (0..=MAX_LAG).map(|_| leader.propose(leadership, Vec::new())).collect();
    for proposal in proposals {
        assert_eq!(proposal.await, Proposal::Committed);
    }
    let why = order(&leader, Order::Remove { id: 3 }).await.unwrap_err().to_string();
    assert!(why.starts_with("the change would leave 2 voters") && why.contains("node 2 is 1"), "{why}");
}

/// Reporting "no leader" would mislead the operator, because a quorum exists.
#[tokio::test]
async fn an_order_reports_an_unreachable_leader() {
    let first = tolerant(1);
    let first_node = first.cluster.nodes[0].clone();
    let leader = Node::start(first).await.unwrap();
    wait_for_leadership(&leader).await;
    let (mut second, peer) = joining(2, &first_node);
    let network = Arc::new(FailingNetwork::default());
    second.network = Arc::<FailingNetwork>::clone(&network);
    let node = Node::start(second).await.unwrap();
    order(&leader, Order::Add { id: 2, peer }).await.unwrap();
    let mut role = node.role();
    let follows = role.wait_for(|role| matches!(role, Role::Following { .. }));
    timeout(TIMEOUT, follows).await.unwrap().unwrap();
    network.0.store(true, Ordering::Relaxed);
    let why = node.handle().order(Order::Transfer { to: None }).await.unwrap_err().to_string();
    assert!(why.starts_with("the leader (node 1) is unreachable from this node: "), "{why}");
}

/// The caller that started the change is gone.
#[tokio::test]
async fn a_leader_completes_an_interrupted_joint_consensus() {
    let node = Node::start(config(1, Storage::Memory)).await.unwrap();
    wait_for_leadership(&node).await;
    let raft = &node.context.raft;
    let voters = || raft.server_metrics().borrow_watched().membership_config.membership().clone();
    let half = Membership::new(
        vec![BTreeSet::from([1]); 2],
        voters().nodes().map(|(&id, node)| (id, node.clone())).collect::<BTreeMap<_, _>>(),
    );
    raft.append_membership(half.unwrap(), EntryPayload::Blank, []).await.unwrap();
    let completed = async {
        while voters().get_joint_config().len() > 1 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(TIMEOUT, completed).await.unwrap();
}

#[tokio::test]
async fn start_rejects_an_unusable_directory_and_an_unknown_id() {
    let missing =
        Node::start(config(2, Storage::Directory(PathBuf::from("/dev/null/2")))).await.err().unwrap();
    assert_matches!(missing, StartError::Storage(_));
    let missing = Node::start(config(2, Storage::Memory)).await.err().unwrap();
    assert!(missing.to_string().starts_with("node 2 is not among the nodes of cluster \"test\""));
}
