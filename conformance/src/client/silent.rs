//! An address on this machine that takes no connection and refuses none, and a look at who tries to connect to it.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use socket2::{Domain, Socket, Type};

use crate::case::Stop;

/// How often the system is asked who connects.
const GLANCE: Duration = Duration::from_millis(50);
/// For so long a connect has to hang before the address counts as silent.
const HANGS: Duration = Duration::from_millis(300);
/// No backlog of 0 takes so many.
const MOST: usize = 16;

/// A listener whose backlog is full: the system drops what more comes.
pub(super) struct SilentAddress {
    pub(super) address: SocketAddr,
    _listener: Socket,
    _backlog: Vec<TcpStream>,
}

/// When a connect was seen first, and when no more.
#[derive(Clone, Copy)]
pub(super) struct Seen {
    pub(super) first: Instant,
    pub(super) gone: Option<Instant>,
}

impl SilentAddress {
    pub(super) fn new() -> Result<Self, Stop> {
        let not_run = |error: io::Error| {
            Stop::not_run(format!("cannot simulate an unresponsive address on this machine: {error}"))
        };
        // Without it nobody could be seen.
        connecting(0).map_err(not_run)?;
        Self::listen().map_err(not_run)
    }

    fn listen() -> io::Result<Self> {
        let listener = Socket::new(Domain::IPV4, Type::STREAM, None)?;
        listener.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, 0)).into())?;
        listener.listen(0)?;
        let address = listener.local_addr()?.as_socket().ok_or(io::ErrorKind::AddrNotAvailable)?;
        let mut backlog = Vec::new();
        while backlog.len() < MOST {
            match TcpStream::connect_timeout(&address, HANGS) {
                Ok(stream) => backlog.push(stream),
                Err(error) if error.kind() == io::ErrorKind::TimedOut => {
                    return Ok(Self { address, _listener: listener, _backlog: backlog });
                }
                Err(error) => return Err(error),
            }
        }
        Err(io::Error::other("the OS accepts connections beyond the listen backlog"))
    }

    /// Who tries to connect, by local port, for so long; it ends early when the first one has given up and another one
    /// has begun.
    pub(super) fn watch(&self, time: Duration) -> Result<BTreeMap<u16, Seen>, Stop> {
        let mut seen: BTreeMap<u16, Seen> = BTreeMap::new();
        let until = Instant::now() + time;
        while Instant::now() < until {
            let ports = connecting(self.address.port()).map_err(|error| {
                Stop::not_run(format!("cannot read pending connections from /proc/net/tcp: {error}"))
            })?;
            let now = Instant::now();
            for &port in &ports {
                seen.entry(port).or_insert(Seen { first: now, gone: None });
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
            thread::sleep(GLANCE);
        }
        Ok(seen)
    }
}

/// The local ports of those who are about to connect to this port on loopback.
fn connecting(port: u16) -> io::Result<Vec<u16>> {
    const SYN_SENT: &str = "02";
    let host = u32::from_ne_bytes(Ipv4Addr::LOCALHOST.octets());
    let peer = format!("{host:08X}:{port:04X}");
    let table = fs::read_to_string("/proc/net/tcp")?;
    let local_port = |line: &str| {
        let mut fields = line.split_ascii_whitespace().skip(1);
        let (local, remote, state) = (fields.next()?, fields.next()?, fields.next()?);
        let (_, local) = local.split_once(':')?;
        (remote == peer && state == SYN_SENT).then(|| u16::from_str_radix(local, 16).ok()).flatten()
    };
    Ok(table.lines().filter_map(local_port).collect())
}
