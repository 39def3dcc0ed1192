//! What a server on a host with little memory lowers, apart from its options.

use std::io;
use std::net::TcpListener;

use socket2::SockRef;
use ticketing_proto::lock::{MAX_REPLICATED_FINISHED, MemoryGate};

use super::history::CAPACITY;

/// The receive buffer of a small connection. Linux doubles it for its bookkeeping.
const SMALL_RECEIVE_BUFFER: usize = 16 * 1024;

/// The limits on memory that have no option of their own.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Footprint {
    /// Refuses new work while memory is short.
    pub memory: MemoryGate,
    /// See [`Table::limit_finished`](ticketing_proto::lock::Table::limit_finished).
    pub max_finished: u32,
    /// The number of events that the history keeps.
    pub max_events: u32,
    /// The number of connections that fit in memory if all of them are full.
    pub full_connections: u32,
    /// Whether connections have small buffers, in the [hub](ticketing_proto::server::Hub::use_small_buffers) and
    /// in the kernel.
    pub has_small_buffers: bool,
}

impl Default for Footprint {
    fn default() -> Self {
        Self {
            memory: MemoryGate::OPEN,
            max_finished: MAX_REPLICATED_FINISHED as u32,
            max_events: CAPACITY as u32,
            full_connections: u32::MAX,
            has_small_buffers: false,
        }
    }
}

impl Footprint {
    /// Limits the receive buffer that connections inherit from `listener`, if buffers are small. The kernel would
    /// grow it to megabytes for a fast sender, and count them towards the server's memory.
    ///
    /// # Errors
    /// Returns the OS error.
    pub fn limit_input(self, listener: &TcpListener) -> io::Result<()> {
        if self.has_small_buffers {
            SockRef::from(listener).set_recv_buffer_size(SMALL_RECEIVE_BUFFER)?;
        }
        Ok(())
    }
}
