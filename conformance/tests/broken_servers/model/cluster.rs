//! A cluster of model servers. There is no replicated log: a new leader inherits the old leader's lock table.

use std::collections::BTreeMap;
use std::io;
use std::net::TcpListener;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use ticketing_conformance::server::Limits;

use super::table::{Acquire, Table};
use super::{Model, Running, listen};
use crate::fault::Fault;

/// The state shared by all nodes.
#[derive(Default)]
struct View {
    leader: Option<usize>,
    /// The old leader's table, until the new leader takes it.
    inherited: Option<Table>,
    /// Acquires that a faulty follower forwarded to the leader despite redirecting the client.
    forwarded: Vec<Acquire>,
}

/// A node's membership in the cluster.
pub(super) struct Member {
    at: usize,
    fault: Option<Fault>,
    addresses: Arc<Vec<String>>,
    view: Arc<Mutex<View>>,
}

impl Member {
    /// Returns the leader's address, or an empty string if there is no leader.
    pub(super) fn leader(&self) -> String {
        let leader = self.view.lock().unwrap().leader;
        match self.fault {
            Some(Fault::AnnouncesItself) if leader.is_some() => self.addresses[self.at].clone(),
            _ => leader.map_or_else(String::new, |leader| self.addresses[leader].clone()),
        }
    }

    pub(super) fn serves(&self) -> bool {
        self.view.lock().unwrap().leader == Some(self.at) || self.fault == Some(Fault::FollowersServe)
    }

    pub(super) fn forward(&self, acquire: Acquire) {
        self.view.lock().unwrap().forwarded.push(acquire);
    }

    /// If this node is the leader, adopts the inherited table and executes forwarded acquires.
    pub(super) fn lead(&self, table: &mut Table) {
        let mut view = self.view.lock().unwrap();
        if view.leader == Some(self.at) {
            if let Some(inherited) = view.inherited.take() {
                *table = inherited;
            }
            for acquire in view.forwarded.drain(..) {
                table.acquire(Instant::now(), acquire, 0);
                // Discard the reply, because the client is not connected to this node.
                table.take_answers();
            }
        }
    }
}

/// A cluster with one thread per node.
pub(crate) struct Cluster {
    pub(crate) addresses: Arc<Vec<String>>,
    nodes: Mutex<BTreeMap<usize, Running>>,
    fault: Option<Fault>,
    view: Arc<Mutex<View>>,
}

impl Cluster {
    pub(crate) fn start(fault: Option<Fault>, count: usize) -> Self {
        let listeners: Vec<TcpListener> = (0..count).map(|_| listen()).collect();
        let addresses = listeners.iter().map(|listener| listener.local_addr().unwrap().to_string());
        let (addresses, view) = (Arc::new(addresses.collect()), Arc::new(Mutex::new(View::default())));
        view.lock().unwrap().leader = Some(0);
        let nodes = listeners.into_iter().enumerate().map(|(at, listener)| {
            let member = Member { at, fault, addresses: Arc::clone(&addresses), view: Arc::clone(&view) };
            let mut model = Model::new(fault, Limits::default());
            model.member = Some(member);
            (at, Running::on(listener, model))
        });
        Self { addresses: Arc::clone(&addresses), nodes: Mutex::new(nodes.collect()), fault, view }
    }

    /// Stops a node. If it was the leader and a quorum remains, the first remaining node takes over.
    pub(crate) fn stop(&self, address: &str) -> io::Result<()> {
        let at = self.addresses.iter().position(|other| other == address);
        let mut nodes = self.nodes.lock().unwrap();
        let node = at.and_then(|at| nodes.remove(&at)).ok_or_else(|| io::Error::other("no such node"))?;
        let table = node.stop().after_failover();
        let is_majority =
            nodes.len() > self.addresses.len() / 2 || self.fault == Some(Fault::ServesWithoutMajority);
        let mut view = self.view.lock().unwrap();
        if view.leader == at {
            view.leader = nodes.keys().next().copied().filter(|_| is_majority);
            view.inherited = Some(table);
        } else if !is_majority {
            view.leader = None;
        }
        Ok(())
    }
}
