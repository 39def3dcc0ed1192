//! A minimal lock server for the base protocol, V3 and T2, with injectable bugs.

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use ticketing_conformance::server::Wire;

use crate::connection::{Connection, Request};
use crate::fault::Fault;
use crate::table::Table;

/// The shared secret.
pub(crate) const SECRET: &[u8] = b"the secret of the model";

const WIRES: [Wire; 3] = [Wire::Text, Wire::V3, Wire::T2];
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// A server on its own thread. Dropping it stops the server.
pub(crate) struct Running {
    /// The addresses for the base protocol, V3 and T2.
    pub(crate) addresses: [SocketAddr; 3],
    is_stopped: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Running {
    pub(crate) fn start(fault: Option<Fault>) -> Self {
        let listeners = WIRES.map(|_| TcpListener::bind("127.0.0.1:0").unwrap());
        let addresses = listeners.each_ref().map(|listener| listener.local_addr().unwrap());
        let is_stopped = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&is_stopped);
        let thread = thread::spawn(move || {
            listeners.iter().for_each(|listener| listener.set_nonblocking(true).unwrap());
            let mut model = Model {
                fault,
                tables: WIRES.map(|_| Table::new(fault)),
                connections: BTreeMap::new(),
                last: 0,
            };
            while !stopped.load(Ordering::Relaxed) {
                for (listener, wire) in listeners.iter().zip(WIRES) {
                    while let Ok((stream, _)) = listener.accept() {
                        model.last += 1;
                        let connection = Connection::new(stream, wire, fault, model.last);
                        model.connections.insert(model.last, connection);
                    }
                }
                model.poll(Instant::now());
                thread::sleep(POLL_INTERVAL);
            }
        });
        Self { addresses, is_stopped, thread: Some(thread) }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.is_stopped.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            thread.join().unwrap();
        }
    }
}

struct Model {
    fault: Option<Fault>,
    /// Only the first table is used, except by the mutant that keeps one per variant.
    tables: [Table; 3],
    connections: BTreeMap<usize, Connection>,
    last: usize,
}

impl Model {
    fn poll(&mut self, now: Instant) {
        let ids: Vec<usize> = self.connections.keys().copied().collect();
        for id in ids {
            let Some(connection) = self.connections.get_mut(&id) else { continue };
            let table = match self.fault {
                Some(Fault::SeparateTablePerWire) => connection.wire as usize,
                _ => 0,
            };
            connection.read(now);
            while let Some(connection) = self.connections.get_mut(&id)
                && let Some(request) = connection.next_request()
            {
                match request {
                    Request::Acquire(mut acquire) => {
                        acquire.connection = id;
                        if let Some(refused) = self.tables[table].acquire(acquire)
                            && let Some(connection) = self.connections.get_mut(&refused.connection)
                        {
                            connection.send_busy(&refused);
                        }
                    }
                    Request::Release { id, token, keys } => {
                        connection.released(id, token, &keys, self.tables[table].release(token, &keys));
                    }
                }
                self.deliver();
            }
            if self.connections.get(&id).is_some_and(Connection::is_closed) {
                self.connections.remove(&id);
                self.tables[table].leave(id);
            }
        }
        self.deliver();
    }

    fn deliver(&mut self) {
        for (acquire, token) in self.tables.iter_mut().flat_map(|table| table.settle(Instant::now())) {
            if let Some(connection) = self.connections.get_mut(&acquire.connection) {
                connection.send_acquire_reply(&acquire, token);
            }
        }
    }
}
