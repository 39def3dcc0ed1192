//! Connects the gateway to the leader: in process, or through a tunnel over the peer protocol.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use ticketing_cluster::NodeHandle;
use ticketing_http::{Backend, Connecting, Transport};
use ticketing_proto::server::NotReady;
use ticketing_tokio::{LocalStream, ServerHandle};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

#[derive(Clone)]
pub(crate) struct LocalBackend {
    server: ServerHandle,
    node: Option<NodeHandle>,
}

impl LocalBackend {
    pub(crate) const fn standalone(server: ServerHandle) -> Self {
        Self { server, node: None }
    }

    /// Also makes the node accept other gateways' tunnels, which it must do even if it has no gateway itself.
    pub(crate) fn for_node(server: ServerHandle, node: NodeHandle) -> Self {
        let local = server.clone();
        node.accept_tunnels(move || Ok(Box::new(TokioStream(local.connect_local()?))));
        Self { server, node: Some(node) }
    }
}

impl Backend for LocalBackend {
    fn connect(&self) -> Connecting {
        let Self { server, node } = self.clone();
        Box::pin(async move {
            let stream: Box<dyn Transport> = match node {
                Some(node) => Box::new(node.connect_to_leader().await?),
                None => Box::new(TokioStream(server.connect_local()?)),
            };
            Ok(stream)
        })
    }

    fn readiness(&self) -> Result<(), String> {
        match self.server.readiness() {
            // A follower forwards, and a full server must still receive renewals and releases.
            Ok(()) | Err(NotReady::Moved | NotReady::TooManyAcquires | NotReady::TooManyKeys) => Ok(()),
            Err(reason) => Err(reason.to_string()),
        }
    }
}

/// Implements tokio's I/O traits for an in-process connection.
struct TokioStream(LocalStream);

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
