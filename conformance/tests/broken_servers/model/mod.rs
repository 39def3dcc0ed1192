//! A minimal lock server with injectable bugs. It shares no code with the real server.

mod cluster;
mod connection;
mod table;
mod validate;

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

pub(crate) use cluster::Cluster;
use cluster::Member;
use connection::Connection;
use table::{Acquire, Answer, Table};
use ticketing_conformance::server::Limits;
use ticketing_conformance::wire::{Message as _, Reply};

use crate::fault::{Fault, Unserved};

/// The shared secret.
pub(crate) const SECRET: &[u8] = b"the secret of the model";

/// The longest sleep of an idle event loop.
const MAX_IDLE_SLEEP: Duration = Duration::from_millis(16);

/// A server on its own thread. Dropping it stops the server.
pub(crate) struct Running {
    pub(crate) address: SocketAddr,
    is_stopped: Arc<AtomicBool>,
    thread: Option<JoinHandle<(TcpListener, Model)>>,
}

impl Running {
    pub(crate) fn start(fault: Option<Fault>, limits: Limits) -> Self {
        Self::on(listen(), Model::new(fault, limits))
    }

    fn on(listener: TcpListener, mut model: Model) -> Self {
        let address = listener.local_addr().unwrap();
        let is_stopped = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&is_stopped);
        let thread = thread::spawn(move || {
            let mut idle_sleep = Duration::ZERO;
            while !stopped.load(Ordering::Relaxed) {
                while let Ok((stream, _)) = listener.accept() {
                    model.accept(stream);
                }
                idle_sleep = match model.poll() {
                    true => Duration::ZERO,
                    false => MAX_IDLE_SLEEP.min(idle_sleep + Duration::from_millis(1)),
                };
                thread::sleep(idle_sleep);
            }
            (listener, model)
        });
        Self { address, is_stopped, thread: Some(thread) }
    }

    /// Freezes the server, with its sockets open.
    fn pause(mut self) -> (TcpListener, Model) {
        self.is_stopped.store(true, Ordering::Relaxed);
        self.thread.take().expect("the thread is joined only once").join().unwrap()
    }
}

fn listen() -> TcpListener {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    listener
}

impl Drop for Running {
    fn drop(&mut self) {
        self.is_stopped.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            thread.join().unwrap();
        }
    }
}

/// The server's configuration.
#[derive(Clone, Copy)]
pub(crate) struct Config {
    pub(crate) fault: Option<Fault>,
    pub(crate) limits: Limits,
}

impl Config {
    pub(crate) fn has(&self, fault: Fault) -> bool {
        self.fault == Some(fault)
    }

    /// Returns the part of `key` that identifies the lock.
    fn lock(&self, key: &[u8]) -> Vec<u8> {
        match self.fault {
            Some(Fault::ComparesKeysTo(len)) => key[..key.len().min(len)].to_vec(),
            Some(Fault::ComparesKeysFrom(at)) => key[key.len().min(at)..].to_vec(),
            Some(Fault::ComparesKeysWithout(at)) if key.len() > at => [&key[..at], &key[at + 1..]].concat(),
            _ => key.to_vec(),
        }
    }
}

struct Model {
    config: Config,
    table: Table,
    connections: BTreeMap<usize, Connection>,
    accepted: usize,
    /// Connections that stay open but are never read or written.
    ignored: Vec<TcpStream>,
    /// The cluster membership, or `None` for a standalone server.
    member: Option<Member>,
}

impl Model {
    fn new(fault: Option<Fault>, limits: Limits) -> Self {
        Self {
            config: Config { fault, limits },
            table: Table::new(fault, limits),
            connections: BTreeMap::new(),
            accepted: 0,
            ignored: Vec::new(),
            member: None,
        }
    }

    fn accept(&mut self, stream: TcpStream) {
        let Config { limits, .. } = self.config;
        let extra = usize::from(self.config.has(Fault::OneConnectionTooMany));
        let unauthenticated =
            self.connections.values().filter(|connection| !connection.is_authenticated()).count();
        let is_full =
            limits.connections.is_some_and(|limit| self.connections.len() >= limit as usize + extra);
        let is_crowded = limits.unauthenticated.is_some_and(|limit| unauthenticated >= limit as usize);
        if is_full || (is_crowded && !self.config.has(Fault::UnauthenticatedUnlimited)) {
            return;
        }
        self.accepted += 1;
        let unserved = self.unserved(self.accepted);
        match unserved {
            Some(Unserved::Close) => return,
            Some(Unserved::Silence) => return self.ignored.push(stream),
            _ => {}
        }
        if let Ok(connection) = Connection::new(self.config, stream, self.accepted, unserved) {
            self.connections.insert(self.accepted, connection);
        }
    }

    /// Returns how this connection is treated if it is not served.
    fn unserved(&self, id: usize) -> Option<Unserved> {
        match self.config.fault {
            Some(Fault::ServesOnlyTheFirst(unserved)) if id > 1 => Some(unserved),
            Some(Fault::DropsSomeConnections) if id.is_multiple_of(6) => Some(Unserved::Close),
            _ => None,
        }
    }

