//! A server on compio, with one task per connection and a shared [`Hub`].
//!
//! ```console
//! $ cargo run --bin compio-server -- 127.0.0.1:5225 SECRET-FILE
//! ```
//!
//! The server shuts down gracefully when it reads a line or EOF from stdin.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::error::Error;
use std::pin::pin;
use std::rc::Rc;

use compio::BufResult;
use compio::io::{AsyncRead, AsyncWrite};
use compio::net::{TcpListener, TcpStream};
use compio::runtime::spawn;
use embedding_common::{fit_to_descriptors, random, reset_at_close, server_arguments, server_config};
use embedding_compio::{Signal, accept, console, give_way, now, runtime, write, yield_for_input};
use futures_util::StreamExt as _;
use futures_util::future::select;
use ticketing_proto::id::ConnectionId;
use ticketing_proto::limits::{Limits, READ_BUFFER_LEN};
use ticketing_proto::server::{CloseReason, Connection, Hub};
use ticketing_proto::time::Instant;

/// State shared by all tasks.
struct Node {
    hub: RefCell<Hub>,
    peers: RefCell<BTreeMap<ConnectionId, Rc<Peer>>>,
    /// Set when the hub's next timeout may have changed.
    timer: Signal,
    /// Set when a connection closes.
    gone: Signal,
}

struct Peer {
    connection: RefCell<Connection>,
    stream: TcpStream,
    /// Wakes the read half. The next field wakes the write half.
    may_read: Signal,
    changed: Signal,
    /// Number of completed reads.
    reads: Cell<u32>,
    /// Whether a read has failed.
    is_lost: Cell<bool>,
}

impl Peer {
    /// Waits for a wakeup or the connection's next deadline.
    async fn change(&self) {
        let deadline = self.connection.borrow().poll_timeout();
        self.changed.wait_until(deadline).await;
    }

    fn is_over(&self) -> bool {
        self.is_lost.get() || self.connection.borrow().is_closed()
    }
}

impl Node {
    /// Calls the hub, then wakes the timer task and the connections that need an update.
    fn call<T>(&self, act: impl FnOnce(&mut Hub, Instant) -> T) -> T {
        let mut hub = self.hub.borrow_mut();
        let result = act(&mut hub, now());
        while let Some(id) = hub.poll_wake() {
            self.peers.borrow().get(&id).inspect(|peer| peer.changed.set());
        }
        self.timer.set();
        result
    }

    /// Expires leases and waits at their deadlines.
    async fn keep_time(self: Rc<Self>) {
        loop {
            let deadline = self.hub.borrow().poll_timeout();
            if self.timer.wait_until(deadline).await {
                self.call(Hub::handle_timeout);
            }
        }
    }

    async fn accept(self: &Rc<Self>, listener: TcpListener) {
        loop {
            let stream = accept(&listener).await;
            // Close a rejected connection without a response (AD-4).
            if let Ok(connection) = self.call(|hub, now| hub.accept(now, random())) {
                let id = connection.id();
                let connection = RefCell::new(connection);
                let is_lost = Cell::new(false);
                let (may_read, changed, reads) = Default::default();
                let peer = Rc::new(Peer { connection, stream, may_read, changed, reads, is_lost });
                self.peers.borrow_mut().insert(id, Rc::clone(&peer));
                spawn(Rc::clone(self).serve(peer)).detach();
            }
        }
    }

    async fn serve(self: Rc<Self>, peer: Rc<Peer>) {
        select(pin!(self.read(&peer)), pin!(self.write(&peer))).await;
        let id = peer.connection.borrow().id();
        self.peers.borrow_mut().remove(&id);
        let Some(Peer { connection, stream, .. }) = Rc::into_inner(peer) else { return };
        let connection = connection.into_inner();
        if connection.close_reason() == Some(CloseReason::WriteStalled) {
            reset_at_close(&stream);
        }
        self.call(|hub, now| hub.disconnect(now, connection));
        self.gone.set();
    }

    /// Passes received bytes to the hub unless reading is paused. Never returns.
    async fn read(&self, peer: &Peer) {
        let mut buffer = Vec::with_capacity(READ_BUFFER_LEN);
        loop {
            while peer.is_lost.get() || !peer.connection.borrow().wants_read() {
                peer.may_read.wait().await;
            }
            buffer.clear();
            let BufResult(read, filled) = (&peer.stream).read(buffer).await;
            buffer = filled;
            self.call(|hub, now| match read {
                Ok(0) => hub.receive_eof(now, &mut peer.connection.borrow_mut()),
                Ok(len) => hub.receive(now, &mut peer.connection.borrow_mut(), &buffer[..len]),
                Err(_) => peer.is_lost.set(true),
            });
            peer.reads.set(peer.reads.get().wrapping_add(1));
            peer.changed.set();
            give_way().await;
        }
    }

    /// Handles output, updates and timeouts until the connection closes.
    async fn write(&self, peer: &Peer) {
        let mut batch = Vec::new();
        loop {
            self.update(peer).await;
            if peer.is_over() {
                return;
            }
            batch.clear();
            if peer.connection.borrow_mut().poll_transmit(&mut batch) {
                // The kernel owns the batch during the write, while other tasks run. The connection accounts for
                // the batch until it receives the number of bytes written, so report that number before reporting
                // the close to the hub.
                let over = async {
                    while !peer.is_over() {
                        peer.change().await;
                        self.update(peer).await;
                    }
                };
                let BufResult(written, buffer) = write(&peer.stream, batch, over).await;
                batch = buffer;
                peer.is_lost.set(peer.is_lost.get() || written.is_err());
                peer.connection.borrow_mut().handle_transmitted(now(), written.unwrap_or(0));
            } else if peer.connection.borrow_mut().poll_shutdown_write() {
                // The read side reports how the connection closed.
                let _ = (&peer.stream).shutdown().await;
            } else {
                peer.change().await;
            }
        }
    }

    /// Processes responses, the delivery status of earlier responses, and timeouts. Reads pending input before
    /// handling a timeout (FR-6, TR-8).
    async fn update(&self, peer: &Peer) {
        self.call(|hub, now| hub.update(now, &mut peer.connection.borrow_mut()));
        let due = now();
        if peer.connection.borrow().poll_timeout().is_some_and(|deadline| deadline <= due) {
            peer.may_read.set();
            yield_for_input(&peer.reads).await;
            self.call(|hub, _| hub.handle_connection_timeout(due, &mut peer.connection.borrow_mut()));
        }
        peer.may_read.set();
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    let (address, secret) = server_arguments()?;
    let limits = fit_to_descriptors(Limits::default())?;
    let mut hub = Hub::new(now(), server_config(secret, limits))?;
    hub.offer_extension(true);
    let hub = RefCell::new(hub);
    let node = Node { hub, peers: RefCell::default(), timer: Signal::default(), gone: Signal::default() };
    runtime()?.block_on(async {
        let node = Rc::new(node);
        let listener = TcpListener::bind(address).await?;
        println!("ready on {}", listener.local_addr()?);
        spawn(Rc::clone(&node).keep_time()).detach();
        select(pin!(node.accept(listener)), console().next()).await;
        node.call(Hub::shut_down);
        while node.hub.borrow().connections() > 0 {
            node.gone.wait().await;
        }
        Ok(())
    })
}
