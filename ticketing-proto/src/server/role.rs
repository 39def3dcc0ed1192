use alloc::boxed::Box;

/// A node's role as seen by clients (`RD-1`, `RD-3`).
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub enum Role {
    /// The node handles requests.
    #[default]
    Active,
    /// The node rejects requests.
    NotActive,
    /// Another node is the leader (`RD-1`).
    Moved {
        /// The leader's client `host:port`. An [invalid address](crate::wire::is_address) is treated as no
        /// leader.
        leader: Box<str>,
    },
    /// The node knows of no leader (`RD-1`).
    NoLeader,
}
