//! The protocol variants and their settings.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::time::Duration;

use super::exchange::{Leader, WireRole};
use super::role::Role;
use crate::limits::{LeaseSecs, MAX_LEASE};
use crate::wire::v3::{NO_SLOT, Place};

/// A protocol variant. All variants share the same locks and tokens.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
#[non_exhaustive]
pub enum Wire {
    /// The text protocol defined in `conformance/SPEC.md`.
    #[default]
    Text,
    /// The text protocol with two-byte durations, used by version 0.3 of the `ticketing` crate and Python
    /// package.
    T2,
    /// The binary protocol, used by version 0.4 of the `ticketing` crate.
    V3,
}

impl Wire {
    /// All variants.
    pub const ALL: [Self; 3] = [Self::Text, Self::T2, Self::V3];

    /// Returns the metric label.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Text => "text",
            Self::T2 => "t2",
            Self::V3 => "v3",
        }
    }
}

/// Settings for the T2 and V3 protocol variants.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Wires {
    /// How much earlier than its whole-second wait a [`V3`](Wire::V3) acquire times out. Must be under 1 s.
    ///
    /// A V3 client that has no reply at its deadline reports an indeterminate result and closes the
    /// connection, which fails its other requests.
    pub v3_early_timeout: Duration,
    /// The maximum lease for [`T2`](Wire::T2). Longer requests time out immediately. They cannot be
    /// shortened, because clients assume the lease they requested.
    pub t2_max_lease: LeaseSecs,
    /// The cluster's nodes, or `None` for a standalone server.
    pub nodes: Option<Nodes>,
}

impl Default for Wires {
    /// Returns a 100 ms early timeout, a 250 s maximum lease and no cluster.
    fn default() -> Self {
        let t2_max_lease = LeaseSecs::new(MAX_LEASE.as_secs() as u16).expect("250 s is a lease");
        Self { v3_early_timeout: Duration::from_millis(100), t2_max_lease, nodes: None }
    }
}

/// The nodes of a cluster, as clients of [`V3`](Wire::V3) and [`T2`](Wire::T2) know them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Nodes {
    /// The cluster identifier used in V3 authentication proofs.
    pub fingerprint: [u8; 32],
    /// Up to 255 nodes, in the order that V3 clients are configured with.
    pub nodes: Vec<NodeNames>,
}

/// A node's client addresses.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeNames {
    /// The text-protocol address, as in [`Role::Moved`].
    pub client: Box<str>,
    /// The T2 address, if any.
    pub client_t2: Option<Box<str>>,
}

impl Wires {
    /// Translates a node's text-protocol address to its identity in `wire`.
    fn leader<'a>(&'a self, wire: Wire, address: &'a str) -> Option<Leader<'a>> {
        if wire == Wire::Text {
            return Some(Leader { address, slot: NO_SLOT });
        }
        let nodes = &self.nodes.as_ref()?.nodes;
        let at = nodes.iter().position(|node| &*node.client == address)?;
        let slot = u8::try_from(at).ok().filter(|&slot| slot != NO_SLOT)?;
        let address = if wire == Wire::T2 { nodes[at].client_t2.as_deref()? } else { address };
        Some(Leader { address, slot })
    }

    /// Translates `role` for clients of `wire`. A leader that the protocol cannot identify becomes
    /// `NoLeader`.
    pub(super) fn wire_role<'a>(&'a self, wire: Wire, role: &'a Role) -> WireRole<'a> {
        match role {
            Role::Active => WireRole::Active,
            Role::NotActive => WireRole::NotActive,
            Role::NoLeader => WireRole::NoLeader,
            Role::Moved { leader } => self.leader(wire, leader).map_or(WireRole::NoLeader, WireRole::Moved),
        }
    }

    /// Returns the V3 identity of the node with this text-protocol address.
    pub(super) fn place(&self, address: Option<&str>) -> Place {
        let fingerprint = self.nodes.as_ref().map(|nodes| nodes.fingerprint);
        match address.and_then(|address| self.leader(Wire::V3, address)).zip(fingerprint) {
            Some((Leader { slot, .. }, fingerprint)) => Place::Node { slot, fingerprint },
            None => Place::Single,
        }
    }

    /// Returns how this node, with the text-protocol `address`, announces itself as the leader.
    pub(super) fn this_node<'a>(&'a self, wire: Wire, address: Option<&'a str>) -> Option<Leader<'a>> {
        self.leader(wire, address?)
    }
}
