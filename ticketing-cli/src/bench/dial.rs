//! Makes connections on threads of its own: names are looked up and handshakes are waited for while the load goes on.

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

/// How many connections are made at a time.
const AT_A_TIME: u32 = 16;
/// How long each step of making one may take.
const STEP: Duration = Duration::from_secs(5);

/// Where connections are made to, and with what.
pub(super) struct Servers {
    pub(super) addresses: Vec<String>,
    pub(super) tls: Option<ClientTls>,
    pub(super) secret: Secret,
    pub(super) secret_path: Option<PathBuf>,
    pub(super) wire: Wire,
}

/// The number of a connection, and what became of it.
pub(super) type Made = (u32, Result<Connection, Failed>);

pub(super) struct Dialer {
    /// The number of a connection, and which server it is to reach.
    wanted: Sender<(u32, usize)>,
    made: Receiver<Made>,
    /// Readable when something was made.
    bell: Arc<EventFd>,
}

impl Dialer {
    /// Starts the threads. They end with this.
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

    /// Has a connection made.
    pub(super) fn want(&self, connection: u32, server: usize) {
        self.wanted.send((connection, server)).expect("the threads live as long as this");
    }

    /// The next one that was made, or could not be.
    pub(super) fn made(&self) -> Option<Made> {
        self.made.try_recv().ok()
    }

    /// The same; it is waited for.
    pub(super) fn wait(&self) -> Made {
        self.made.recv().expect("the threads live as long as this")
    }

    /// Whoever is about to look for all that was made silences the bell first.
    pub(super) fn silence(&self) {
        // Nobody has rung it: that is silent enough.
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
        // It can only fail when it rings already.
        match bell.write(1) {
            Ok(_) | Err(_) => {}
        }
    }
}
