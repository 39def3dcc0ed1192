//! The server in front of a node: the core's hub, and a task for each connection.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::{Arc, Mutex, OnceLock};

use ticketing_cluster::network::Stream;
use ticketing_proto::id::{ConnectionId, Token};
use ticketing_proto::limits::READ_BUFFER_LEN;
use ticketing_proto::lock::{Backend, Leader, TokenRange};
use ticketing_proto::server::{Connection, Hub, Refused, Role, ServerConfig};
use ticketing_proto::time::Instant;
use ticketing_proto::wire::auth::{NONCE_LEN, Secret};
use tokio::io::{AsyncReadExt as _, DuplexStream, duplex};
use tokio::sync::Notify;
use tokio::time::sleep;

use super::clock::Clock;
use super::pipe::{Incoming, Socket};
use super::{oracle, random};

/// The capacity of an in-process connection, which no run fills.
const LOCAL_BUFFER: usize = 1 << 20;

/// One of the hub's methods that admit a connection.
type Accept = fn(&mut Hub<Leader>, Instant, [u8; NONCE_LEN]) -> Result<Connection, Refused>;

/// The state shared by a server's tasks.
pub(crate) struct Shared<L = Leader> {
    pub(crate) clock: Clock,
    pub(crate) entry_ready: Notify,
    /// Connects a client's stream to the leader.
    pub(crate) forwarder: OnceLock<Box<dyn Fn(Stream) + Send + Sync>>,
    deadline_moved: Notify,
    core: Mutex<Core<L>>,
}

struct Core<L> {
    hub: Hub<L>,
    tasks: BTreeMap<ConnectionId, Arc<Notify>>,
}

impl Shared {
    pub(crate) fn new(clock: Clock, address: &str, min_window: u32) -> Arc<Self> {
        // The range is a placeholder: tokens come from the replicated counter.
        let [next, last] = [1, u64::MAX].map(|token| Token::new(token).expect("not 0"));
        let seed = [(); 2].map(|()| random::u64());
        let config = ServerConfig::new(Secret::default(), TokenRange { next, last }, seed);
        let mut locks = Leader::new(clock.now(), config.table());
        locks.pace_acquires(min_window);
        let mut hub = Hub::with_locks(clock.now(), config, locks).expect("no limit is 0");
        hub.offer_extension(true);
        hub.set_address(address.into());
        hub.set_role(clock.now(), Role::NoLeader);
        let core = Mutex::new(Core { hub, tasks: BTreeMap::new() });
        let (entry_ready, deadline_moved) = (Notify::new(), Notify::new());
        Arc::new(Self { clock, entry_ready, forwarder: OnceLock::new(), deadline_moved, core })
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
                    self.accept(pipe, Hub::accept);
                }
                () = self.clock.sleep_until(due) => {}
                () = self.deadline_moved.notified() => {}
            }
        }
    }

    /// Opens an in-process connection, which is closed if the hub does not admit it.
    pub(crate) fn connect(self: &Arc<Self>, accept: Accept) -> Stream {
        let (near, far) = duplex(LOCAL_BUFFER);
        self.accept(far, accept);
        Box::new(near)
    }

    fn accept(self: &Arc<Self>, socket: impl Socket, accept: Accept) {
        let nonce = [(); NONCE_LEN].map(|()| random::u64() as u8);
        if let Ok(connection) = self.call(|hub| accept(hub, self.clock.now(), nonce)) {
            tokio::spawn(Arc::clone(self).serve_connection(connection, socket));
        }
    }

    /// Serves one connection until it closes.
    async fn serve_connection(self: Arc<Self>, mut connection: Connection, mut pipe: impl Socket) {
        let wake = Arc::new(Notify::new());
        self.with(|core| core.tasks.insert(connection.id(), Arc::clone(&wake)));
        let (mut batch, mut buffer) = (Vec::new(), [0; 4096]);
        let (mut is_challenge_sent, mut upstream) = (false, None);
        'connected: loop {
            if connection.is_forwarded() && connection.is_open() {
                upstream.get_or_insert_with(|| Upstream::open(&self)).write(&mut connection);
            }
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
            let (wants_read, due) = (connection.wants_read(), connection.poll_timeout());
            let upstream = upstream.as_mut().filter(|_| connection.wants_leader_data());
            tokio::select! {
                biased;
                read = pipe.read(&mut buffer), if wants_read => match read {
                    Ok(0) => self.call(|hub| hub.receive_eof(self.clock.now(), &mut connection)),
                    Ok(len) => self.call(|hub| hub.receive(self.clock.now(), &mut connection, &buffer[..len])),
                    Err(_) => break,
                },
                Some(data) = async { Some(upstream?.read().await) } => match &data[..] {
                    [] => connection.handle_leader_closed(self.clock.now()),
                    data => connection.handle_leader_data(self.clock.now(), data),
                },
                () = wake.notified() => {}
                () = self.clock.sleep_until(due) => {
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

/// A forwarded connection's stream to the leader (`XP-3`).
struct Upstream {
    stream: DuplexStream,
    has_challenge: bool,
}

impl Upstream {
    fn open(shared: &Shared) -> Self {
        let (stream, far) = duplex(LOCAL_BUFFER);
        shared.forwarder.get().expect("the hub offers forwarding only with a forwarder")(Box::new(far));
        Self { stream, has_challenge: false }
    }

    fn write(&mut self, connection: &mut Connection) {
        let input = connection.forwarded_input();
        // A failed write shows in the next read.
        drop(self.stream.send(input));
        connection.handle_forwarded(input.len());
    }

    /// Returns the leader's next output, which is empty at the end of the stream.
    async fn read(&mut self) -> Vec<u8> {
        let mut buffer = [0; READ_BUFFER_LEN];
        let len = self.stream.read(&mut buffer).await.unwrap_or(0);
        let is_grant = std::mem::replace(&mut self.has_challenge, true) && buffer[..len].starts_with(b"A");
        oracle::with(|oracle| oracle.tally.forwarded_grants += u64::from(is_grant));
        buffer[..len].to_vec()
    }
}

impl<L: Backend> Shared<L> {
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
