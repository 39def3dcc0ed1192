//! The roles that a node can have.

use super::proposals::Leadership;

/// A node's role in the cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Role {
    /// This node is the leader. All committed entries are applied, and proposals from earlier epochs can no
    /// longer take effect, so only its own proposals change the holds.
    Leading {
        /// The current leader epoch.
        leadership: Leadership,
    },
    /// Another node is the leader.
    Following {
        /// The leader's client address.
        leader: String,
    },
    /// No leader is in contact with this node, or this node was the leader and has lost its quorum.
    NoLeader,
    /// The node was shut down or hit a fatal error. It does not recover by itself.
    Stopped {
        /// The reason.
        why: String,
    },
    /// The node stopped because it has lost the state with which it joined. Restarting does not help.
    WithoutState {
        /// The explanation and the recovery steps.
        why: String,
    },
}
