//! A TCP relay that adds latency, emulates packet loss, limits bandwidth, partitions nodes and injects random faults.

mod fault;

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;
use std::{future, io, thread};

use fastrand::Rng;
use ticketing_host::socket;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{mpsc, watch};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

pub use fault::Fault;

/// The offset of the connecting node's id in the peer handshake: length, magic, protocol and cluster name
/// precede it.
const NODE_ID_AT: usize = 4 + "ticketing peer".len() + 2 + 1 + "tests".len();
/// How often a stalled connection checks whether it may continue.
const POLL: Duration = Duration::from_millis(20);
/// How long a lost packet delays its connection, as on Linux.
const RETRANSMISSION_TIMEOUT: Duration = Duration::from_millis(200);

/// What a relay does with the connections that it accepts.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum NewConnections {
    #[default]
    Forwarded,
    Closed,
    /// They stay open and silent, as with a frozen server.
    Ignored,
}

/// The link that all connections through one relay share.
#[derive(Default)]
pub struct Link {
    pub round_trip: Duration,
    pub bytes_per_second: Option<u32>,
    /// The probability, below 1, that data or its retransmission is lost.
    pub loss: f64,
    /// Peer connections opened by these nodes have no latency and no loss.
    pub spared: Vec<usize>,
    /// Bytes carried so far, in both directions.
    pub carried: usize,
    /// Peer connections opened by these nodes stall in both directions.
    pub blocked: Vec<usize>,
    /// New peer connections from this node are closed, while its existing ones keep working.
    pub refused: Option<usize>,
    pub new_connections: NewConnections,
    /// Enables random faults, and is called with each one. Removing it also ends the current faults.
    pub on_fault: Option<Box<dyn FnMut(Fault) + Send>>,
    /// Chooses the faults and the losses.
    pub rng: Rng,
    busy_until: Option<Instant>,
}

impl Link {
    /// Queues `len` bytes of a connection that `node` opened, and returns when they leave and when they arrive.
    fn schedule(&mut self, len: usize, node: Option<usize>) -> (Instant, Instant) {
        self.carried += len;
        let mut leaves = Instant::now();
        if let Some(rate) = self.bytes_per_second {
            leaves = leaves.max(self.busy_until.unwrap_or(leaves)) + Duration::from_secs(len as u64) / rate;
            self.busy_until = Some(leaves);
        }
        if node.is_some_and(|node| self.spared.contains(&node)) {
            return (leaves, leaves);
        }
        let mut arrives = leaves + self.round_trip / 2;
        while self.loss > 0.0 && self.rng.f64() < self.loss {
            arrives += RETRANSMISSION_TIMEOUT;
        }
        (leaves, arrives)
    }
}

/// How a relay ends its current connections.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Cut {
    Close,
    Silence,
}

/// Forwards connections to one target, on its own thread. Dropping the relay closes them.
pub struct Relay {
    pub address: SocketAddr,
    link: Arc<Mutex<Link>>,
    cuts: watch::Sender<Cut>,
    runtime: Option<Runtime>,
}

impl Relay {
    /// Listens on a free port.
    pub fn to(target: SocketAddr) -> Self {
        Self::bind(([127, 0, 0, 1], 0).into(), target).expect("a free port")
    }

    pub fn bind(address: SocketAddr, target: SocketAddr) -> io::Result<Self> {
        let listener = std::net::TcpListener::bind(address)?;
        listener.set_nonblocking(true)?;
        let address = listener.local_addr()?;
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let (link, cuts) = (Arc::default(), watch::Sender::new(Cut::Close));
        runtime.spawn(accept(listener, target, Arc::clone(&link), cuts.clone()));
        Ok(Self { address, link, cuts, runtime: Some(runtime) })
    }

    pub fn link(&self) -> MutexGuard<'_, Link> {
        self.link.lock().expect("not poisoned")
    }

    /// Closes all current connections. New ones are still accepted.
    pub fn cut(&self) {
        self.cuts.send_replace(Cut::Close);
    }

    /// Like [`cut`](Self::cut), but only the target sees the connections close. For the clients they are silently dead.
    pub fn cut_silently(&self) {
        self.cuts.send_replace(Cut::Silence);
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        // Dropping a runtime would panic in async code.
        self.runtime.take().expect("dropped once").shutdown_background();
    }
}

