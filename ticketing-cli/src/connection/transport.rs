//! What a connection's bytes pass: TCP, and TLS on top of it if that is wanted.

use std::io::{self, ErrorKind, Read as _, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use ticketing_proto::tls::ClientTls;

use super::Failed;

pub(crate) const NO_ANSWER: &str = "timed out waiting for a response";
pub(crate) const CLOSED: &str = "the server closed the connection";

/// How many reads there are past a deadline, and how long each may take.
const LATE_READS: u8 = 16;
const GLANCE: Duration = Duration::from_millis(1);

/// A connection.
pub(crate) enum Transport {
    Plain(TcpStream),
    #[cfg(feature = "tls")]
    Tls(Box<inside::Stream>),
}

/// How long a step may take.
pub(crate) struct Patience {
    deadline: Instant,
    late_reads: u8,
}

impl Patience {
    pub(crate) fn new(timeout: Duration) -> Self {
        Self { deadline: Instant::now() + timeout, late_reads: 0 }
    }

    /// How long the next read may take. Past the deadline some more read what is there already: this process may have
    /// been stopped while the server answered in time.
    fn of_next_read(&mut self) -> Result<Duration, String> {
        left_until(self.deadline).or_else(|why| {
            self.late_reads += 1;
            if self.late_reads > LATE_READS { Err(why) } else { Ok(GLANCE) }
        })
    }

    /// Reads with what is left of it, also when a signal comes in between, as one that lets a stopped process go on.
    fn read<S>(
        &mut self,
        source: &mut S,
        socket: impl Fn(&S) -> &TcpStream,
        mut read: impl FnMut(&mut S) -> io::Result<usize>,
    ) -> Result<usize, String> {
        loop {
            let left = self.of_next_read()?;
            socket(source).set_read_timeout(Some(left)).map_err(|error| error.to_string())?;
            match read(source) {
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                result => return result.map_err(|error| why(&error)),
            }
        }
    }
}

impl Transport {
    /// Reads what comes next; nothing at the end of the stream.
    pub(crate) fn read(&mut self, buffer: &mut [u8], patience: &mut Patience) -> Result<usize, String> {
        match self {
            Self::Plain(stream) => patience.read(stream, |stream| stream, |stream| stream.read(buffer)),
            #[cfg(feature = "tls")]
            Self::Tls(stream) => {
                patience.read(&mut **stream, |stream| &stream.sock, |stream| stream.read(buffer))
            }
        }
    }

    /// Goes on inside TLS with the server at this address.
    #[cfg(feature = "tls")]
    pub(crate) fn shake_hands(
        self,
        tls: &ClientTls,
        address: &str,
        patience: &mut Patience,
    ) -> Result<Self, Failed> {
        match self {
            Self::Plain(stream) => {
                inside::shake_hands(stream, tls, address, patience).map(|stream| Self::Tls(Box::new(stream)))
            }
            Self::Tls(_) => Ok(self),
        }
    }

    /// There is no TLS.
    #[cfg(not(feature = "tls"))]
    pub(crate) fn shake_hands(self, tls: &ClientTls, _: &str, _: &mut Patience) -> Result<Self, Failed> {
        match *tls {}
    }
}

/// For those who have many connections and wait for none: nothing here blocks after [`stop_blocking`](Self::stop_blocking).
impl Transport {
    pub(crate) fn stop_blocking(&self) -> io::Result<()> {
        self.socket().set_nonblocking(true)
    }

    pub(crate) const fn socket(&self) -> &TcpStream {
        match self {
            Self::Plain(stream) => stream,
            #[cfg(feature = "tls")]
            Self::Tls(stream) => &stream.sock,
        }
    }

    /// Some bytes; none at the end of the stream. What fills the space may have left more behind that the socket
    /// does not show.
    pub(crate) fn receive(&mut self, space: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Plain(stream) => stream.read(space),
            #[cfg(feature = "tls")]
            Self::Tls(stream) => inside::receive(stream, space),
        }
    }

    /// Sends what can be sent now, and takes that out of `bytes`. Tells whether all has left.
    pub(crate) fn send(&mut self, bytes: &mut Vec<u8>) -> io::Result<bool> {
        loop {
            let sent = match self {
                Self::Plain(_) if bytes.is_empty() => return Ok(true),
                Self::Plain(stream) => stream.write(bytes),
                #[cfg(feature = "tls")]
                Self::Tls(stream) => match inside::send(stream, bytes) {
                    Ok(_) if bytes.is_empty() => return Ok(true),
                    sent => sent,
                },
            };
            match sent {
                Ok(len) if len == bytes.len() => bytes.clear(),
                Ok(len) => drop(bytes.drain(..len)),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(false),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
    }
}

impl Write for Transport {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Plain(stream) => stream.write(bytes),
            #[cfg(feature = "tls")]
            Self::Tls(stream) => stream.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Self::Plain(stream) => stream.flush(),
            #[cfg(feature = "tls")]
            Self::Tls(stream) => stream.flush(),
        }
    }
}

