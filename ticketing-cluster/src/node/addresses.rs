//! Compares the addresses in the cluster file with those that the members joined with, which never change.

use crate::config::NodeAddresses;
use crate::record::Member;

/// Returns a warning for each listed address that the cluster does not use.
///
/// That is no reason to refuse the file, because it may only spell an address differently.
pub(super) fn warnings<'a>(
    listed: &[NodeAddresses],
    members: impl IntoIterator<Item = (&'a u64, &'a Member)>,
) -> Vec<String> {
    let mut warnings = Vec::new();
    for (&id, member) in members {
        let Some(node) = listed.iter().find(|node| node.id == id) else { continue };
        let pairs =
            [("peer", &node.peer, &member.peer_address), ("client", &node.client, &member.client_address)];
        for (kind, listed, stored) in pairs.into_iter().filter(|(_, listed, stored)| listed != stored) {
            warnings.push(format!(
                "the cluster file gives node {id} the {kind} address {listed}, but the cluster still uses {stored}; \
                 restore that address, or move the node by following \"Replace a node\" in docs/runbooks.md"
            ));
        }
    }
    warnings
}
