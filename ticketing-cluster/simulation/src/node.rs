//! A node's process: the simulated counterpart of `ticketing serve --cluster`.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use ticketing_cluster::inject::{Environment, Frontend as _, drive_frontend};
use ticketing_cluster::{ClusterConfig, Node, NodeAddresses, NodeConfig, NodeHandle, Security, Storage};
use ticketing_proto::id::Token;
use ticketing_proto::wire::auth::Secret;
use tokio::sync::oneshot;
use tokio::time::sleep;

use super::clock::Clock;
use super::disk::{Disk, Inline};
use super::frontend::Server;
use super::oracle::Observer;
use super::pipe::{Calls, Port};
use super::plan::Plan;
use super::random::Seeded;
use super::shared::Shared;
use super::wires::Net;

/// The time between a node's shutdown and the exit of its process, in which clients receive the last replies.
const FAREWELL: Duration = Duration::from_millis(500);

/// A handle for observing a process.
#[derive(Clone, Default)]
pub(crate) struct Process(Arc<Mutex<Seen>>);

#[derive(Default)]
struct Seen {
    node: Option<NodeHandle>,
    /// The result of the process, once it has exited.
    ended: Option<Result<(), String>>,
}

impl Process {
    /// Returns the node while it is running.
    pub(crate) fn node(&self) -> Option<NodeHandle> {
        self.0.lock().expect("nothing panics that has it").node.clone()
    }

    /// Returns the result of the process, once it has exited.
    pub(crate) fn ended(&self) -> Option<Result<(), String>> {
        self.0.lock().expect("nothing panics that has it").ended.clone()
    }

    fn end(&self, how: Result<(), String>) {
        self.0.lock().expect("nothing panics that has it").ended = Some(how);
    }
}

pub(crate) fn addresses(id: u64) -> NodeAddresses {
    NodeAddresses { id, peer: format!("n{id}:5301"), client: format!("n{id}:5225"), client_t2: None }
}

/// Runs a node's process until it exits.
pub(crate) async fn live(
    id: u64,
    Plan { nodes: founders, election_timeout, snapshot_after, .. }: Plan,
    disk: Disk,
    net: Net,
    clock: Clock,
    leaves: oneshot::Receiver<()>,
    process: Process,
) {
    let mut nodes: Vec<_> = (1..=founders).map(addresses).collect();
    if id > founders {
        nodes.push(addresses(id));
    }
    let NodeAddresses { client, .. } = addresses(id);
    let shared = Shared::new(clock, &client);
    let calls = Calls::to(&net, &client);
    let lead = Server(Arc::clone(&shared));

    let security = Security::Secret(Secret::new(*b"correct horse battery staple"));
    let mut cluster = ClusterConfig::new("simulated".to_owned(), nodes, security);
    cluster.election_timeout = election_timeout;
    let first_token = Token::new(1000 * id).expect("not 0");
    let mut config = NodeConfig::new(cluster, id, Storage::Memory, first_token);
    config.founding_delay = Duration::ZERO;
    config.environment = Environment {
        random: Arc::new(Seeded),
        blocking: Arc::new(Inline),
        probe: Some(Arc::new(Observer)),
        snapshot_after,
        log_entries_kept: 20,
    };
    config.store = Some(Arc::new(disk));
    config.network = Arc::new(Port { net, host: id });
    let node = match Node::start(config).await {
        Ok(node) => node,
        Err(error) => return process.end(Err(error.to_string())),
    };
    process.0.lock().expect("nothing panics that has it").node = Some(node.handle());
    lead.offer_extension(node.offers_extension());
    tokio::spawn(Arc::clone(&shared).serve(calls));
    let driven = drive_frontend(&node, &lead, async { drop(leaves.await) }).await;
    shared.call(|hub| hub.shut_down(clock.now()));
    process.0.lock().expect("nothing panics that has it").node = None;
    node.stop().await;
    sleep(FAREWELL).await;
    process.end(driven);
}
