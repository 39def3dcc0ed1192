//! In-process access to a server's lock server and Raft node.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use ticketing_cluster::NodeHandle;
use ticketing_cluster::inject::Frontend;
use ticketing_cluster::network::Stream;
use ticketing_tokio::{LeaderHandle, LocalStream, NotReady, ServerHandle};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::wiring::LockServer;

/// A standalone server or a cluster node.
#[derive(Clone)]
pub(crate) struct Local {
    pub(crate) server: ServerHandle,
    pub(crate) node: Option<NodeHandle>,
}

impl Local {
    /// Checks whether this server or its leader would grant a free lock now.
    pub(crate) fn readiness(&self) -> Result<(), NotReady> {
        match self.server.readiness() {
            Ok(()) | Err(NotReady::Moved) => {}
            not_ready => return not_ready,
        }
        let is_ready = |node: &NodeHandle| node.status().is_some_and(|status| status.is_ready);
        self.node.as_ref().is_none_or(is_ready).ok_or(NotReady::NoLeader)
    }
}

/// The lock server of a cluster node.
#[derive(Clone)]
pub(crate) struct NodeServer {
    pub(crate) server: ServerHandle,
    pub(crate) lead: LeaderHandle,
}

impl LockServer for NodeServer {
    fn frontend(&self) -> &impl Frontend {
        &self.lead
    }

    fn connect_local(&self) -> io::Result<Stream> {
        Ok(Box::new(TokioStream(self.server.connect_local()?)))
    }

    fn connect_forwarded(&self) -> io::Result<Stream> {
        Ok(Box::new(TokioStream(self.server.connect_forwarded()?)))
    }

    fn forward_with(&self, forward: impl Fn(Stream) + Send + Sync + 'static) {
        self.lead.forward_with(move |client| forward(Box::new(TokioStream(client))));
    }

    fn shut_down(&self) {
        self.server.shut_down();
    }
}

/// Implements tokio's I/O traits for an in-process connection.
pub(crate) struct TokioStream(pub(crate) LocalStream);

impl AsyncRead for TokioStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.0.poll_read(cx, buffer.initialize_unfilled()).map_ok(|len| buffer.advance(len))
    }
}

impl AsyncWrite for TokioStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.0.poll_write(cx, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.0.shut_down_write();
        Poll::Ready(Ok(()))
    }
}
