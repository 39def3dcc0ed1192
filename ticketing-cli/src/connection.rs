//! A blocking connection that is opened step by step, so that an error can name the step that failed.

pub(crate) mod transport;

use std::fmt;
use std::io::Write as _;
use std::net::{SocketAddr, TcpStream, ToSocketAddrs as _};
use std::path::Path;
use std::sync::mpsc;
use std::time::Duration;

use ticketing_program::input::reread_secret;
use ticketing_program::spawn_thread;
use ticketing_proto::limits::READ_BUFFER_LEN;
use ticketing_proto::tls::ClientTls;
use ticketing_proto::wire::auth::{self, LineDecoder, Secret};
use ticketing_proto::wire::extended::{Features, encode_selection, offered};
use ticketing_proto::wire::{Decoder, FromServer};

use self::transport::{CLOSED, NO_RESPONSE, REFUSED, StepTimeout, Transport};
use crate::exit;

pub(crate) const NOT_FORWARDED: &str = "the follower could not forward the connection to the leader";

/// The steps of a connection, in order.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Step {
    Connect,
    /// The server's admission of the connection, which its challenge confirms.
    Admit,
    Tls,
    /// The verification of the server's certificate, within the TLS handshake.
    Certificate,
    Authenticate,
    Acquire,
    /// Within the acquire, the check that the secret covers the key.
    Authorize,
    /// Within the acquire, the server's write to its state.
    Persist,
    Release,
}

impl Step {
    pub(crate) const fn exit_code(self) -> u8 {
        match self {
            Self::Connect | Self::Tls => exit::NO_SERVER,
            Self::Certificate | Self::Admit | Self::Authenticate | Self::Authorize => exit::AUTH,
            Self::Persist => exit::STORAGE_FAILED,
            Self::Acquire => exit::NOT_ACQUIRED,
            Self::Release => exit::UNKNOWN,
        }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Connect | Self::Admit => "connect",
            Self::Tls | Self::Certificate => "tls",
            Self::Authenticate => "authenticate",
            Self::Acquire | Self::Authorize | Self::Persist => "acquire",
            Self::Release => "release",
        })
    }
}

/// The step that failed, and the reason.
pub(crate) struct Failed(pub(crate) Step, pub(crate) String);

impl Failed {
    /// Returns the failure of a handshake. A refused connection does not count against the secret.
    pub(crate) fn in_handshake(why: String) -> Self {
        Self(if why == REFUSED { Step::Admit } else { Step::Authenticate }, why)
    }
}

/// A connection to a server.
pub(crate) struct Connection {
    pub(crate) stream: Transport,
    pub(crate) decoder: Decoder<FromServer>,
    /// Bytes received but not yet decoded.
    pub(crate) pending: Vec<u8>,
    /// Whether the challenge offered the extended protocol (`XN-1`).
    pub(crate) offers_extension: bool,
    /// Everything that the challenge offered, including the server's description (`XN-5`).
    pub(crate) offer: Features,
}

impl Connection {
    /// Connects to `socket`, one of the addresses of `address`, and performs the TLS handshake if enabled.
    pub(crate) fn open(
        address: &str,
        socket: SocketAddr,
        tls: Option<&ClientTls>,
        timeout: Duration,
    ) -> Result<Self, Failed> {
        let mut connection = Self::connect(socket, timeout)?;
        if let Some(tls) = tls {
            connection.stream =
                connection.stream.tls_handshake(tls, address, &mut StepTimeout::new(timeout))?;
        }
        Ok(connection)
    }

    /// Opens the TCP connection.
    pub(crate) fn connect(socket: SocketAddr, timeout: Duration) -> Result<Self, Failed> {
        let failed = |error: std::io::Error| Failed(Step::Connect, error.to_string());
        let stream = TcpStream::connect_timeout(&socket, timeout).map_err(failed)?;
        stream.set_nodelay(true).map_err(failed)?;
        Ok(Self {
            stream: Transport::Plain(stream),
            decoder: Decoder::new(),
            pending: Vec::new(),
            offers_extension: false,
            offer: Features::NONE,
        })
    }

    /// Reads the challenge and sends the response. The server does not acknowledge success (`AU-3`).
    pub(crate) fn authenticate(&mut self, secret: &Secret, timeout: Duration) -> Result<(), String> {
        self.negotiate(secret, Features::NONE, timeout)
    }

