//! The byte streams that a client's driver can use.

use std::io;
use std::net::Shutdown;
use std::pin::Pin;
use std::task::{Context, Poll};

use crate::names::{Turn, Turns};
use crate::runtime::Stream;
use crate::socket::{read_now, reset_at_close};

/// A pending [`Connector::connect`]. A connection to a resolved address comes with its place in the rotation.
pub type Connecting<T> = Pin<Box<dyn Future<Output = io::Result<(T, Option<Turn>)>> + Send>>;

/// Opens a client's connections.
pub trait Connector: Send + Unpin + 'static {
    /// An open connection.
    type Transport: Transport;

    /// Whether the driver logs connection failures.
    const LOGS_FAILURES: bool = true;

    /// Whether the driver lets all other tasks run before each write, so that the write carries their requests too.
    /// That only pays if a write is a system call.
    const DELAYS_WRITES: bool = true;

    /// Starts connecting to a configured address.
    fn connect(&self, address: &str, turns: &Turns) -> Connecting<Self::Transport>;
}

/// A non-blocking byte stream. Every `cx` wakes the driver.
pub trait Transport: Send + Unpin + 'static {
    /// Reads once and returns the number of bytes read, or 0 at EOF.
    fn poll_read(&mut self, cx: &mut Context<'_>, space: &mut [u8]) -> Poll<io::Result<usize>>;

    /// Like [`poll_read`](Self::poll_read), but ignores any cached readiness.
    fn read_now(&mut self, cx: &mut Context<'_>, space: &mut [u8]) -> Poll<io::Result<usize>> {
        self.poll_read(cx, space)
    }

    /// Writes once and returns the number of bytes written.
    ///
    /// # Errors
    /// Returns `WouldBlock` if the stream is full, or the error that broke it.
    fn try_write(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> io::Result<usize>;

    /// Polls until the stream is writable or has failed.
    fn poll_write_ready(&mut self, cx: &mut Context<'_>) -> Poll<()>;

    /// Shuts down the write half. An error is ignored, because the next read reports it.
    fn shut_down(&mut self, cx: &mut Context<'_>);

    /// Makes the drop of this stream abort the connection, if the stream supports that.
    fn reset_at_close(&self) {}
}

/// A runtime's TCP connection.
pub(super) struct Tcp<S>(pub(super) S);

impl<S: Stream> Transport for Tcp<S> {
    fn poll_read(&mut self, cx: &mut Context<'_>, space: &mut [u8]) -> Poll<io::Result<usize>> {
        self.0.poll_read(cx, space)
    }

    fn read_now(&mut self, _: &mut Context<'_>, space: &mut [u8]) -> Poll<io::Result<usize>> {
        read_now(self.0.socket(), space).transpose().map_or(Poll::Pending, Poll::Ready)
    }

    fn try_write(&mut self, _: &mut Context<'_>, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes)
    }

    fn poll_write_ready(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.0.poll_write_ready(cx)
    }

    fn shut_down(&mut self, _: &mut Context<'_>) {
        let _ = self.0.socket().shutdown(Shutdown::Write);
    }

    fn reset_at_close(&self) {
        // This only fails if the connection is already closed.
        let _ = reset_at_close(self.0.socket());
    }
}
