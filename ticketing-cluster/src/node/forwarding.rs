//! Connections from any node to the leader's lock server.

use std::io;
use std::sync::Arc;

use super::steward::Steward;
use super::{NodeHandle, Role};
use crate::network::Stream;

impl NodeHandle {
    /// Sets the target of [`connect_to_leader`](Self::connect_to_leader) on this node.
    ///
    /// `connect` must not block. It typically opens an in-process connection to the lock server. A node accepts up
    /// to 512 tunnels from its peers, and closes them when it stops.
    pub fn accept_tunnels(&self, connect: impl Fn() -> io::Result<Stream> + Send + Sync + 'static) {
        if let Some(steward) = self.steward.upgrade() {
            steward.outside.tunnels.set_target(Arc::new(connect));
        }
    }

    /// Waits until a leader is known, and connects to its [tunnel target](Self::accept_tunnels).
    ///
    /// A stream to another node runs over an authenticated peer connection, and closes when this node learns of a
    /// different leader.
    ///
    /// # Errors
    /// Fails if this node has stopped, or the leader is unreachable or rejects the tunnel. The error kind is
    /// [`Unsupported`](io::ErrorKind::Unsupported) if the leader runs a release without tunnels.
    pub async fn connect_to_leader(&self) -> io::Result<Stream> {
        self.unless_stopped(async |steward| steward.connect_to_leader().await)
            .await
            .map_err(io::Error::other)?
    }
}

impl Steward {
    async fn connect_to_leader(&self) -> io::Result<Stream> {
        let mut roles = self.role.clone();
        loop {
            let role = roles.borrow_and_update().clone();
            let status = self.status();
            match (&role, status.members.iter().find(|member| Some(member.id) == status.leader)) {
                (Role::Leading { .. }, _) => return self.outside.tunnels.connect_locally(),
                (Role::Following { .. }, Some(leader)) => tokio::select! {
                    biased;
                    // Do not wait for the handshake with a frozen leader to time out.
                    () = self.leader_changed(role.clone()) => {}
                    tunnel = self.outside.open_tunnel(leader.id, &leader.member, self.leader_changed(role.clone())) => {
                        return tunnel;
                    }
                },
                (Role::Following { .. }, None) => return Err(io::Error::other("the leader is changing")),
                _ => roles.changed().await.map_err(|_| io::Error::other("the node has stopped"))?,
            }
        }
    }

    /// Resolves when this node has another leader than it had in the role `from`, or stops.
    fn leader_changed(&self, from: Role) -> impl Future<Output = ()> + Send + use<> {
        let mut roles = self.role.clone();
        async move { drop(roles.wait_for(|role| *role != from && *role != Role::NoLeader).await) }
    }
}