    /// Like [`authenticate`](Self::authenticate), and selects the offered part of `wanted` (`XN-2`). If that
    /// includes forwarding, it also authenticates with the leader (`XP-2`).
    pub(crate) fn negotiate(
        &mut self,
        secret: &Secret,
        wanted: Features,
        timeout: Duration,
    ) -> Result<(), String> {
        let mut deadline = StepTimeout::new(timeout);
        let mut line = LineDecoder::new();
        let (response, features) = loop {
            // A follower's refusal can have arrived together with its challenge.
            let mut received = std::mem::take(&mut self.pending);
            if received.is_empty() {
                received.resize(READ_BUFFER_LEN, 0);
                let len = self.read(&mut received, &mut deadline).map_err(|why| match self.stream {
                    Transport::Plain(_) if why == NO_RESPONSE => {
                        format!("{why}; the server may require --tls")
                    }
                    Transport::Plain(_) if why == CLOSED => REFUSED.to_owned(),
                    _ => why,
                })?;
                received.truncate(len);
            }
            let mut input = received.as_slice();
            let challenge = line.next(&mut input).map_err(|_| auth::BadChallenge::TooLong.to_string())?;
            if let Some(challenge) = challenge {
                match challenge {
                    b"Eauth_failed" => return Err(exit::WRONG_SECRET.to_owned()),
                    b"Ebad_request" | b"Eline_too_long" => return Err(auth::HANDSHAKE_REFUSED.to_owned()),
                    b"Eno_leader" => return Err(NOT_FORWARDED.to_owned()),
                    _ => {}
                }
                let nonce = auth::parse_challenge(challenge).map_err(|error| error.to_string())?;
                self.pending.extend_from_slice(input);
                self.offer = offered(nonce);
                self.offers_extension = self.offer.contains(Features::EXTENDED);
                let is_common =
                    |&features: &Features| wanted.contains(features) && offered(nonce).contains(features);
                let features = [Features::FORWARDED, Features::EXTENDED].into_iter().find(is_common);
                // The server then names its connection limit in errors (`XC-2`).
                let is_restricted = offered(nonce).contains(Features::RESTRICTED);
                let features = features.map(|it| {
                    if it == Features::EXTENDED && is_restricted { Features::RESTRICTED } else { it }
                });
                break (auth::respond(secret, nonce), features);
            }
        };
        let mut bytes = response.to_vec();
        if let Some(features) = features {
            encode_selection(features, &mut bytes);
        }
        bytes.push(b'\n');
        self.stream.write_all(&bytes).map_err(|error| error.to_string())?;
        if features == Some(Features::FORWARDED) {
            self.negotiate(secret, Features::EXTENDED, timeout)?;
        }
        Ok(())
    }

    pub(crate) fn read(&mut self, buffer: &mut [u8], deadline: &mut StepTimeout) -> Result<usize, String> {
        match self.stream.read(buffer, deadline)? {
            0 => Err(CLOSED.to_owned()),
            len => Ok(len),
        }
    }
}

/// Returns the secret for a new connection: the content of `file` now, or else the secret read at startup.
pub(crate) fn current_secret(initial: &Secret, file: Option<&Path>) -> Secret {
    file.and_then(|file| reread_secret(file).ok()).unwrap_or_else(|| initial.clone())
}

/// Resolves `address` on a separate thread, because the system resolver cannot be cancelled.
pub(crate) fn resolve(address: &str, timeout: Duration) -> Result<Vec<SocketAddr>, Failed> {
    let name = address.to_owned();
    let (find, found) = mpsc::channel();
    let look_up = move || drop(find.send(name.to_socket_addrs().map(Vec::from_iter)));
    spawn_thread("lookup", look_up).map_err(|error| Failed(Step::Connect, error.to_string()))?;
    let found =
        found.recv_timeout(timeout).map_err(|_| Failed(Step::Connect, "DNS lookup timed out".to_owned()))?;
    found.map_err(|error| Failed(Step::Connect, error.to_string()))
}

/// Calls `open` on each address in turn and returns the result of the first one that responds.
///
/// The kernel still accepts connections for a frozen server, so `open` must include the handshake.
/// If no address responds, a handshake timeout is reported in preference to a connect error.
pub(crate) fn first_responsive<T>(
    sockets: &[SocketAddr],
    mut open: impl FnMut(SocketAddr) -> Result<T, Failed>,
) -> Result<T, Failed> {
    let mut unreachable = Failed(Step::Connect, "the hostname has no addresses".to_owned());
    let mut silent = None;
    for &socket in sockets {
        match open(socket) {
            Err(failed) if failed.1.starts_with(NO_RESPONSE) => silent = Some(failed),
            Err(failed @ Failed(Step::Connect, _)) => unreachable = failed,
            result => return result,
        }
    }
    Err(silent.unwrap_or(unreachable))
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::thread;

    use ticketing_testkit::peer::{Peer, TEST_TIMEOUT};
    use ticketing_testkit::port::Port;

    use super::*;

    #[test]
    fn frozen_and_closed_addresses_are_skipped() {
        let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").expect("a port"));
        let [frozen, live] = listeners.each_ref().map(|listener| listener.local_addr().expect("bound"));
        let [_never_accepts, listener] = listeners;
        thread::spawn(move || {
            let mut peer = Peer::from_stream(listener.accept().expect("a client").0);
            peer.send_challenge();
            peer.line();
        });
        let closed = Port::reserve();
        let dial = |sockets: &[SocketAddr]| {
            let result = first_responsive(sockets, |socket| {
                let timeout = if socket == frozen { Duration::from_millis(50) } else { TEST_TIMEOUT };
                let mut connection = Connection::connect(socket, TEST_TIMEOUT)?;
                connection
                    .authenticate(&Secret::new(*b""), timeout)
                    .map_err(|why| Failed(Step::Authenticate, why))?;
                Ok(socket)
            });
            result.map_err(|Failed(step, _)| step)
        };
        assert_eq!(dial(&[frozen, closed.address(), live]), Ok(live));
        assert_eq!(dial(&[frozen, closed.address()]), Err(Step::Authenticate));
        assert_eq!(dial(&[closed.address()]), Err(Step::Connect));
    }
}
