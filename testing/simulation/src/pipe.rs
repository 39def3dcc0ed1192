//! Streams and listeners on the simulated network.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use ticketing_cluster::network::{Listener, Network, Stream};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, DuplexStream, ReadBuf};
use tokio::sync::mpsc;
use tokio::task::unconstrained;

use super::network::{End, Net};

/// One end of a connection.
pub(crate) struct Pipe {
    net: Net,
    end: End,
}

impl Pipe {
    /// Opens a connection from a host.
    pub(crate) async fn connect(net: &Net, host: u64, address: &str) -> io::Result<Self> {
        let pipe = Self { net: net.clone(), end: net.dial(host, address)? };
        poll_fn(|cx| net.poll_connected(cx, pipe.end)).await?;
        Ok(pipe)
    }

    pub(crate) fn write(&self, bytes: &[u8]) -> io::Result<()> {
        self.net.write(self.end, Some(bytes))
    }

    /// Shuts down the write half.
    pub(crate) fn shut_down(&self) -> io::Result<()> {
        self.net.write(self.end, None)
    }

    /// Returns the number of bytes read, which is 0 at the end of the stream.
    pub(crate) fn poll_read(&self, cx: &Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        self.net.poll_read(cx, self.end, buffer)
    }
}

impl Drop for Pipe {
    fn drop(&mut self) {
        self.net.close(self.end);
    }
}

impl AsyncRead for Pipe {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Self::poll_read(&self, cx, buf.initialize_unfilled()).map_ok(|len| buf.advance(len))
    }
}

impl AsyncWrite for Pipe {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let len = ready!(self.net.poll_room(cx, self.end)).min(bytes.len());
        Poll::Ready(Self::write(&self, &bytes[..len]).map(|()| len))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(self.shut_down())
    }
}

/// The server's end of a connection. Writes never block.
pub(crate) trait Socket: AsyncRead + Send + Unpin + 'static {
    fn send(&mut self, bytes: &[u8]) -> io::Result<()>;
    fn half_close(&mut self) -> io::Result<()>;
}

impl Socket for Pipe {
    fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        Self::write(self, bytes)
    }

    fn half_close(&mut self) -> io::Result<()> {
        self.shut_down()
    }
}

impl Socket for DuplexStream {
    fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        unconstrained(self.write_all(bytes)).now_or_never().expect("the buffer has room")
    }

    fn half_close(&mut self) -> io::Result<()> {
        unconstrained(self.shutdown()).now_or_never().expect("a shutdown does not block")
    }
}

/// One host's interface to the network.
pub(crate) struct Interface {
    pub(crate) net: Net,
    pub(crate) host: u64,
}

impl Network for Interface {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        Box::pin(async move { Ok(Box::new(Pipe::connect(&self.net, self.host, address).await?) as Stream) })
    }

    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move { Ok(Box::new(Incoming::to(&self.net, address)) as Box<dyn Listener>) })
    }
}

/// A listener on one address.
pub(crate) struct Incoming {
    net: Net,
    incoming: mpsc::UnboundedReceiver<End>,
}

impl Incoming {
    pub(crate) fn to(net: &Net, address: &str) -> Self {
        Self { net: net.clone(), incoming: net.listen(address) }
    }

    /// Accepts the next connection. Returns `None` once the address is no longer bound.
    pub(crate) async fn next(&mut self) -> Option<Pipe> {
        let end = self.incoming.recv().await?;
        Some(Pipe { net: self.net.clone(), end })
    }
}

impl Listener for Incoming {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Stream, String)>> {
        Box::pin(async move {
            let pipe = self.next().await.ok_or(io::ErrorKind::NotConnected)?;
            Ok((Box::new(pipe) as Stream, "a node".to_owned()))
        })
    }
}