/// What an error of the transport says.
pub(crate) fn why(error: &io::Error) -> String {
    match error.kind() {
        ErrorKind::WouldBlock | ErrorKind::TimedOut => NO_ANSWER.to_owned(),
        // So ends TLS without close_notify (`TR-12`).
        ErrorKind::UnexpectedEof => CLOSED.to_owned(),
        _ => error.to_string(),
    }
}

fn left_until(deadline: Instant) -> Result<Duration, String> {
    let left = deadline.saturating_duration_since(Instant::now());
    if left.is_zero() { Err(NO_ANSWER.to_owned()) } else { Ok(left) }
}

#[cfg(feature = "tls")]
mod inside {
    use std::io::{self, ErrorKind, Read as _, Write as _};
    use std::net::TcpStream;

    use ticketing_proto::tls::rustls::{ClientConnection, StreamOwned};
    use ticketing_proto::tls::{ClientTls, TlsError};

    use super::super::{Failed, Step};
    use super::{CLOSED, Patience, why};

    pub(crate) type Stream = StreamOwned<ClientConnection, TcpStream>;

    pub(crate) fn shake_hands(
        mut stream: TcpStream,
        tls: &ClientTls,
        address: &str,
        patience: &mut Patience,
    ) -> Result<Stream, Failed> {
        let failed = |why| Failed(Step::Tls, why);
        let mut connection = tls.connection(address).map_err(refused)?;
        loop {
            while connection.wants_write() {
                connection.write_tls(&mut stream).map_err(|error| failed(why(&error)))?;
            }
            if !connection.is_handshaking() {
                return Ok(StreamOwned::new(connection, stream));
            }
            let is_first = connection.protocol_version().is_none();
            let read = patience.read(&mut stream, |stream| stream, |stream| connection.read_tls(stream));
            if read.map_err(failed)? == 0 {
                return Err(failed(CLOSED.to_owned()));
            }
            if let Err(error) = connection.process_new_packets() {
                // The server hears why, if it can.
                drop(connection.write_tls(&mut stream));
                return Err(refused(TlsError::of(&error, is_first)));
            }
        }
    }

    pub(super) fn receive(stream: &mut Stream, space: &mut [u8]) -> io::Result<usize> {
        loop {
            match stream.conn.reader().read(space) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                // So ends TLS without close_notify (`TR-12`).
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(0),
                read => return read,
            }
            stream.conn.read_tls(&mut stream.sock)?;
            stream.conn.process_new_packets().map_err(io::Error::other)?;
        }
    }

    /// Sends what is encrypted already, and only then takes more.
    pub(super) fn send(stream: &mut Stream, bytes: &[u8]) -> io::Result<usize> {
        while stream.conn.wants_write() {
            stream.conn.write_tls(&mut stream.sock)?;
        }
        stream.conn.writer().write(bytes)
    }

    fn refused(error: TlsError) -> Failed {
        let step = if error.is_about_certificate() { Step::Certificate } else { Step::Tls };
        Failed(step, error.to_string())
    }
}
