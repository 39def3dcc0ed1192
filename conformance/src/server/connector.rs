//! Connections to the server under test, over any `Read` and `Write` pair.

use std::fmt;
use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::time::Duration;

use socket2::{Domain, Socket, Type};

use crate::tcp::SharedTcpStream;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The socket receive buffer size, in bytes.
const RECEIVE_BUFFER: usize = 64 * 1024;

/// Opens connections to the server under test. Implemented for closures that return a [`TcpStream`] or a
/// [`Link`].
pub trait Connector: Send + Sync {
    /// Opens a connection. A TLS handshake may be deferred to the first reads and writes.
    ///
    /// # Errors
    /// Returns an error if the server is unreachable.
    fn connect(&self) -> io::Result<Link>;

    /// Opens a plaintext connection to a TLS server, to test how it handles non-TLS clients. Returns `None`
    /// if the server does not use TLS.
    fn connect_beneath(&self) -> Option<io::Result<Link>> {
        None
    }
}

impl<T: Connector> Connector for std::sync::Arc<T> {
    fn connect(&self) -> io::Result<Link> {
        (**self).connect()
    }

    fn connect_beneath(&self) -> Option<io::Result<Link>> {
        (**self).connect_beneath()
    }
}

impl<F, L> Connector for F
where
    F: Fn() -> io::Result<L> + Send + Sync,
    L: Into<Link>,
{
    fn connect(&self) -> io::Result<Link> {
        self().map(Into::into)
    }
}

type Hook<T> = Box<dyn Fn(T) -> io::Result<()> + Send>;

/// A connection: a reader, a writer and optional callbacks that close it.
pub struct Link {
    pub(super) reader: Box<dyn Read + Send>,
    pub(super) writer: Box<dyn Write + Send>,
    pub(super) hooks: CloseHooks,
}

/// The callbacks that close a connection. Dropping this value shuts the connection down.
#[derive(Default)]
pub(super) struct CloseHooks {
    pub(super) shutdown: Option<Hook<Shutdown>>,
    pub(super) cut: Option<Hook<()>>,
    pub(super) reset: Option<Hook<()>>,
}

impl Drop for CloseHooks {
    fn drop(&mut self) {
        if let Some(shutdown) = &self.shutdown {
            // The connection may already be closed.
            _ = shutdown(Shutdown::Both);
        }
    }
}

impl Link {
    /// Creates a link from the two halves of a connection. Each half runs on its own thread and may block. A
    /// zero-length read or `UnexpectedEof` means EOF.
    pub fn new(reader: impl Read + Send + 'static, writer: impl Write + Send + 'static) -> Self {
        Self { reader: Box::new(reader), writer: Box::new(writer), hooks: CloseHooks::default() }
    }

    /// Sets the callback that shuts down writing (so the peer reads EOF) or both directions (so a blocked
    /// read returns). Required by the half-close cases.
    #[must_use]
    pub fn with_shutdown(mut self, shutdown: impl Fn(Shutdown) -> io::Result<()> + Send + 'static) -> Self {
        self.hooks.shutdown = Some(Box::new(shutdown));
        self
    }

    /// Sets the callback that half-closes the underlying transport without a TLS `close_notify` (`TR-12`).
    #[must_use]
    pub fn with_cut(mut self, cut: impl Fn() -> io::Result<()> + Send + 'static) -> Self {
        self.hooks.cut = Some(Box::new(move |()| cut()));
        self
    }

    /// Sets the callback that resets the connection. Required by the reset cases.
    #[must_use]
    pub fn with_reset(mut self, reset: impl Fn() -> io::Result<()> + Send + 'static) -> Self {
        self.hooks.reset = Some(Box::new(move |()| reset()));
        self
    }
}

impl fmt::Debug for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Link").finish_non_exhaustive()
    }
}

impl From<TcpStream> for Link {
    fn from(stream: TcpStream) -> Self {
        let end = SharedTcpStream::new(stream);
        let [shutdown, reset] = [end.clone(), end.clone()];
        Self::new(end.clone(), end)
            .with_shutdown(move |how| shutdown.shutdown(how))
            .with_reset(move || reset.reset())
    }
}

/// Connects to `address` with `TCP_NODELAY` (`TR-1`) and a small receive buffer, so that back-pressure builds
/// quickly.
///
/// # Errors
/// Returns an error if connecting fails or takes more than 5 s.
pub fn tcp(address: SocketAddr) -> io::Result<TcpStream> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    socket.set_recv_buffer_size(RECEIVE_BUFFER)?;
    socket.connect_timeout(&address.into(), CONNECT_TIMEOUT)?;
    let stream = TcpStream::from(socket);
    stream.set_nodelay(true)?;
    Ok(stream)
}