    /// Runs one iteration of the event loop and returns whether it made progress.
    fn poll(&mut self) -> bool {
        let mut is_busy = false;
        if let Some(member) = &self.member {
            member.lead(&mut self.table);
        }
        // Newest first: if a waiter disconnects just as the holder releases, the disconnect is handled first.
        let ids: Vec<usize> = self.connections.keys().rev().copied().collect();
        for id in ids {
            let now = Instant::now();
            is_busy |= self.read(now, id);
            self.deliver(now);
            self.connections.get_mut(&id).into_iter().for_each(|connection| is_busy |= connection.write(now));
            self.remove_if_closed(now, id);
        }
        let now = Instant::now();
        if self.table.next_deadline().is_some_and(|deadline| deadline <= now) {
            self.table.expire(now, None);
            self.deliver(now);
        }
        is_busy
    }

    fn read(&mut self, now: Instant, id: usize) -> bool {
        let unserved = self.unserved(id);
        let Some(connection) = self.connections.get_mut(&id) else { return false };
        let is_busy = connection.read(now);
        while let Some(connection) = self.connections.get_mut(&id)
            && let Some(request) = connection.next_request(now)
        {
            if let Some(Unserved::Error(reason)) = unserved {
                connection.reply(&Reply::error(reason));
                continue;
            }
            if let Some(member) = &self.member {
                connection.announce_leader(&member.leader());
                if !member.serves() {
                    connection.redirect(member, request);
                    continue;
                }
            }
            match request {
                connection::Request::Acquire { wait, lease, owner, key } => {
                    let [wait, lease] = [wait, lease].map(|secs| Duration::from_secs(secs.into()));
                    let [wait, lease] = match self.config.fault {
                        Some(Fault::LeasesUpTo(max)) => [wait, lease.min(Duration::from_secs(max))],
                        Some(Fault::WaitsUpTo(max)) => [wait.min(Duration::from_secs(max)), lease],
                        _ => [wait, lease],
                    };
                    let in_flight = connection.in_flight;
                    connection.in_flight += 1;
                    let lock = self.config.lock(&key);
                    let acquire = Acquire { connection: id, owner, key, lock, wait, lease };
                    self.table.acquire(now, acquire, in_flight);
                }
                connection::Request::Release { token, key } => {
                    let is_released = self.table.release(now, id, token, &self.config.lock(&key));
                    let reply = match is_released {
                        true => Reply::Released { token, key },
                        false => Reply::NotHeld { token, key },
                    };
                    connection.reply(&reply);
                }
                connection::Request::Leave => self.table.disconnect(now, id, &[]),
            }
            self.deliver(now);
        }
        if let (Some(member), Some(connection)) = (&self.member, self.connections.get_mut(&id)) {
            connection.announce_leader(&member.leader());
        }
        is_busy
    }

    /// Returns the lock table and closes the connections silently.
    fn stop(mut self) -> Table {
        if self.config.has(Fault::GrantsOnShutdown) {
            let now = Instant::now();
            self.table.expire(now + Duration::from_secs(100), None);
            self.deliver(now);
            self.connections.values_mut().for_each(|connection| _ = connection.write(now));
        }
        self.table
    }

    fn deliver(&mut self, now: Instant) {
        for (acquire, answer) in self.table.take_answers() {
            let Acquire { connection: id, owner, key, lock, .. } = acquire;
            let connection = self.connections.get_mut(&id).filter(|connection| connection.is_answering());
            match (connection, answer) {
                (Some(connection), answer) => {
                    // Some mutants reply twice.
                    connection.in_flight = connection.in_flight.saturating_sub(1);
                    let owner = match self.config.fault {
                        Some(Fault::EchoesOwnersBy(mask)) => owner & mask,
                        _ => owner,
                    };
                    match answer {
                        Answer::Acquired(token) => connection.grant(token, owner, key, lock),
                        Answer::TimedOut => connection.reply(&Reply::TimedOut { owner, key }),
                        Answer::Busy => connection.reply(&Reply::Busy { owner, key }),
                    }
                }
                (None, Answer::Acquired(token)) if !self.config.has(Fault::KeepsClosedWaiters) => {
                    self.table.disconnect(now, id, &[(lock, token)]);
                }
                (None, _) => {}
            }
        }
    }

    /// Removes the connection if it is closed.
    fn remove_if_closed(&mut self, now: Instant, id: usize) {
        if self.connections.get(&id).is_some_and(Connection::is_closed)
            && let Some(connection) = self.connections.remove(&id)
        {
            let undelivered = match self.config.has(Fault::KeepsUndeliveredGrants) {
                true => Vec::new(),
                false => connection.undelivered(),
            };
            self.table.disconnect(now, id, &undelivered);
            self.deliver(now);
        }
    }
}

/// Encodes an `E` reply.
fn error(reason: &str) -> Vec<u8> {
    Reply::error(reason).encode()
}

fn would_block(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted)
}
