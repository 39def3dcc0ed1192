//! Finds members whose peer address was changed in a cluster file, so that `cluster status` can name the cause.
//!
//! The other members cannot reach a node that has moved, and their own cluster files may still have its old address.
//! That node can reach them, however, so it announces its address.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use ticketing_cluster::{NodeAddresses, NodeHandle};
use tokio::time::{Instant, sleep};

use super::health::ask_members;

const INTERVAL: Duration = Duration::from_secs(2);
/// How long an announcement counts. One round of them can wait several seconds for an unresponsive member.
const VALIDITY: Duration = Duration::from_secs(20);

/// A request to the other members. A release that does not know it replies with an error.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Announcement {
    moved_node: u64,
    peer: String,
}

/// The peer addresses that cluster files give the members.
pub(super) struct Moves {
    /// The addresses in this node's file.
    listed: BTreeMap<u64, String>,
    announced: Mutex<BTreeMap<u64, (String, Instant)>>,
}

impl Moves {
    pub(super) fn new(nodes: &[NodeAddresses]) -> Self {
        let listed = nodes.iter().map(|node| (node.id, node.peer.clone())).collect();
        Self { listed, announced: Mutex::default() }
    }

    /// Records `request` if it is an announcement, and returns whether it is one.
    pub(super) fn receive(&self, request: &[u8]) -> bool {
        let Ok(Announcement { moved_node, peer }) = serde_json::from_slice(request) else { return false };
        self.announced().insert(moved_node, (peer, Instant::now()));
        true
    }

    /// Returns each node's address in its own file if it has announced that, and otherwise in this node's file.
    pub(super) fn listed_peers(&self) -> BTreeMap<u64, String> {
        let mut announced = self.announced();
        announced.retain(|_, (_, at)| at.elapsed() < VALIDITY);
        let mut listed = self.listed.clone();
        listed.extend(announced.iter().map(|(&id, (peer, _))| (id, peer.clone())));
        listed
    }

    fn announced(&self) -> MutexGuard<'_, BTreeMap<u64, (String, Instant)>> {
        self.announced.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Announces the peer address in `listed` for as long as the cluster uses another one for this node.
pub(super) async fn announce(node: NodeHandle, listed: NodeAddresses) {
    let NodeAddresses { id, peer, .. } = listed;
    let has_moved = || {
        let members = node.status().map_or_default(|status| status.members);
        members.iter().any(|it| it.id == id && it.member.peer_address != peer)
    };
    let announcement = Announcement { moved_node: id, peer: peer.clone() };
    let request = serde_json::to_vec(&announcement).expect("plain structs serialize to JSON");
    while has_moved() {
        ask_members(&node, &request).await;
        sleep(INTERVAL).await;
    }
}
