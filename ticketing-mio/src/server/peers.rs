//! The server's connections, indexed by mio token.

use std::collections::{HashMap, VecDeque};
use std::io;
use std::net::SocketAddr;

use mio::event::Event;
use mio::net::TcpStream;
use ticketing_host::server::memory::SocketMemory;
use ticketing_host::socket::Writer;
use ticketing_proto::id::ConnectionId;

/// A connection's socket and readiness state.
#[derive(Debug)]
pub(super) struct Peer {
    pub(super) id: ConnectionId,
    pub(super) stream: TcpStream,
    pub(super) writer: Writer,
    pub(super) address: SocketAddr,
    /// Whether the socket may have unread input.
    pub(super) is_readable: bool,
    /// Whether the socket may accept more output.
    pub(super) is_writable: bool,
    /// Whether the peer has closed or the socket has failed. Reading must then continue until EOF or an
    /// error.
    pub(super) is_read_closed: bool,
    /// Whether the core has output for this connection.
    pub(super) has_output: bool,
    /// Whether the connection is in the read queue.
    pub(super) in_read_queue: bool,
    /// Whether the connection is in the write queue.
    pub(super) in_write_queue: bool,
    /// The I/O error that closed the connection, if any.
    pub(super) error: Option<io::Error>,
    _memory: SocketMemory,
}

impl Peer {
    pub(super) fn new(id: ConnectionId, stream: TcpStream, address: SocketAddr) -> Self {
        Self {
            id,
            stream,
            writer: Writer::default(),
            address,
            is_readable: false,
            is_writable: true,
            is_read_closed: false,
            has_output: false,
            in_read_queue: false,
            in_write_queue: false,
            error: None,
            _memory: SocketMemory::tcp(),
        }
    }

    /// Records a readiness event. A hang-up also marks the socket writable: while backpressure pauses reading
    /// (`AD-5`), output is pending, so the next write detects the close.
    pub(super) fn handle_event(&mut self, event: &Event) {
        self.is_read_closed |= event.is_read_closed() || event.is_error();
        self.is_readable |= event.is_readable() || self.is_read_closed;
        self.is_writable |= event.is_writable() || event.is_write_closed() || event.is_error();
    }

    pub(super) fn queue_to_read(&mut self, slot: usize, read_queue: &mut VecDeque<usize>) {
        if self.is_readable && !self.in_read_queue {
            self.in_read_queue = true;
            read_queue.push_back(slot);
        }
    }

    pub(super) fn queue_to_write(&mut self, slot: usize, write_queue: &mut VecDeque<usize>) {
        if self.has_output && self.is_writable && !self.in_write_queue {
            self.in_write_queue = true;
            write_queue.push_back(slot);
        }
    }
}

/// A slab of connections. Freed slots are reused.
#[derive(Default, Debug)]
pub(super) struct Peers {
    slots: Vec<Option<Peer>>,
    free: Vec<usize>,
    by_id: HashMap<ConnectionId, usize>,
}

impl Peers {
    /// Returns the slot that the next inserted connection will get.
    pub(super) fn next_slot(&self) -> usize {
        self.free.last().copied().unwrap_or(self.slots.len())
    }

    /// Inserts `peer` at the [next slot](Self::next_slot).
    pub(super) fn insert(&mut self, peer: Peer) {
        let slot = self.next_slot();
        self.by_id.insert(peer.id, slot);
        match self.free.pop() {
            Some(slot) => self.slots[slot] = Some(peer),
            None => self.slots.push(Some(peer)),
        }
    }

    pub(super) fn at(&mut self, slot: usize) -> Option<&mut Peer> {
        self.slots.get_mut(slot)?.as_mut()
    }

    /// Returns the slot and state of connection `id`.
    pub(super) fn by_id(&mut self, id: ConnectionId) -> Option<(usize, &mut Peer)> {
        let slot = *self.by_id.get(&id)?;
        Some((slot, self.at(slot)?))
    }

    pub(super) fn remove(&mut self, id: ConnectionId) -> Option<Peer> {
        let slot = self.by_id.remove(&id)?;
        self.free.push(slot);
        self.slots[slot].take()
    }

    pub(super) fn ids(&self) -> Vec<ConnectionId> {
        self.slots.iter().flatten().map(|peer| peer.id).collect()
    }
}
