//! The load balancer in front of the clients that know only one address.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::node;

/// The interval between readiness checks.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How long a node keeps receiving connections after it was last ready.
const GRACE: Duration = Duration::from_secs(3);

/// When each node was last ready.
#[derive(Clone, Default)]
pub(crate) struct Balancer(Arc<Mutex<BTreeMap<u64, Duration>>>);

impl Balancer {
    pub(crate) fn note_ready(&self, id: u64, at: Duration) {
        self.0.lock().expect("the mutex is not poisoned").insert(id, at);
    }

    /// Returns the address of node `home`, unless only other nodes have been ready for a while.
    pub(crate) fn resolve(&self, home: u64) -> String {
        let ready = self.0.lock().expect("the mutex is not poisoned");
        let until = ready.get(&home).copied().unwrap_or_default() + GRACE;
        let other = ready.iter().max_by_key(|&(_, at)| at).filter(|&(_, &at)| at > until);
        node::addresses(other.map_or(home, |(&id, _)| id)).client
    }
}
