//! The origins of a server's connections, for the admin API.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};

use ticketing_proto::id::ConnectionId;

/// How many closed gateway connections are remembered.
const CLOSED_GATEWAYS: usize = 16_384;

/// The intermediary behind an in-process connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Via {
    /// A gateway, which carries the requests of many callers.
    Gateway,
    /// A follower that forwards one client.
    Follower,
}

/// The remote address of each connection. It has its own mutex, so admin queries do not delay requests.
#[derive(Default, Debug)]
pub struct Addresses(Mutex<Option<Origins>>);

#[derive(Default, Debug)]
struct Origins {
    remote: BTreeMap<ConnectionId, SocketAddr>,
    local: BTreeMap<ConnectionId, Via>,
    closed_gateways: BTreeSet<ConnectionId>,
}

impl Addresses {
    /// Enables tracking for connections accepted from now on.
    pub(crate) fn remember(&self) {
        self.lock().get_or_insert_default();
    }

    /// Records a connection's remote address if tracking is enabled.
    #[doc(hidden)]
    pub fn note(&self, id: ConnectionId, address: SocketAddr) {
        if let Some(origins) = &mut *self.lock() {
            origins.remote.insert(id, address);
        }
    }

    /// Records an in-process connection if tracking is enabled.
    pub(super) fn note_via(&self, id: ConnectionId, via: Via) {
        if let Some(origins) = &mut *self.lock() {
            origins.local.insert(id, via);
        }
    }

    /// Removes a closed connection.
    #[doc(hidden)]
    pub fn forget(&self, id: ConnectionId) {
        let Some(origins) = &mut *self.lock() else { return };
        origins.remote.remove(&id);
        if origins.local.remove(&id) == Some(Via::Gateway) {
            if origins.closed_gateways.len() == CLOSED_GATEWAYS {
                origins.closed_gateways.pop_first();
            }
            origins.closed_gateways.insert(id);
        }
    }

    /// Returns the remote address of an open connection.
    #[must_use]
    pub fn of(&self, id: ConnectionId) -> Option<SocketAddr> {
        self.lock().as_ref()?.remote.get(&id).copied()
    }

    /// Returns the intermediary of an in-process connection.
    ///
    /// A gateway is also reported after its connection has closed, because its callers do not depend on that
    /// connection.
    #[must_use]
    pub fn via(&self, id: ConnectionId) -> Option<Via> {
        let origins = self.lock();
        let Origins { local, closed_gateways, .. } = origins.as_ref()?;
        local.get(&id).copied().or_else(|| closed_gateways.contains(&id).then_some(Via::Gateway))
    }

    fn lock(&self) -> MutexGuard<'_, Option<Origins>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
