//! Sockets and timers that wake no task, for a thread that polls one client's driver at short intervals.

use std::io;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::task::{Context, Poll};
use std::time::Instant;

use socket2::SockRef;

use super::{Runtime, Threads};
use crate::socket::{Writer, read_now};

/// A runtime without a reactor or an executor. It only connects.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Polled;

impl Runtime for Polled {
    type Stream = Stream;
    type Listener = !;
    type Timer = Timer;

    fn spawn(_: impl Future<Output = ()> + Send + 'static) {
        unreachable!("a driver spawns no task");
    }

    fn give_way(_: &mut Context<'_>) {}

    fn listen(_: TcpListener) -> io::Result<!> {
        Err(io::ErrorKind::Unsupported.into())
    }

    async fn accept(listener: &!) -> io::Result<(Stream, SocketAddr)> {
        *listener
    }

    async fn connect(address: SocketAddr) -> io::Result<Stream> {
        let connect = move || TcpStream::connect_timeout(&address, crate::names::CONNECT_TIMEOUT);
        let stream = Threads::new("ticketing-connect", 1).run(connect).await??;
        stream.set_nonblocking(true)?;
        Ok(Stream { stream, writer: Writer::default() })
    }
}

#[derive(Debug)]
pub(crate) struct Stream {
    stream: TcpStream,
    writer: Writer,
}

impl super::Stream for Stream {
    fn poll_read(&mut self, _: &mut Context<'_>, buf: &mut [u8]) -> Poll<io::Result<usize>> {
        read_now(&self.stream, buf).transpose().map_or(Poll::Pending, Poll::Ready)
    }

    fn poll_write(
        &mut self,
        _: &mut Context<'_>,
        bytes: &[u8],
        is_followed: bool,
    ) -> Poll<io::Result<usize>> {
        match self.write_now(bytes, is_followed) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Poll::Pending,
            written => Poll::Ready(written),
        }
    }

    fn write_now(&mut self, bytes: &[u8], is_followed: bool) -> io::Result<usize> {
        self.writer.write_now(&self.stream, bytes, is_followed)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.writer.flush(&self.stream)
    }

    fn try_write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_now(bytes, false)
    }

    /// Always lets the driver try the write again.
    fn poll_write_ready(&mut self, _: &mut Context<'_>) -> Poll<()> {
        Poll::Ready(())
    }

    fn socket(&self) -> SockRef<'_> {
        SockRef::from(&self.stream)
    }
}

#[derive(Debug)]
pub(crate) struct Timer(Instant);

impl super::Timer for Timer {
    fn at(at: Instant) -> Self {
        Self(at)
    }

    fn reset(&mut self, at: Instant) {
        self.0 = at;
    }

    fn poll(&mut self, _: &mut Context<'_>) -> Poll<()> {
        if self.0 <= Instant::now() { Poll::Ready(()) } else { Poll::Pending }
    }
}
