//! Port reservations that last while no server is listening.

use std::net::{Ipv4Addr, SocketAddr};
use std::thread;
use std::time::{Duration, Instant};

use socket2::{Domain, Socket, Type};

use crate::peer::TEST_TIMEOUT;

/// A loopback port, reserved by a socket that is bound but never listens. The OS does not assign the port
/// to other sockets, but a server can bind it explicitly with `SO_REUSEADDR`, as Ticketing's servers do.
pub struct Port {
    address: SocketAddr,
    _socket: Socket,
}

impl Port {
    pub fn reserve() -> Self {
        Self::reserve_on(Ipv4Addr::LOCALHOST)
    }

    pub fn reserve_on(host: Ipv4Addr) -> Self {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
        socket.set_reuse_address(true).expect("TCP");
        socket.bind(&SocketAddr::from((host, 0)).into()).expect("a free port");
        let address = socket.local_addr().expect("a bound socket");
        Self { address: address.as_socket().expect("an IPv4 address"), _socket: socket }
    }

    pub const fn address(&self) -> SocketAddr {
        self.address
    }
}

/// Retries `attempt` until it returns `Some`.
///
/// A child forked by a concurrent test has copies of all sockets until it calls `exec`. A stopped server's
/// port can therefore stay open for a moment.
pub fn retry_until_free<T>(mut attempt: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(it) = attempt() {
            return it;
        }
        assert!(start.elapsed() < TEST_TIMEOUT, "the port was not freed in time");
        thread::sleep(Duration::from_millis(2));
    }
}
