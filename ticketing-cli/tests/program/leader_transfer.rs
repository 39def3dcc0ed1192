//! Leadership transfer, with the nodes in one process so that a test can pause a node's runtime.

use std::future::pending;
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use ticketing_cluster::{ClusterConfig, Node, NodeConfig, Role, Storage, drive};
use ticketing_tokio::{ClusterServer, LeaderHandle, Secret, ServerConfig, Token, fresh_tokens};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::oneshot;

use crate::cluster::Cluster;
use crate::support::{Wire, eventually};

const SECRET: &[u8] = b"a secret of all clients";
/// Long enough that only the test can cause a leader change.
const TEST_TIMEOUT: Duration = Duration::from_secs(20);

/// Returns the configuration of a node with in-memory storage.
fn config(cluster: &Cluster, id: u64) -> NodeConfig {
    let file = ClusterConfig::read(Path::new(&cluster.evidence.text("cluster.toml"))).expect("it is good");
    let mut config = NodeConfig::new(file, id, Storage::Memory, Token::new(1));
    (config.cluster.election_timeout, config.proposal_timeout) = (TEST_TIMEOUT, TEST_TIMEOUT);
    config.founding_delay = Duration::ZERO;
    config
}

/// Binds a lock server for a node.
fn bind(runtime: &Runtime) -> (ClusterServer, LeaderHandle) {
    let clients = ServerConfig::new(Secret::new(SECRET), fresh_tokens().expect("a clock"));
    runtime.block_on(ClusterServer::bind_node("127.0.0.1:0", clients, "here:1")).expect("a port")
}

fn runtime(threads: usize) -> Runtime {
    Builder::new_multi_thread().worker_threads(threads).enable_all().build().expect("threads")
}

async fn leads(node: &Node) {
    let mut role = node.role();
    let leads = role.wait_for(|role| matches!(role, Role::Leading { .. }));
    tokio::time::timeout(Duration::from_secs(60), leads).await.expect("it leads").expect("it runs");
}

/// Otherwise the lock would be unavailable until its lease expires (`OP-7`).
#[test]
fn a_grant_to_a_disconnected_client_is_released_before_the_transfer() {
    let cluster = Cluster::empty(2);
    let (here, there) = (runtime(2), runtime(1));
    let next = there.block_on(Node::start(config(&cluster, 2))).expect("it starts");
    // This node runs until the test ends, because a two-node quorum needs both.
    let node = Arc::new(here.block_on(Node::start(config(&cluster, 1))).expect("it starts"));
    here.block_on(leads(&node));

    let (server, lead) = bind(&here);
    let (address, clients, shown) = (server.local_addrs()[0].to_string(), server.handle(), node.handle());
    here.spawn(server.serve());
    let (leave, leaves) = oneshot::channel::<()>();
    let driven = Arc::clone(&node);
    let driving = here.spawn(async move { drive(&driven, &lead, async { drop(leaves.await) }).await });
    eventually("the server leads", || clients.readiness().is_ok());

    let ((paused, is_paused), (resume, goes_on)) = (mpsc::channel(), mpsc::channel::<()>());
    there.spawn(async move {
        paused.send(()).expect("the test waits");
        goes_on.recv().expect("the test resumes the node");
    });
    is_paused.recv().expect("it has a thread");
    let mut client = Wire::connect(&address, SECRET);
    client.acquire(0, 250, 1, "k");
    eventually("the grant is proposed", || shown.status().is_some_and(|status| status.proposals == 1));
    drop(client);
    eventually("the client has gone", || clients.connections() == 0);
    leave.send(()).expect("it is driven");
    eventually("the leader leaves", || clients.readiness().is_err());
    resume.send(()).expect("the node waits");

    assert_eq!(here.block_on(driving).expect("no panic"), Ok(()));
    there.block_on(leads(&next));
    assert_eq!(next.inspect(|holds, _| (holds.last_given(), holds.len())), (1, 0));
}

/// `CL-11`
#[test]
fn drive_transfers_leadership_even_if_told_to_leave_immediately() {
    let (cluster, here) = (Cluster::empty(2), runtime(2));
    let next = here.block_on(Node::start(config(&cluster, 2))).expect("it starts");
    let node = here.block_on(Node::start(config(&cluster, 1))).expect("it starts");
    here.block_on(leads(&node));
    let (_server, lead) = bind(&here);
    assert_eq!(here.block_on(drive(&node, &lead, async {})), Ok(()));
    here.block_on(leads(&next));
}

/// A new epoch is needed, because the holds do not yet reflect the previous driver's pending proposals.
#[test]
fn a_new_driver_starts_a_new_leader_epoch() {
    let (cluster, here) = (Cluster::empty(1), runtime(2));
    let node = Arc::new(here.block_on(Node::start(config(&cluster, 1))).expect("it starts"));
    let (server, lead) = bind(&here);
    let (clients, lead) = (server.handle(), Arc::new(lead));
    here.spawn(server.serve());
    let mut earlier = Role::NoLeader;
    for _ in 0..2 {
        let (driven, driver) = (Arc::clone(&node), Arc::clone(&lead));
        let driving = here.spawn(async move { drive(&driven, &driver, pending()).await });
        eventually("the server leads in a new epoch", || {
            let role = node.role().borrow().clone();
            let is_another = matches!(role, Role::Leading { .. }) && role != earlier;
            is_another && clients.readiness().is_ok() && {
                earlier = role;
                true
            }
        });
        // Only one driver can be active, so a second one returns immediately.
        assert_eq!(here.block_on(drive(&node, &lead, async {})), Ok(()));
        assert_eq!(clients.readiness(), Ok(()), "the second driver stopped the first");
        driving.abort();
        eventually("the server stops serving", || clients.readiness().is_err());
    }
}
