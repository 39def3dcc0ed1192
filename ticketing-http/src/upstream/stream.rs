//! Adapts the backend's async streams to the host's client driver.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use ticketing_host::client::internal::{Connecting, Connector, Transport};
use ticketing_host::names::Turns;
use tokio::io::{AsyncRead as _, AsyncWrite as _, ReadBuf};
use tracing::debug;

use crate::backend::{self, Backend};

pub(super) struct BackendConnector(pub(super) Arc<dyn Backend>);

impl Connector for BackendConnector {
    type Transport = Stream;

    /// The node logs the loss of its leader, and the broker's address means nothing to an operator.
    const LOGS_FAILURES: bool = false;

    /// The backend is in this process, or multiplexes its streams.
    const DELAYS_WRITES: bool = false;

    fn connect(&self, _: &str, _: &Turns) -> Connecting<Stream> {
        let connecting = self.0.connect();
        Box::pin(async move {
            let inner = connecting.await;
            let inner =
                inner.inspect_err(|error| debug!(%error, "the HTTP gateway cannot reach the leader"))?;
            Ok((Stream { inner, unwritten: Vec::new(), output: Output::Open }, None))
        })
    }
}

/// A stream with a buffer for one batch, because `AsyncWrite` reports capacity only by accepting bytes.
pub(super) struct Stream {
    inner: Box<dyn backend::Transport>,
    unwritten: Vec<u8>,
    output: Output,
}

/// The state of the write half.
#[derive(PartialEq, Eq)]
enum Output {
    Open,
    Closing,
    Closed,
}

impl Stream {
    /// Writes the buffer, and then completes a requested shutdown.
    fn poll_drain(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.output != Output::Closed && ready!(self.try_drain(cx)).unwrap_or(true) {
            self.output = Output::Closed;
        }
        Poll::Ready(())
    }

    /// Returns whether the write half is shut down.
    fn try_drain(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<bool>> {
        let mut inner = Pin::new(&mut self.inner);
        while !self.unwritten.is_empty() {
            match ready!(inner.as_mut().poll_write(cx, &self.unwritten))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                len => drop(self.unwritten.drain(..len)),
            }
        }
        match self.output {
            Output::Closing => inner.poll_shutdown(cx).map_ok(|()| true),
            _ => inner.poll_flush(cx).map_ok(|()| false),
        }
    }
}

impl Transport for Stream {
    fn poll_read(&mut self, cx: &mut Context<'_>, space: &mut [u8]) -> Poll<io::Result<usize>> {
        // The driver reads whenever it is woken, so this also continues a pending write.
        let _ = self.poll_drain(cx);
        let mut buffer = ReadBuf::new(space);
        Pin::new(&mut self.inner).poll_read(cx, &mut buffer).map_ok(|()| buffer.filled().len())
    }

    fn try_write(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> io::Result<usize> {
        if !self.unwritten.is_empty() && self.poll_drain(cx).is_pending() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        if self.output != Output::Open {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        self.unwritten.extend_from_slice(bytes);
        let _ = self.poll_drain(cx);
        Ok(bytes.len())
    }

    fn poll_write_ready(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.poll_drain(cx)
    }

    fn shut_down(&mut self, cx: &mut Context<'_>) {
        if self.output == Output::Open {
            self.output = Output::Closing;
            let _ = self.poll_drain(cx);
        }
    }
}
