//! A node's process: the simulated counterpart of `ticketing serve --cluster`.

use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ticketing_cluster::inject::Environment;
use ticketing_cluster::{ClusterConfig, Node, NodeAddresses, NodeConfig, NodeHandle, Security, Storage};
use ticketing_proto::checkpoint::Checkpoint;
use ticketing_proto::id::Token;
use ticketing_proto::key::KeyRef;
use ticketing_proto::wire::auth::Secret;
use ticketing_server::internal as wiring;
use tokio::sync::oneshot;
use tokio::time::sleep;

use super::clock::Clock;
use super::disk::{Disk, Inline};
use super::frontend::Server;
use super::gateway;
use super::network::Net;
use super::oracle::Observer;
use super::pipe::{Incoming, Interface};
use super::plan::Plan;
use super::random::Seeded;
use super::server::Shared;

/// The time between a node's shutdown and the exit of its process, in which clients receive the last replies.
const EXIT_DELAY: Duration = Duration::from_millis(500);

/// The key of the checkpoint that the last initial member brings, if clients run numbers once.
pub(crate) const SEEDED_KEY: &[u8] = b"seeded";

/// A handle for observing a process.
#[derive(Clone, Default)]
pub(crate) struct Process(Arc<Mutex<ProcessState>>);

#[derive(Default)]
struct ProcessState {
    node: Option<NodeHandle>,
    /// The result of the process, once it has exited.
    exit_result: Option<Result<(), String>>,
}

impl Process {
    /// Returns the node while it is running.
    pub(crate) fn node(&self) -> Option<NodeHandle> {
        self.0.lock().expect("the mutex is not poisoned").node.clone()
    }

    /// Returns the result of the process, once it has exited.
    pub(crate) fn exit_result(&self) -> Option<Result<(), String>> {
        self.0.lock().expect("the mutex is not poisoned").exit_result.clone()
    }

    fn end(&self, result: Result<(), String>) {
        self.0.lock().expect("the mutex is not poisoned").exit_result = Some(result);
    }
}

pub(crate) fn addresses(id: u64) -> NodeAddresses {
    NodeAddresses { id, peer: format!("n{id}:5301"), client: format!("n{id}:5225"), client_t2: None }
}

/// Runs a node's process until it exits.
pub(crate) async fn run(
    id: u64,
    plan: Plan,
    disk: Disk,
    net: Net,
    clock: Clock,
    shutdown: oneshot::Receiver<()>,
    process: Process,
) {
    let Plan { nodes: initial_members, election_timeout, snapshot_after, runs_once, .. } = plan;
    let mut nodes: Vec<_> = (1..=initial_members).map(addresses).collect();
    if id > initial_members {
        nodes.push(addresses(id));
    }
    let NodeAddresses { client, .. } = addresses(id);
    let shared = Shared::new(clock, &client, plan.min_window);
    let incoming = Incoming::to(&net, &client);
    let server = Server(Arc::clone(&shared));

    let security = Security::Secret(Secret::new(*b"correct horse battery staple"));
    let mut cluster = ClusterConfig::new("simulated".to_owned(), nodes, security);
    cluster.election_timeout = election_timeout;
    let first_token = Token::new(1000 * id).expect("not 0");
    let mut config = NodeConfig::new(cluster, id, Storage::Memory, first_token);
    config.founding_delay = Duration::ZERO;
    if runs_once && id == initial_members {
        let key = KeyRef::new(SEEDED_KEY).expect("a valid key");
        Arc::make_mut(&mut config.checkpoints).raise(key, &Checkpoint::default());
    }
    config.environment = Environment {
        random: Arc::new(Seeded),
        blocking: Arc::new(Inline),
        probe: Some(Arc::new(Observer)),
        snapshot_after,
        log_entries_kept: 20,
    };
    config.store = Some(Arc::new(disk));
    config.network = Arc::new(Interface { net: net.clone(), host: id });
    let node = match Node::start(config).await {
        Ok(node) => node,
        Err(error) => return process.end(Err(error.to_string())),
    };
    process.0.lock().expect("the mutex is not poisoned").node = Some(node.handle());
    wiring::attach(&node, &server);
    tokio::spawn(shared.serve(incoming));
    if plan.http_callers > 0 || !plan.http_jobs.is_empty() || !plan.loads.is_empty() {
        tokio::spawn(gateway::run(node.handle(), clock, Incoming::to(&net, &gateway::address(id))));
    }
    let driven = wiring::run(node, server, async { drop(shutdown.await) }, pending()).await;
    process.0.lock().expect("the mutex is not poisoned").node = None;
    sleep(EXIT_DELAY).await;
    process.end(driven);
}
