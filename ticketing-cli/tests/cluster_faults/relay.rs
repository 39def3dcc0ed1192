//! A TCP relay that adds latency, limits bandwidth and partitions nodes.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until};

/// The offset of the connecting node's id in the peer handshake: length, magic, protocol and cluster name
/// precede it.
const NODE_ID_AT: usize = 4 + "ticketing peer".len() + 2 + 1 + "tests".len();

/// The link that all connections through one relay share.
#[derive(Default)]
pub(crate) struct Link {
    pub(crate) round_trip: Duration,
    pub(crate) bytes_per_second: Option<u32>,
    /// Bytes carried so far, in both directions.
    pub(crate) carried: usize,
    /// Connections opened by these nodes stall in both directions.
    pub(crate) blocked: Vec<usize>,
    /// New connections from this node are closed, while its existing ones keep working.
    pub(crate) refused: Option<usize>,
    busy_until: Option<Instant>,
}

impl Link {
    /// Queues `len` bytes, and returns when they leave and when they arrive.
    fn schedule(&mut self, len: usize) -> (Instant, Instant) {
        self.carried += len;
        let mut leaves = Instant::now();
        if let Some(rate) = self.bytes_per_second {
            leaves = leaves.max(self.busy_until.unwrap_or(leaves)) + Duration::from_secs(len as u64) / rate;
            self.busy_until = Some(leaves);
        }
        (leaves, leaves + self.round_trip / 2)
    }
}

pub(crate) struct Relay {
    pub(crate) address: SocketAddr,
    link: Arc<Mutex<Link>>,
    _runtime: Runtime,
}

impl Relay {
    pub(crate) fn to(target: SocketAddr) -> Self {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
        let address = listener.local_addr().unwrap();
        let link = Arc::default();
        let shared = Arc::clone(&link);
        runtime.spawn(async move {
            while let Ok((near, _)) = listener.accept().await {
                tokio::spawn(relay(near, target, Arc::clone(&shared)));
            }
        });
        Self { address, link, _runtime: runtime }
    }

    pub(crate) fn link(&self) -> MutexGuard<'_, Link> {
        self.link.lock().unwrap()
    }
}

async fn relay(mut near: TcpStream, target: SocketAddr, link: Arc<Mutex<Link>>) -> io::Result<()> {
    let mut far = TcpStream::connect(target).await?;
    near.set_nodelay(true)?;
    far.set_nodelay(true)?;
    let mut hello = [0; NODE_ID_AT + 1];
    near.peek(&mut hello).await?;
    let node = hello[NODE_ID_AT].into();
    if link.lock().unwrap().refused == Some(node) {
        return Ok(());
    }
    let ((from_near, to_near), (from_far, to_far)) = (near.split(), far.split());
    tokio::try_join!(copy(from_near, to_far, node, &link), copy(from_far, to_near, node, &link)).map(drop)
}

async fn copy(
    mut from: ReadHalf<'_>,
    mut to: WriteHalf<'_>,
    node: usize,
    link: &Mutex<Link>,
) -> io::Result<()> {
    let (sender, mut in_flight) = mpsc::unbounded_channel();
    let read = async move {
        let mut buffer = [0; 8192];
        while let Ok(len @ 1..) = from.read(&mut buffer).await {
            let (leaves, arrives) = link.lock().unwrap().schedule(len);
            sender.send((arrives, buffer[..len].to_vec())).map_err(io::Error::other)?;
            if leaves > Instant::now() {
                sleep_until(leaves).await;
            }
        }
        Ok(())
    };
    let unblocked = move || async move {
        while link.lock().unwrap().blocked.contains(&node) {
            sleep(Duration::from_millis(20)).await;
        }
    };
    let write = async move {
        while let Some((arrives, bytes)) = in_flight.recv().await {
            sleep_until(arrives).await;
            unblocked().await;
            to.write_all(&bytes).await?;
        }
        unblocked().await;
        to.shutdown().await
    };
    tokio::try_join!(read, write).map(drop)
}
