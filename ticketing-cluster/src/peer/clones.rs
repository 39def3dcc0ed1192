//! Detects a member that is running twice, from copies of one state directory.
//!
//! Both copies authenticate as the same member, but each probes this node once per second on its own control
//! connection. A single process never returns to a connection after it has opened the next one.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use tokio::time::Instant;

/// The number of returns to an older connection that proves that two processes are running.
const PROOF: u32 = 3;
/// Returns that are closer together count as one, because a healed partition delivers old probes in a burst.
const MIN_GAP: Duration = Duration::from_millis(500);
/// The count restarts after this long without a return.
const MAX_GAP: Duration = Duration::from_secs(10);
/// A clone is logged again after this many returns.
const LOG_EVERY: u32 = 60;

/// An incoming connection.
#[derive(Clone, Debug)]
pub(super) struct Source {
    /// Higher for connections that were accepted later.
    pub(super) serial: u64,
    pub(super) address: String,
}

/// The recent probes of each peer, by id.
#[derive(Debug, Default)]
pub(crate) struct Clones(Mutex<BTreeMap<u64, Probes>>);

#[derive(Debug)]
struct Probes {
    last: Source,
    returns: Option<Returns>,
}

#[derive(Debug)]
struct Returns {
    count: u32,
    last_at: Instant,
    addresses: [String; 2],
}

impl Returns {
    fn warning(&self, id: u64) -> Option<String> {
        let [older, newer] = &self.addresses;
        (self.count >= PROOF && self.last_at.elapsed() <= MAX_GAP).then(|| {
            format!(
                "cloned node: node {id} is running twice, connected from {older} and {newer}; stop the copy and \
                 delete its state directory"
            )
        })
    }
}

impl Clones {
    /// Records a probe from node `id`. Skip each connection's first probe, which may be a one-off status
    /// query.
    pub(super) fn probed(&self, id: u64, source: &Source) {
        let mut peers = self.peers();
        let probes = peers.entry(id).or_insert_with(|| Probes { last: source.clone(), returns: None });
        let last = std::mem::replace(&mut probes.last, source.clone());
        let earlier = probes.returns.as_ref().filter(|returns| returns.last_at.elapsed() <= MAX_GAP);
        if source.serial >= last.serial || earlier.is_some_and(|it| it.last_at.elapsed() < MIN_GAP) {
            return;
        }
        let count = earlier.map_or(0, |returns| returns.count).saturating_add(1);
        let addresses = [source.address.clone(), last.address];
        let returns = probes.returns.insert(Returns { count, last_at: Instant::now(), addresses });
        if let Some(warning) = returns.warning(id).filter(|_| count % LOG_EVERY == PROOF) {
            tracing::error!(peer = id, "{warning}");
        }
    }

    /// Returns a message for each member that is running twice.
    pub(crate) fn warnings(&self) -> Vec<String> {
        self.peers().iter().filter_map(|(&id, probes)| probes.returns.as_ref()?.warning(id)).collect()
    }

    fn peers(&self) -> MutexGuard<'_, BTreeMap<u64, Probes>> {
        self.0.lock().expect("not poisoned")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the warnings after probes on the given connections, `millis` apart.
    async fn warnings_after(clones: &Clones, serials: &[u64], millis: u64) -> Vec<String> {
        for &serial in serials {
            clones.probed(3, &Source { serial, address: format!("host-{serial}") });
            tokio::time::advance(Duration::from_millis(millis)).await;
        }
        clones.warnings()
    }

    #[tokio::test(start_paused = true)]
    async fn alternating_probes_are_reported_until_one_process_stops() {
        let clones = Clones::default();
        let [warning] = &warnings_after(&clones, &[1, 2, 1, 2, 1, 2, 1], 500).await[..] else { panic!() };
        assert!(warning.contains("node 3 is running twice, connected from host-1 and host-2"), "{warning}");
        assert_eq!(warnings_after(&clones, &[1; 11], 1000).await, [""; 0]);
    }

    #[tokio::test(start_paused = true)]
    async fn reconnects_and_delayed_probes_are_not_reported() {
        let clones = Clones::default();
        assert_eq!(warnings_after(&clones, &[1, 2, 3, 4, 5, 6, 7], 1000).await, [""; 0]);
        assert_eq!(warnings_after(&clones, &[6, 5, 7, 4, 7, 3, 6], 10).await, [""; 0]);
    }
}
