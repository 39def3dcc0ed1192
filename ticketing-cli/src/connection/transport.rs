//! A TCP stream with optional TLS.

use std::io::{self, ErrorKind, Read as _, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use ticketing_proto::tls::ClientTls;

use super::Failed;

pub(crate) const NO_RESPONSE: &str = "timed out waiting for a response";
pub(crate) const CLOSED: &str = "the server closed the connection";
/// A server that refuses a connection sends no reason (`AD-4`).
pub(crate) const REFUSED: &str = "the server closed the connection before its handshake; it may be at \
                                  --max-connections or short of memory, or a proxy may have no ready server; \
                                  see `ticketing status`";

/// The number of reads allowed after a deadline, and the timeout of each.
const LATE_READS: u8 = 16;
const LATE_READ_TIMEOUT: Duration = Duration::from_millis(1);

pub(crate) enum Transport {
    Plain(TcpStream),
    Tls(Box<tls_stream::Stream>),
}

/// The deadline of one connection step.
pub(crate) struct StepTimeout {
    deadline: Instant,
    late_reads: u8,
}

impl StepTimeout {
    pub(crate) fn new(timeout: Duration) -> Self {
        Self { deadline: Instant::now() + timeout, late_reads: 0 }
    }

    /// Returns the timeout for the next read. A few short reads are allowed after the deadline, because the
    /// reply may have arrived in time while this process was stopped.
    fn next_read_timeout(&mut self) -> Result<Duration, String> {
        let why = match left_until(self.deadline) {
            Ok(left) => return Ok(left),
            Err(why) => why,
        };
        self.late_reads += 1;
        if self.late_reads > LATE_READS { Err(why) } else { Ok(LATE_READ_TIMEOUT) }
    }

    /// Reads within the remaining time. Retries after `EINTR`, which occurs when a stopped process is
    /// resumed.
    fn read<S>(
        &mut self,
        source: &mut S,
        socket: impl Fn(&S) -> &TcpStream,
        mut read: impl FnMut(&mut S) -> io::Result<usize>,
    ) -> Result<usize, String> {
        loop {
            let left = self.next_read_timeout()?;
            socket(source).set_read_timeout(Some(left)).map_err(|error| error.to_string())?;
            match read(source) {
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                result => return result.map_err(|error| describe_error(&error)),
            }
        }
    }
}

impl Transport {
    /// Reads with a deadline. Returns 0 at the end of the stream.
    pub(crate) fn read(&mut self, buffer: &mut [u8], deadline: &mut StepTimeout) -> Result<usize, String> {
        match self {
            Self::Plain(stream) => deadline.read(stream, |stream| stream, |stream| stream.read(buffer)),
            Self::Tls(stream) => {
                deadline.read(&mut **stream, |stream| &stream.sock, |stream| stream.read(buffer))
            }
        }
    }

    /// Performs the TLS handshake with the server at `address`.
    pub(crate) fn tls_handshake(
        self,
        tls: &ClientTls,
        address: &str,
        deadline: &mut StepTimeout,
    ) -> Result<Self, Failed> {
        match self {
            Self::Plain(stream) => tls_stream::tls_handshake(stream, tls, address, deadline)
                .map(|stream| Self::Tls(Box::new(stream))),
            Self::Tls(_) => Ok(self),
        }
    }
}

/// Non-blocking I/O for event loops. Call [`set_nonblocking`](Self::set_nonblocking) first.
impl Transport {
    pub(crate) fn set_nonblocking(&self) -> io::Result<()> {
        self.socket().set_nonblocking(true)
    }

    pub(crate) const fn socket(&self) -> &TcpStream {
        match self {
            Self::Plain(stream) => stream,
            Self::Tls(stream) => &stream.sock,
        }
    }

    /// Reads the available bytes, and returns 0 at the end of the stream. If `space` is filled, call this
    /// again: TLS may have buffered data that epoll does not report.
    pub(crate) fn receive(&mut self, space: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Plain(stream) => stream.read(space),
            Self::Tls(stream) => tls_stream::receive(stream, space),
        }
    }

    /// Writes as much as possible and removes it from `bytes`. Returns whether everything was sent.
    pub(crate) fn send(&mut self, bytes: &mut Vec<u8>) -> io::Result<bool> {
        loop {
            let sent = match self {
                Self::Plain(_) if bytes.is_empty() => return Ok(true),
                Self::Plain(stream) => stream.write(bytes),
                Self::Tls(stream) => match tls_stream::send(stream, bytes) {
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
            Self::Tls(stream) => stream.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Self::Plain(stream) => stream.flush(),
            Self::Tls(stream) => stream.flush(),
        }
    }
}

/// Describes a transport error.
pub(crate) fn describe_error(error: &io::Error) -> String {
    match error.kind() {
        ErrorKind::WouldBlock | ErrorKind::TimedOut => NO_RESPONSE.to_owned(),
        // The peer closed TLS without `close_notify` (`TR-12`), or with unread input.
        ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset => CLOSED.to_owned(),
        _ => error.to_string(),
    }
}

fn left_until(deadline: Instant) -> Result<Duration, String> {
    let left = deadline.saturating_duration_since(Instant::now());
    if left.is_zero() { Err(NO_RESPONSE.to_owned()) } else { Ok(left) }
}

mod tls_stream {
    use std::io::{self, ErrorKind, Read as _, Write as _};
    use std::net::TcpStream;

    use ticketing_proto::tls::rustls::{ClientConnection, StreamOwned};
    use ticketing_proto::tls::{ClientTls, TlsError};

    use super::super::{Failed, Step};
    use super::{CLOSED, REFUSED, StepTimeout, describe_error};

    pub(crate) type Stream = StreamOwned<ClientConnection, TcpStream>;

    pub(crate) fn tls_handshake(
        mut stream: TcpStream,
        tls: &ClientTls,
        address: &str,
        deadline: &mut StepTimeout,
    ) -> Result<Stream, Failed> {
        let failed = |why| Failed(Step::Tls, why);
        let mut connection = tls.connection(address).map_err(refused)?;
        loop {
            while connection.wants_write() {
                connection.write_tls(&mut stream).map_err(|error| failed(describe_error(&error)))?;
            }
            if !connection.is_handshaking() {
                return Ok(StreamOwned::new(connection, stream));
            }
            let is_first = connection.protocol_version().is_none();
            let read = deadline.read(&mut stream, |stream| stream, |stream| connection.read_tls(stream));
            if read == Ok(0) || read.as_ref().is_err_and(|why| why == CLOSED) {
                return Err(failed(if is_first { REFUSED } else { CLOSED }.to_owned()));
            }
            read.map_err(failed)?;
            if let Err(error) = connection.process_new_packets() {
                // Try to send the TLS alert.
                drop(connection.write_tls(&mut stream));
                return Err(refused(TlsError::of(&error, is_first)));
            }
        }
    }

    pub(super) fn receive(stream: &mut Stream, space: &mut [u8]) -> io::Result<usize> {
        loop {
            match stream.conn.reader().read(space) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                // The peer closed TLS without `close_notify` (`TR-12`).
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(0),
                read => return read,
            }
            stream.conn.read_tls(&mut stream.sock)?;
            stream.conn.process_new_packets().map_err(io::Error::other)?;
        }
    }

    /// Flushes the pending TLS records before it accepts more plaintext.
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
