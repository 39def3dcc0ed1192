//! Non-blocking TCP connection attempts.

use std::io;
use std::net::SocketAddr;
use std::vec::IntoIter;

use mio::net::TcpStream;
use mio::{Interest, Registry, Token};
use ticketing_host::clock;
use ticketing_host::names::{CONNECT_TIMEOUT, Turn, Turns};
use ticketing_host::socket;
use ticketing_proto::time::Instant;

/// Tries each resolved address in order until one connects.
#[derive(Debug)]
pub(super) struct Connecting {
    token: Token,
    attempt: Option<(TcpStream, Turn, Instant)>,
    rest: IntoIter<SocketAddr>,
    turns: Turns,
    /// The error of the latest failed attempt.
    error: io::Error,
}

impl Connecting {
    pub(super) fn new(mut addresses: Vec<SocketAddr>, turns: Turns, token: Token) -> Self {
        turns.put_in_turn(&mut addresses);
        let error = io::Error::new(io::ErrorKind::NotFound, "the name has no addresses");
        Self { token, attempt: None, rest: addresses.into_iter(), turns, error }
    }

    /// Returns the deadline of the current attempt (`CC-4`).
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.attempt.as_ref().map(|&(_, _, deadline)| deadline)
    }

    /// Checks the current attempt, and starts the next one if it failed. Returns `None` while an attempt is
    /// pending.
    pub(super) fn poll(&mut self, registry: &Registry) -> Option<io::Result<(TcpStream, Turn)>> {
        loop {
            if let Some((stream, turn, deadline)) = self.attempt.take() {
                match outcome(&stream) {
                    Ok(true) => return Some(Ok((stream, turn.reached()))),
                    Ok(false) if clock::now() < deadline => {
                        self.attempt = Some((stream, turn, deadline));
                        return None;
                    }
                    Ok(false) => self.error = io::ErrorKind::TimedOut.into(),
                    Err(error) => self.error = error,
                }
            }
            let Some(address) = self.rest.next() else {
                return Some(Err(std::mem::replace(&mut self.error, io::ErrorKind::NotConnected.into())));
            };
            let turn = self.turns.begin(address);
            match begin(address, registry, self.token) {
                Ok(stream) => self.attempt = Some((stream, turn, clock::now() + CONNECT_TIMEOUT)),
                Err(error) => self.error = error,
            }
        }
    }
}

fn begin(address: SocketAddr, registry: &Registry, token: Token) -> io::Result<TcpStream> {
    let mut stream = TcpStream::connect(address)?;
    registry.register(&mut stream, token, Interest::READABLE | Interest::WRITABLE)?;
    Ok(stream)
}

/// Returns `true` if the socket has connected, and `false` while it is still connecting.
fn outcome(stream: &TcpStream) -> io::Result<bool> {
    if let Some(error) = stream.take_error()? {
        return Err(error);
    }
    match stream.peer_addr() {
        // A connection to an unused local port in the ephemeral range can end up connected to itself.
        Ok(peer) if peer == stream.local_addr()? => Err(io::ErrorKind::ConnectionRefused.into()),
        Ok(_) => {
            socket::configure(stream)?;
            Ok(true)
        }
        Err(error) if error.kind() == io::ErrorKind::NotConnected => Ok(false),
        Err(error) => Err(error),
    }
}
