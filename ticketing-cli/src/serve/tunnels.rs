//! Connects a node's lock server to the peer tunnels, which carry gateways and forwarded clients to the
//! leader.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use ticketing_cluster::NodeHandle;
use ticketing_tokio::{LeadHandle, LocalStream, ServerHandle};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::runtime::Handle;

/// Makes the node accept tunnels, and forward clients on the current runtime while it is a follower.
pub(super) fn attach(node: NodeHandle, server: &ServerHandle, lead: &LeadHandle) {
    let (for_gateways, for_clients) = (server.clone(), server.clone());
    node.accept_tunnels(move || Ok(Box::new(TokioStream(for_gateways.connect_local()?))));
    node.accept_forwarded(move || Ok(Box::new(TokioStream(for_clients.connect_forwarded()?))));
    let runtime = Handle::current();
    lead.forward_with(move |client| {
        let node = node.clone();
        runtime.spawn(async move { node.forward_client(Box::new(TokioStream(client))).await });
    });
}

/// Implements tokio's I/O traits for an in-process connection.
pub(super) struct TokioStream(pub(super) LocalStream);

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