async fn accept(
    listener: std::net::TcpListener,
    target: SocketAddr,
    link: Arc<Mutex<Link>>,
    cuts: watch::Sender<Cut>,
) {
    let listener = TcpListener::from_std(listener).expect("a listening socket");
    loop {
        match listener.accept().await {
            Ok((near, _)) => {
                let connection = Connection { link: Arc::clone(&link), node: OnceLock::new() };
                tokio::spawn(connection.relay(near, target, cuts.subscribe()));
            }
            Err(error) => {
                eprintln!("the relay to {target} cannot accept a connection: {error}");
                sleep(socket::ACCEPT_PAUSE).await;
            }
        }
    }
}

struct Connection {
    link: Arc<Mutex<Link>>,
    /// The node that connected, assuming that the first bytes are a peer handshake.
    node: OnceLock<Option<usize>>,
}

impl Connection {
    fn link(&self) -> MutexGuard<'_, Link> {
        self.link.lock().expect("not poisoned")
    }

    async fn relay(
        self,
        mut near: TcpStream,
        target: SocketAddr,
        mut cuts: watch::Receiver<Cut>,
    ) -> io::Result<()> {
        let treatment = self.link().new_connections;
        match treatment {
            NewConnections::Forwarded => {}
            NewConnections::Closed => return Ok(()),
            NewConnections::Ignored => future::pending().await,
        }
        let mut far = TcpStream::connect(target).await?;
        near.set_nodelay(true)?;
        far.set_nodelay(true)?;
        let ((from_near, to_near), (from_far, to_far)) = (near.split(), far.split());
        let both = async { tokio::try_join!(self.copy(from_near, to_far), self.copy(from_far, to_near)) };
        let result = tokio::select! {
            biased;
            _ = cuts.changed() => None,
            result = both => Some(result),
        };
        let Some(result) = result else {
            drop(far);
            let cut = *cuts.borrow();
            return if cut == Cut::Silence { future::pending().await } else { Ok(()) };
        };
        if result.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionReset) {
            socket::reset_at_close(&near).and(socket::reset_at_close(&far))?;
        }
        Ok(())
    }

    /// Forwards one direction until it closes. An error closes both.
    async fn copy(&self, from: ReadHalf<'_>, to: WriteHalf<'_>) -> io::Result<()> {
        let (sender, in_flight) = mpsc::channel(4096);
        let read = async {
            self.read(from, sender).await?;
            future::pending().await
        };
        tokio::select! {
            result = read => result,
            result = self.write(in_flight, to) => result,
        }
    }

    async fn read(&self, mut from: ReadHalf<'_>, sender: mpsc::Sender<(Instant, Vec<u8>)>) -> io::Result<()> {
        let mut buffer = [0; 8192];
        while let Ok(len @ 1..) = from.read(&mut buffer).await {
            let node = buffer[..len].get(NODE_ID_AT).map(|&id| id.into());
            if self.node.set(node).is_ok() && node.is_some() && node == self.link().refused {
                return Err(io::ErrorKind::ConnectionRefused.into());
            }
            let (leaves, arrives) = self.link().schedule(len, self.node.get().copied().flatten());
            sender.send((arrives, buffer[..len].to_vec())).await.map_err(io::Error::other)?;
            if leaves > Instant::now() {
                sleep_until(leaves).await;
            }
        }
        Ok(())
    }

    async fn write(
        &self,
        mut in_flight: mpsc::Receiver<(Instant, Vec<u8>)>,
        mut to: WriteHalf<'_>,
    ) -> io::Result<()> {
        let mut fault_at = self.next_fault();
        loop {
            let next = timeout_at(fault_at + fault::SILENCE, in_flight.recv()).await;
            let next = next.unwrap_or_else(|_| Some((fault_at, Vec::new())));
            if let Some((arrives, _)) = next {
                sleep_precisely_until(arrives).await;
            }
            while self.node.get().copied().flatten().is_some_and(|node| self.link().blocked.contains(&node)) {
                sleep(POLL).await;
            }
            let Some((_, bytes)) = next else { break };
            if Instant::now() < fault_at {
                to.write_all(&bytes).await?;
            } else if self.write_with_fault(&bytes, &mut to).await?.is_break() {
                break;
            } else {
                fault_at = self.next_fault();
            }
        }
        to.shutdown().await
    }
}

/// Sleeps on a thread at the end, because tokio rounds timers up to whole milliseconds.
async fn sleep_precisely_until(deadline: Instant) {
    const COARSE: Duration = Duration::from_millis(2);
    let left = move || deadline.saturating_duration_since(Instant::now());
    if left() > COARSE {
        sleep_until(deadline - COARSE).await;
    }
    if !left().is_zero() {
        // This fails only while the relay is shutting down.
        let _ = spawn_blocking(move || thread::sleep(left())).await;
    }
}
