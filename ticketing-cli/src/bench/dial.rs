//! Opens connections on background threads, so that DNS lookups and handshakes do not stall the load.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use nix::sys::eventfd::{EfdFlags, EventFd};
use ticketing_proto::tls::ClientTls;
use ticketing_proto::wire::auth::Secret;

use super::wire::Wire;
use crate::connection::{Connection, Failed, current_secret, first_responsive, resolve};

/// The maximum number of concurrent connection attempts.
const AT_A_TIME: u32 = 16;
/// Timeout for each step of a connection attempt.
const STEP: Duration = Duration::from_secs(5);

/// The server addresses and connection settings.
pub(super) struct Servers {
    pub(super) addresses: Vec<String>,
    pub(super) tls: Option<ClientTls>,
    pub(super) secret: Secret,
    pub(super) secret_path: Option<PathBuf>,
    pub(super) wire: Wire,
}

/// A connection's number and the result of its connection attempt.
pub(super) type Made = (u32, Result<Connection, Failed>);

pub(super) struct Dialer {
    /// Requests to dial: a connection's number and the index of its server.
    wanted: Sender<(u32, usize)>,
    made: Receiver<Made>,
    /// Becomes readable when an attempt completes.
    bell: Arc<EventFd>,
}

impl Dialer {
    /// Starts the threads, which exit when the dialer is dropped.
    pub(super) fn start(servers: Servers, connections: u32) -> io::Result<Self> {
        let (wanted, orders) = channel();
        let (deliver, made) = channel();
        let bell = Arc::new(EventFd::from_flags(EfdFlags::EFD_NONBLOCK | EfdFlags::EFD_CLOEXEC)?);
        let (servers, orders) = (Arc::new(servers), Arc::new(Mutex::new(orders)));
        for _ in 0..connections.min(AT_A_TIME) {
            let (servers, orders) = (Arc::clone(&servers), Arc::clone(&orders));
            let (deliver, bell) = (deliver.clone(), Arc::clone(&bell));
            thread::Builder::new().name("dialer".to_owned()).spawn(move || {
                dial(&servers, &orders, &deliver, &bell);
            })?;
        }
        Ok(Self { wanted, made, bell })
    }

    /// Queues a connection attempt.
    pub(super) fn want(&self, connection: u32, server: usize) {
        self.wanted.send((connection, server)).expect("the threads live as long as this");
    }

    /// Returns the next completed attempt without blocking.
    pub(super) fn made(&self) -> Option<Made> {
        self.made.try_recv().ok()
    }

    /// Blocks until the next attempt completes.
    pub(super) fn wait(&self) -> Made {
        self.made.recv().expect("the threads live as long as this")
    }

    /// Resets the eventfd. Call this before draining the completed attempts.
    pub(super) fn silence(&self) {
        // The read fails only if the eventfd is already reset.
        match self.bell.read() {
            Ok(_) | Err(_) => {}
        }
    }
}

impl AsFd for Dialer {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.bell.as_fd()
    }
}

fn dial(servers: &Servers, orders: &Mutex<Receiver<(u32, usize)>>, deliver: &Sender<Made>, bell: &EventFd) {
    loop {
        let order = orders.lock().unwrap_or_else(PoisonError::into_inner).recv();
        let Ok((number, server)) = order else { return };
        let address = &servers.addresses[server % servers.addresses.len()];
        let made = resolve(address, STEP).and_then(|mut sockets| {
            // A retry starts at the name's next address, so it can get from a follower to the leader.
            let first = (server / servers.addresses.len()).checked_rem(sockets.len()).unwrap_or(0);
            sockets.rotate_left(first);
            let secret = current_secret(&servers.secret, servers.secret_path.as_deref());
            first_responsive(&sockets, |socket| {
                servers.wire.open(address, socket, servers.tls.as_ref(), &secret, STEP)
            })
        });
        if deliver.send((number, made)).is_err() {
            return;
        }
        // The write fails only if the eventfd is already readable.
        match bell.write(1) {
            Ok(_) | Err(_) => {}
        }
    }
}
