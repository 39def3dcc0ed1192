//! A TCP proxy that injects network faults.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use ticketing_host::socket;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::tally::Tally;

const BUFFER: usize = 4096;
/// The interval between faults in each direction of a connection.
const FAULT_INTERVAL_MILLIS: std::ops::Range<u64> = 200..20_000;
/// The duration of a stall. The range spans the server's peer timeouts.
const STALL_MILLIS: std::ops::Range<u64> = 100..12_000;
const DRIP_MILLIS: std::ops::Range<u64> = 1..60;
/// A due fault splits the next read, or is injected after this long without data.
const SILENCE: Duration = Duration::from_secs(1);

/// A fault in one direction of a connection.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fault {
    /// Closes both ends and drops the bytes in transit.
    Cut,
    /// Resets both ends, which may discard bytes that they have not read yet.
    Reset,
    /// Pauses forwarding.
    Stall,
    /// Forwards one byte at a time.
    Drip,
    /// Closes this direction and leaves the other open.
    HalfClose,
}

impl Fault {
    const ALL: [Self; 5] = [Self::Cut, Self::Reset, Self::Stall, Self::Drip, Self::HalfClose];

    const fn name(self) -> &'static str {
        match self {
            Self::Cut => "cut",
            Self::Reset => "reset",
            Self::Stall => "stall",
            Self::Drip => "drip",
            Self::HalfClose => "half-close",
        }
    }
}

/// Returns the name of every fault kind.
pub(crate) fn faults() -> [&'static str; 5] {
    Fault::ALL.map(Fault::name)
}

pub(crate) struct Proxy {
    address: SocketAddr,
    has_faults: watch::Sender<bool>,
}

/// State shared by all proxied connections.
struct Shared {
    server: SocketAddr,
    faults: Arc<Tally>,
    has_faults: watch::Receiver<bool>,
}

impl Proxy {
    /// Starts forwarding connections to `server`, with faults disabled. Injected faults are counted in
    /// `faults`.
    pub(crate) async fn start(server: SocketAddr, mut rng: Rng, faults: Arc<Tally>) -> io::Result<Self> {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await?;
        let address = listener.local_addr()?;
        let (sender, has_faults) = watch::channel(false);
        let shared = Arc::new(Shared { server, faults, has_faults });
        tokio::spawn(async move {
            loop {
                match listener.accept().await {
                    Ok((client, _)) => {
                        tokio::spawn(Arc::clone(&shared).carry(client, rng.fork()));
                    }
                    Err(error) => {
                        println!("proxy failed to accept a connection: {error}");
                        sleep(socket::ACCEPT_PAUSE).await;
                    }
                }
            }
        });
        Ok(Self { address, has_faults: sender })
    }

    pub(crate) const fn address(&self) -> SocketAddr {
        self.address
    }

    /// Enables or disables faults. Disabling them also ends the current stalls.
    pub(crate) fn set_faults(&self, has_faults: bool) {
        self.has_faults.send_replace(has_faults);
    }
}

/// The reason for closing both directions of a connection.
enum Closed {
    Lost,
    Reset,
}

impl From<io::Error> for Closed {
    fn from(_: io::Error) -> Self {
        Self::Lost
    }
}

impl Shared {
    async fn carry(self: Arc<Self>, mut client: TcpStream, mut rng: Rng) {
        let Ok(mut server) = TcpStream::connect(self.server).await else { return };
        if client.set_nodelay(true).and(server.set_nodelay(true)).is_err() {
            return;
        }
        let end = {
            let (from_client, to_client) = client.split();
            let (from_server, to_server) = server.split();
            let up = self.pass(from_client, to_server, rng.fork());
            let down = self.pass(from_server, to_client, rng);
            tokio::try_join!(up, down)
        };
        if let Err(Closed::Reset) = end {
            for stream in [&client, &server] {
                // This fails only if the connection is already closed.
                let _ = socket::reset_at_close(stream);
            }
        }
    }

    fn has_faults(&self) -> bool {
        *self.has_faults.borrow()
    }

    /// Forwards one direction until it closes.
    async fn pass(&self, mut from: ReadHalf<'_>, mut to: WriteHalf<'_>, mut rng: Rng) -> Result<(), Closed> {
        let mut space = [0; BUFFER];
        loop {
            let calm = Instant::now() + Duration::from_millis(rng.u64(FAULT_INTERVAL_MILLIS));
            while let Ok(read) = timeout_at(calm, from.read(&mut space)).await {
                let len = read?;
                if len == 0 {
                    return Ok(to.shutdown().await?);
                }
                to.write_all(&space[..len]).await?;
            }
            let bytes = match timeout(SILENCE, from.read(&mut space)).await {
                Err(_) => &[],
                Ok(read) => &space[..read?],
            };
            if !self.has_faults() {
                to.write_all(bytes).await?;
                continue;
            }
            let (before, after) = bytes.split_at(rng.usize(..=bytes.len()));
            to.write_all(before).await?;
            let fault = Fault::ALL[rng.usize(..Fault::ALL.len())];
            self.faults.count(fault.name());
            match fault {
                Fault::Cut => return Err(Closed::Lost),
                Fault::Reset => return Err(Closed::Reset),
                Fault::HalfClose => return Ok(to.shutdown().await?),
                Fault::Stall => {
                    let stall = Duration::from_millis(rng.u64(STALL_MILLIS));
                    let mut has_faults = self.has_faults.clone();
                    // The stall ends early if faults are disabled.
                    let _ = timeout(stall, has_faults.wait_for(|has_faults| !has_faults)).await;
                    to.write_all(after).await?;
                }
                Fault::Drip => {
                    let mut drops = after.iter();
                    while self.has_faults()
                        && let Some(&drop) = drops.next()
                    {
                        sleep(Duration::from_millis(rng.u64(DRIP_MILLIS))).await;
                        to.write_all(&[drop]).await?;
                    }
                    to.write_all(drops.as_slice()).await?;
                }
            }
        }
    }
}
