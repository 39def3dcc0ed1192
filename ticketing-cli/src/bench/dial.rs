//! Opens connections on background threads, so that DNS lookups and handshakes do not stall the load.

use std::io::{self, Read as _, Write as _};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use ticketing_program::spawn_thread;
use ticketing_proto::tls::ClientTls;
use ticketing_proto::wire::auth::Secret;

use super::wire::Wire;
use crate::connection::{Connection, Failed, current_secret, first_responsive, resolve};

/// The maximum number of concurrent connection attempts.
const MAX_CONCURRENT_DIALS: u32 = 16;
/// Timeout for each step of a connection attempt.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);

/// The server addresses and connection settings.
pub(super) struct Servers {
    pub(super) addresses: Vec<String>,
    pub(super) tls: Option<ClientTls>,
    pub(super) secret: Secret,
    pub(super) secret_path: Option<PathBuf>,
    pub(super) wire: Wire,
}

/// A connection's number and the result of its connection attempt.
pub(super) type DialResult = (u32, Result<Connection, Failed>);

pub(super) struct Dialer {
    /// Requests to dial: a connection's number and the index of its server.
    wanted: Sender<(u32, usize)>,
    made: Receiver<DialResult>,
    /// Becomes readable when an attempt completes.
    wakeup: UnixStream,
}

impl Dialer {
    /// Starts the threads, which exit when the dialer is dropped.
    pub(super) fn start(servers: Servers, connections: u32) -> io::Result<Self> {
        let (wanted, requests) = channel();
        let (deliver, made) = channel();
        let (wakeup, waker) = UnixStream::pair()?;
        wakeup.set_nonblocking(true).and(waker.set_nonblocking(true))?;
        let waker = Arc::new(waker);
        let servers = Arc::new(servers);
        let requests = Arc::new(Mutex::new(requests));
        for _ in 0..connections.min(MAX_CONCURRENT_DIALS) {
            let servers = Arc::clone(&servers);
            let requests = Arc::clone(&requests);
            let deliver = deliver.clone();
            let waker = Arc::clone(&waker);
            spawn_thread("dialer", move || {
                run_worker(&servers, &requests, &deliver, &waker);
            })?;
        }
        Ok(Self { wanted, made, wakeup })
    }

    /// Queues a connection attempt.
    pub(super) fn dial(&self, connection: u32, server: usize) {
        self.wanted.send((connection, server)).expect("the threads outlive the dialer");
    }

    /// Returns the next completed attempt without blocking.
    pub(super) fn try_next(&self) -> Option<DialResult> {
        self.made.try_recv().ok()
    }

    /// Blocks until the next attempt completes.
    pub(super) fn wait(&self) -> DialResult {
        self.made.recv().expect("the threads outlive the dialer")
    }

    /// Resets the wakeup. Call this before draining the completed attempts.
    pub(super) fn clear_wakeup(&self) {
        while (&self.wakeup).read(&mut [0; 256]).is_ok_and(|len| len > 0) {}
    }
}

impl AsFd for Dialer {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.wakeup.as_fd()
    }
}

fn run_worker(
    servers: &Servers,
    requests: &Mutex<Receiver<(u32, usize)>>,
    deliver: &Sender<DialResult>,
    mut waker: &UnixStream,
) {
    loop {
        let request = requests.lock().unwrap_or_else(PoisonError::into_inner).recv();
        let Ok((number, server)) = request else { return };
        let address = &servers.addresses[server % servers.addresses.len()];
        let made = resolve(address, STEP_TIMEOUT).and_then(|mut sockets| {
            // A retry starts at the name's next address, so it can get from a follower to the leader.
            let first = (server / servers.addresses.len()).checked_rem(sockets.len()).unwrap_or(0);
            sockets.rotate_left(first);
            let secret = current_secret(&servers.secret, servers.secret_path.as_deref());
            first_responsive(&sockets, |socket| {
                servers.wire.open(address, socket, servers.tls.as_ref(), &secret, STEP_TIMEOUT)
            })
        });
        if deliver.send((number, made)).is_err() {
            return;
        }
        // If the socket is full, the wakeup is already readable.
        drop(waker.write_all(&[0]));
    }
}
