//! Binds a server's listeners, each for one protocol.

use std::io;
use std::net::{SocketAddr, TcpListener, ToSocketAddrs};

use ticketing_proto::server::Wire;

use super::Footprint;
use crate::socket;

/// A server's listening sockets, for adapters.
#[doc(hidden)]
#[derive(Debug)]
pub struct Listening {
    /// Each socket and its protocol.
    pub sockets: Vec<(Wire, TcpListener)>,
    /// The bound addresses of the text protocol, in configuration order.
    pub addresses: Vec<SocketAddr>,
    /// The bound addresses of the other protocols.
    pub others: Vec<(Wire, SocketAddr)>,
}

impl Listening {
    /// Binds `addresses` for the text protocol, and `others` for their given protocols.
    ///
    /// # Errors
    /// Fails if no address is given or an address cannot be bound.
    pub(super) fn open(
        addresses: impl ToSocketAddrs,
        others: &[(Wire, SocketAddr)],
        footprint: Footprint,
    ) -> io::Result<Self> {
        let text = addresses.to_socket_addrs()?.map(|address| (Wire::Text, address));
        let sockets = text
            .chain(others.iter().copied())
            .map(|(wire, address)| Ok((wire, socket::listen(address)?)))
            .collect::<io::Result<Vec<_>>>()?;
        if sockets.is_empty() {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                "no address to listen on; specify at least one",
            ));
        }
        let mut addresses = Vec::new();
        let mut others = Vec::new();
        for (wire, socket) in &sockets {
            footprint.limit_input(socket)?;
            match wire {
                Wire::Text => addresses.push(socket.local_addr()?),
                _ => others.push((*wire, socket.local_addr()?)),
            }
        }
        Ok(Self { sockets, addresses, others })
    }
}
