//! Loopback addresses that accept no connections, and a monitor of the attempts to connect to them.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use socket2::{Domain, Socket, Type};

use crate::case::{Stop, Verdict};

/// The interval between reads of `/proc/net/tcp`.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The longest poll that still shows when a connection attempt ended.
const MAX_READ_TIME: Duration = Duration::from_secs(1);
/// How long a connection attempt must hang before the backlog counts as full.
const HANG_THRESHOLD: Duration = Duration::from_millis(300);
/// An upper bound on the connections that a backlog of 0 admits.
const MAX_BACKLOG: usize = 16;

/// A port that refuses connections. It stays bound, so that no concurrent case can listen on it.
pub(super) struct RefusingAddress {
    address: SocketAddr,
    _socket: Socket,
}

impl RefusingAddress {
    pub(super) fn new() -> Result<Self, Stop> {
        let (_socket, address) =
            bind().map_err(|error| Stop::not_run(format!("cannot bind a loopback port: {error}")))?;
        Ok(Self { address, _socket })
    }

    pub(super) fn url(&self) -> String {
        format!("http://{}", self.address)
    }
}

fn bind() -> io::Result<(Socket, SocketAddr)> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
    socket.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, 0)).into())?;
    let address = socket.local_addr()?.as_socket().ok_or(io::ErrorKind::AddrNotAvailable)?;
    Ok((socket, address))
}

/// A listener with a full backlog, so that the kernel drops further SYNs.
pub(super) struct SilentAddress {
    pub(super) address: SocketAddr,
    _listener: Socket,
    _backlog: Vec<TcpStream>,
}

/// The times at which a connection attempt appeared and disappeared.
#[derive(Clone, Copy)]
pub(super) struct Attempt {
    pub(super) first: Instant,
    pub(super) gone: Option<Instant>,
}

impl SilentAddress {
    pub(super) fn new() -> Result<Self, Stop> {
        let not_run = |error: io::Error| {
            Stop::not_run(format!("cannot simulate an unresponsive address on this machine: {error}"))
        };
        // Fail early if `/proc/net/tcp` is unavailable.
        connecting(0).map_err(not_run)?;
        Self::listen().map_err(not_run)
    }

    fn listen() -> io::Result<Self> {
        let (listener, address) = bind()?;
        listener.listen(0)?;
        let mut backlog = Vec::new();
        while backlog.len() < MAX_BACKLOG {
            match TcpStream::connect_timeout(&address, HANG_THRESHOLD) {
                Ok(stream) => backlog.push(stream),
                Err(error) if error.kind() == io::ErrorKind::TimedOut => {
                    return Ok(Self { address, _listener: listener, _backlog: backlog });
                }
                Err(error) => return Err(error),
            }
        }
        Err(io::Error::other("the OS accepts connections beyond the listen backlog"))
    }

    /// Records connection attempts by local port for up to `time`. Returns early once an attempt has ended
    /// and a later one has started. Then passes the attempts to `check`.
    pub(super) fn watch(
        &self,
        time: Duration,
        check: impl FnOnce(&BTreeMap<u16, Attempt>) -> Verdict,
    ) -> Verdict {
        let mut slowest_read = Duration::ZERO;
        let mut seen: BTreeMap<u16, Attempt> = BTreeMap::new();
        let until = Instant::now() + time;
        while Instant::now() < until {
            let start = Instant::now();
            let ports = connecting(self.address.port()).map_err(|error| {
                Stop::not_run(format!("cannot read pending connections from /proc/net/tcp: {error}"))
            })?;
            let now = Instant::now();
            slowest_read = slowest_read.max(now - start);
            for &port in &ports {
                seen.entry(port).or_insert(Attempt { first: now, gone: None });
            }
            for (port, seen) in &mut seen {
                if !ports.contains(port) {
                    seen.gone.get_or_insert(now);
                }
            }
            let gone = seen.values().filter_map(|seen| seen.gone).min();
            if gone.is_some_and(|gone| seen.values().any(|seen| seen.first >= gone)) {
                break;
            }
            thread::sleep(POLL_INTERVAL);
        }
        match check(&seen) {
            // The read is slow on a machine with many sockets.
            Err(Stop::Late(_)) if slowest_read > MAX_READ_TIME => {
                let got = format!("reading /proc/net/tcp took {} ms", slowest_read.as_millis());
                Err(Stop::disturbed(got, format!("at most {} ms", MAX_READ_TIME.as_millis())))
            }
            verdict => verdict,
        }
    }
}

/// Returns the local ports of the sockets in `SYN_SENT` to this loopback port.
fn connecting(port: u16) -> io::Result<Vec<u16>> {
    const SYN_SENT: &str = "02";
    let host = u32::from_ne_bytes(Ipv4Addr::LOCALHOST.octets());
    let peer = format!("{host:08X}:{port:04X}");
    let table = fs::read_to_string("/proc/net/tcp")?;
    let local_port = |line: &str| {
        let mut fields = line.split_ascii_whitespace().skip(1);
        let local = fields.next()?;
        let remote = fields.next()?;
        let state = fields.next()?;
        let (_, local) = local.split_once(':')?;
        (remote == peer && state == SYN_SENT).then(|| u16::from_str_radix(local, 16).ok()).flatten()
    };
    Ok(table.lines().filter_map(local_port).collect())
}
