//! Tracks client addresses for the admin API.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};

use ticketing_proto::id::ConnectionId;

/// The remote address of each connection. It has its own mutex, so admin queries do not delay requests.
#[derive(Default, Debug)]
pub struct Addresses(Mutex<Option<BTreeMap<ConnectionId, SocketAddr>>>);

impl Addresses {
    /// Enables tracking for connections accepted from now on.
    pub fn remember(&self) {
        self.lock().get_or_insert_default();
    }

    /// Records a connection's remote address if tracking is enabled.
    pub fn note(&self, id: ConnectionId, address: SocketAddr) {
        if let Some(addresses) = &mut *self.lock() {
            addresses.insert(id, address);
        }
    }

    /// Removes a closed connection.
    pub fn forget(&self, id: ConnectionId) {
        if let Some(addresses) = &mut *self.lock() {
            addresses.remove(&id);
        }
    }

    /// Returns the remote address of an open connection.
    #[must_use]
    pub fn of(&self, id: ConnectionId) -> Option<SocketAddr> {
        self.lock().as_ref()?.get(&id).copied()
    }

    fn lock(&self) -> MutexGuard<'_, Option<BTreeMap<ConnectionId, SocketAddr>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
