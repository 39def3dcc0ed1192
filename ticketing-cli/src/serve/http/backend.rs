//! Connects the gateway to the leader: in process, or through a tunnel over the peer protocol.

use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::time::Duration;

use ticketing_cluster::NodeHandle;
use ticketing_http::{Backend, Connecting, RejectedBy, Rejection, Transport};
use ticketing_proto::server::NotReady;
use ticketing_tokio::ServerHandle;

use crate::serve::tunnels::TokioStream;

#[derive(Clone)]
pub(crate) struct LocalBackend {
    server: ServerHandle,
    node: Option<NodeHandle>,
}

impl LocalBackend {
    pub(crate) const fn standalone(server: ServerHandle) -> Self {
        Self { server, node: None }
    }

    pub(crate) const fn for_node(server: ServerHandle, node: NodeHandle) -> Self {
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

    fn peer_time(&self) -> Option<RangeInclusive<Duration>> {
        self.node.as_ref()?.peer_time()
    }

    fn report(&self, peer: SocketAddr, rejection: Rejection<'_>, by: RejectedBy) {
        self.server.report(peer, rejection, by);
    }

    fn readiness(&self) -> Result<(), String> {
        match self.server.readiness() {
            // A follower forwards, and a full server must still receive renewals and releases.
            Ok(()) | Err(NotReady::Moved | NotReady::TooManyAcquires | NotReady::TooManyKeys) => Ok(()),
            Err(reason) => Err(reason.to_string()),
        }
    }
}
