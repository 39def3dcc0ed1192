//! The nodes of a cluster and its current leader.

use std::fmt;
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use super::connector::{Connector, Link};

/// A node of a cluster.
#[derive(Clone)]
pub struct Node {
    pub(super) address: String,
    connector: Arc<dyn Connector>,
}

impl Node {
    /// Creates a node. `address` must match the address that the cluster advertises for it in `M` and `L`
    /// frames (`RD-1`, `RD-3`).
    pub fn new(address: impl Into<String>, connector: impl Connector + 'static) -> Self {
        Self { address: address.into(), connector: Arc::new(connector) }
    }
}

impl Connector for Node {
    fn connect(&self) -> io::Result<Link> {
        self.connector.connect()
    }

    fn connect_beneath(&self) -> Option<io::Result<Link>> {
        self.connector.connect_beneath()
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node").field("address", &self.address).finish_non_exhaustive()
    }
}

/// The cluster under test. As a [`Connector`], it connects to the last known leader.
pub(crate) struct Cluster {
    pub(super) nodes: Vec<Node>,
    leader: AtomicUsize,
    stopped: Mutex<Vec<usize>>,
}

impl Cluster {
    pub(super) fn new(nodes: Vec<Node>) -> Self {
        Self { nodes, leader: AtomicUsize::new(0), stopped: Mutex::default() }
    }

    /// Returns the index of the last known leader.
    pub(super) fn leader(&self) -> usize {
        self.leader.load(Ordering::Relaxed)
    }

    pub(super) fn set_leader(&self, node: usize) {
        self.leader.store(node, Ordering::Relaxed);
    }

    /// Records whether a node runs. One that was told to stop may still accept connections for a while.
    pub(super) fn set_running(&self, node: usize, is_running: bool) {
        let mut stopped = self.stopped.lock().unwrap_or_else(PoisonError::into_inner);
        stopped.retain(|&other| other != node);
        if !is_running {
            stopped.push(node);
        }
    }

    /// Returns the indices of the nodes that are neither stopped nor paused.
    pub(super) fn running(&self) -> Vec<usize> {
        let stopped = self.stopped.lock().unwrap_or_else(PoisonError::into_inner);
        (0..self.nodes.len()).filter(|node| !stopped.contains(node)).collect()
    }

    /// Returns the running node that a client tries after `node`, preferring the address of a redirect.
    pub(super) fn next_after(&self, node: usize, redirect: Option<&[u8]>) -> usize {
        let running = self.running();
        let named = running.iter().find(|&&other| Some(self.nodes[other].address.as_bytes()) == redirect);
        let next = named.or_else(|| running.iter().find(|&&other| other > node));
        next.or(running.first()).copied().unwrap_or(node)
    }

    /// Returns the indices of all nodes except the leader.
    pub(super) fn followers(&self) -> impl Iterator<Item = usize> + use<> {
        let leader = self.leader();
        (0..self.nodes.len()).filter(move |&node| node != leader)
    }
}

impl Connector for Cluster {
    fn connect(&self) -> io::Result<Link> {
        self.nodes[self.leader()].connect()
    }

    fn connect_beneath(&self) -> Option<io::Result<Link>> {
        self.nodes[self.leader()].connect_beneath()
    }
}
