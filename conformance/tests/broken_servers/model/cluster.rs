//! A cluster of model servers. There is no replicated log: a new leader inherits the old leader's lock table.
//! A single node is a standalone server, whose next run inherits its table.

use std::collections::BTreeMap;
use std::io;
use std::net::TcpListener;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use ticketing_conformance::server::Limits;

use super::table::{Acquire, Table};
use super::{Model, Running, listen};
use crate::fault::Fault;

/// The state shared by all nodes.
#[derive(Default)]
struct View {
    leader: Option<usize>,
    lacks_quorum: bool,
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
    /// Until when a faulty node serves although it was deposed.
    stale_until: Option<Instant>,
}

impl View {
    fn serving_leader(&self) -> Option<usize> {
        self.leader.filter(|_| !self.lacks_quorum)
    }
}

impl Member {
    /// Returns the leader's address, or an empty string if there is no leader.
    pub(super) fn leader(&self) -> String {
        let leader = self.view.lock().unwrap().serving_leader();
        match self.fault {
            Some(Fault::AnnouncesItself) if leader.is_some() => self.addresses[self.at].clone(),
            _ => leader.map_or_default(|leader| self.addresses[leader].clone()),
        }
    }

    pub(super) fn serves(&self) -> bool {
        let view = self.view.lock().unwrap();
        (view.serving_leader() == Some(self.at) && view.inherited.is_none())
            || self.fault == Some(Fault::FollowersServe)
            || self.stale_until.is_some_and(|until| Instant::now() < until)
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
    paused: Mutex<BTreeMap<usize, (TcpListener, Model)>>,
    fault: Option<Fault>,
    view: Arc<Mutex<View>>,
}

impl Cluster {
    pub(crate) fn start(fault: Option<Fault>, count: usize) -> Self {
        let listeners: Vec<TcpListener> = (0..count).map(|_| listen()).collect();
        let addresses = listeners.iter().map(|listener| listener.local_addr().unwrap().to_string());
        let cluster = Self {
            addresses: Arc::new(addresses.collect()),
            nodes: Mutex::default(),
            paused: Mutex::default(),
            fault,
            view: Arc::default(),
        };
        listeners
            .into_iter()
            .enumerate()
            .for_each(|(at, listener)| cluster.run(at, listener, cluster.model(at)));
        cluster
    }

    pub(crate) fn stop(&self, address: &str) -> io::Result<()> {
        let (at, (_, model)) = self.remove(address)?;
        self.elect(Some((at, model.stop())));
        Ok(())
    }

    pub(crate) fn restart(&self, address: &str) -> io::Result<()> {
        let at = self.position(address)?;
        let listener = TcpListener::bind(&self.addresses[at])?;
        listener.set_nonblocking(true)?;
        self.run(at, listener, self.model(at));
        Ok(())
    }

    pub(crate) fn pause(&self, address: &str) -> io::Result<()> {
        let (at, (listener, model)) = self.remove(address)?;
        if model.member.is_some() {
            self.elect(Some((at, model.table.clone())));
        }
        self.paused.lock().unwrap().insert(at, (listener, model));
        Ok(())
    }

    pub(crate) fn resume(&self, address: &str) -> io::Result<()> {
        let at = self.position(address)?;
        let paused = self.paused.lock().unwrap().remove(&at);
        let (listener, mut model) = paused.ok_or_else(|| io::Error::other("the node is not paused"))?;
        match &mut model.member {
            Some(member) if self.fault == Some(Fault::ServesAfterPause) => {
                member.stale_until = Some(Instant::now() + Duration::from_millis(300));
            }
            Some(_) => model = self.model(at),
            None => {}
        }
        self.run(at, listener, model);
        Ok(())
    }

    fn model(&self, at: usize) -> Model {
        let mut model = Model::new(self.fault, Limits::default());
        if self.addresses.len() > 1 {
            let addresses = Arc::clone(&self.addresses);
            let view = Arc::clone(&self.view);
            model.member = Some(Member { at, fault: self.fault, addresses, view, stale_until: None });
        } else if let Some(table) = self.view.lock().unwrap().inherited.take() {
            model.table = table;
        }
        model
    }

    /// Returns the index of a node. The empty address names a standalone server.
    fn position(&self, address: &str) -> io::Result<usize> {
        let at = self.addresses.iter().position(|other| other == address || address.is_empty());
        at.ok_or_else(|| io::Error::other("no such node"))
    }

    fn run(&self, at: usize, listener: TcpListener, model: Model) {
        self.nodes.lock().unwrap().insert(at, Running::on(listener, model));
        self.elect(None);
    }

    fn remove(&self, address: &str) -> io::Result<(usize, (TcpListener, Model))> {
        let at = self.position(address)?;
        let node = self.nodes.lock().unwrap().remove(&at);
        Ok((at, node.ok_or_else(|| io::Error::other("the node is not running"))?.pause()))
    }

    /// Updates the view after a node has joined, or has left with its table. The first running node replaces a
    /// missing leader.
    fn elect(&self, left: Option<(usize, Table)>) {
        let nodes = self.nodes.lock().unwrap();
        let mut view = self.view.lock().unwrap();
        if let Some((_, table)) = left.filter(|(at, _)| view.leader == Some(*at)) {
            view.leader = None;
            view.inherited.get_or_insert(table.after_failover());
        }
        view.leader = view.leader.or(nodes.keys().next().copied());
        view.lacks_quorum =
            nodes.len() <= self.addresses.len() / 2 && self.fault != Some(Fault::ServesWithoutMajority);
    }
}
