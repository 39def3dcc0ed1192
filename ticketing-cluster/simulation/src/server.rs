//! The server in front of a node: the core's hub, and a task for each connection.

use std::collections::BTreeMap;
use std::future::pending;
use std::io;
use std::sync::{Arc, Mutex};

use ticketing_cluster::network::Stream;
use ticketing_proto::id::{ConnectionId, Token};
use ticketing_proto::lock::{Leader, Locks, TokenRange};
use ticketing_proto::server::{Connection, Hub, Role, ServerConfig};
use ticketing_proto::wire::auth::Secret;
use tokio::io::{AsyncReadExt as _, duplex};
use tokio::sync::Notify;
use tokio::time::sleep;

use super::clock::Clock;
use super::pipe::{Incoming, Socket};
use super::{oracle, random};

/// The capacity of an in-process connection, which no run fills.
const LOCAL_BUFFER: usize = 1 << 20;

/// The state shared by a server's tasks.
pub(crate) struct Shared<L = Leader> {
    pub(crate) clock: Clock,
    pub(crate) entry_ready: Notify,
    deadline_moved: Notify,
    core: Mutex<Core<L>>,
}

struct Core<L> {
    hub: Hub<L>,
    tasks: BTreeMap<ConnectionId, Arc<Notify>>,
}

impl Shared {
    pub(crate) fn new(clock: Clock, address: &str) -> Arc<Self> {
        // The range is a placeholder: tokens come from the replicated counter.
        let [next, last] = [1, u64::MAX].map(|token| Token::new(token).expect("not 0"));
        let seed = [(); 2].map(|()| random::u64());
        let config = ServerConfig::new(Secret::default(), TokenRange { next, last }, seed);
        let locks = Leader::new(clock.now(), config.table());
        let mut hub = Hub::with_locks(clock.now(), config, locks).expect("no limit is 0");
        hub.set_address(address.into());
        hub.set_role(clock.now(), Role::NoLeader);
        let core = Mutex::new(Core { hub, tasks: BTreeMap::new() });
        Arc::new(Self { clock, entry_ready: Notify::new(), deadline_moved: Notify::new(), core })
    }

    /// Accepts connections and handles the hub's timeouts. Never returns.
    pub(crate) async fn serve(self: Arc<Self>, mut incoming: Incoming) {
        loop {
            let due = self.call(|hub| {
                let now = self.clock.now();
                if hub.poll_timeout().is_some_and(|due| due <= now) {
                    hub.handle_timeout(now);
                }
                hub.poll_timeout()
            });
            tokio::select! {
                biased;
                call = incoming.next() => {
                    let Some(pipe) = call else { return pending().await };
                    self.accept(pipe);
                }
                () = self.clock.sleep_until(due) => {}
                () = self.deadline_moved.notified() => {}
            }
        }
    }

    /// Accepts an in-process connection, as the end of a gateway's tunnel.
    pub(crate) fn connect_local(self: &Arc<Self>) -> io::Result<Stream> {
        let (near, far) = duplex(LOCAL_BUFFER);
        self.accept(far).then(|| Box::new(near) as Stream).ok_or(io::ErrorKind::ConnectionRefused.into())
    }

    /// Starts serving a connection, and returns whether the hub has admitted it.
    fn accept(self: &Arc<Self>, socket: impl Socket) -> bool {
        let nonce = [(); 32].map(|()| random::u64() as u8);
        let accepted = self.call(|hub| hub.accept(self.clock.now(), nonce));
        accepted.map(|connection| tokio::spawn(Arc::clone(self).serve_connection(connection, socket))).is_ok()
    }

    /// Serves one connection until it closes.
    async fn serve_connection(self: Arc<Self>, mut connection: Connection, mut pipe: impl Socket) {
        let wake = Arc::new(Notify::new());
        self.with(|core| core.tasks.insert(connection.id(), Arc::clone(&wake)));
        let (mut batch, mut buffer) = (Vec::new(), [0; 4096]);
        let mut is_challenge_sent = false;
        'connected: loop {
            self.call(|hub| hub.update(self.clock.now(), &mut connection));
            while connection.poll_transmit(&mut batch) {
                let stall = oracle::with(|oracle| {
                    oracle.grant_stall.take_if(|_| is_challenge_sent && batch.starts_with(b"A"))
                });
                is_challenge_sent = true;
                if let Some(stall) = stall {
                    sleep(stall).await;
                    connection.handle_transmitted(self.clock.now(), 0);
                    break 'connected;
                }
                let taken = if pipe.send(&batch).is_ok() { batch.len() } else { 0 };
                batch.clear();
                connection.handle_transmitted(self.clock.now(), taken);
                if taken == 0 {
                    break;
                }
            }
            // After a successful half-close, keep reading until the client closes too.
            if connection.poll_shutdown_write() && pipe.half_close().is_err() {
                break;
            }
            if connection.is_closed() {
                break;
            }
            if connection.wants_update() {
                continue;
            }
            let wants_read = connection.wants_read();
            tokio::select! {
                biased;
                read = pipe.read(&mut buffer), if wants_read => match read {
                    Ok(0) => self.call(|hub| hub.receive_eof(self.clock.now(), &mut connection)),
                    Ok(len) => self.call(|hub| hub.receive(self.clock.now(), &mut connection, &buffer[..len])),
                    Err(_) => break,
                },
                () = wake.notified() => {}
                () = self.clock.sleep_until(connection.poll_timeout()) => {
                    self.call(|hub| hub.handle_connection_timeout(self.clock.now(), &mut connection));
                }
            }
        }
        self.with(|core| {
            core.tasks.remove(&connection.id());
            core.hub.disconnect(self.clock.now(), connection);
        });
    }
}

impl<L: Locks> Shared<L> {
    /// Calls the hub, then wakes the affected tasks.
    pub(crate) fn call<T>(&self, call: impl FnOnce(&mut Hub<L>) -> T) -> T {
        self.with(|core| call(&mut core.hub))
    }

    /// Reads the hub without waking any task.
    pub(crate) fn inspect<T>(&self, read: impl FnOnce(&Hub<L>) -> T) -> T {
        read(&self.core.lock().expect("no call on the hub panics").hub)
    }

    fn with<T>(&self, call: impl FnOnce(&mut Core<L>) -> T) -> T {
        let mut core = self.core.lock().expect("no call on the hub panics");
        let due = core.hub.poll_timeout();
        let result = call(&mut core);
        while let Some(id) = core.hub.poll_wake() {
            if let Some(task) = core.tasks.get(&id) {
                task.notify_one();
            }
        }
        if core.hub.locks().has_entry() {
            self.entry_ready.notify_one();
        }
        if core.hub.poll_timeout() != due {
            self.deadline_moved.notify_one();
        }
        result
    }
}
