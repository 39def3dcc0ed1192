//! The one implementation of [`ServerAdmin`], on an adapter's access to its hub.

use ticketing_proto::id::{ConnectionId, Token};
use ticketing_proto::key::KeyRef;
use ticketing_proto::lock::{Backend, HoldCheck, LockAdmin, ShutdownState, Spill};
use ticketing_proto::server::{Credentials, Hub, NotReady, Statistics};
use ticketing_proto::time::Instant;
use ticketing_proto::tls::ServerTls;
use ticketing_proto::wire::auth::Secret;

use super::addresses::Addresses;
use super::admin::{KeyView, Overview, Page, Selection, ServerAdmin};
use super::history::History;

/// Gives other threads access to a server's hub. Each adapter implements it, and so gets [`ServerAdmin`].
pub trait HubAccess: Send + Sync {
    /// The hub's lock table.
    type Locks: Backend + LockAdmin;

    /// Calls `read` with the current time and the locked hub.
    fn read_hub<R>(&self, read: impl FnOnce(Instant, &Hub<Self::Locks>) -> R) -> R;

    /// Calls `change` with the current time and the locked hub, and then wakes the server. Returns `None` if the
    /// server has panicked and accepts no change.
    fn change_hub<R>(&self, change: impl FnOnce(Instant, &mut Hub<Self::Locks>) -> R) -> Option<R>;

    /// Returns whether the server's event loop is running.
    fn is_serving(&self) -> bool;

    /// Returns why the server would not grant a lock, whatever the state of its hub.
    fn obstacle(&self) -> Option<NotReady>;

    /// Adds the counts that the adapter keeps outside the hub.
    fn add_statistics(&self, statistics: &mut Statistics);

    /// Returns the server's notable events.
    fn events(&self) -> &History;

    /// Returns the connections' remote addresses.
    fn clients(&self) -> &Addresses;
}

/// Calls `act` with the lock table of a running server. The holds of a stopped one may be saved already, so they must
/// not change.
fn change_locks<S: HubAccess, R>(server: &S, act: impl FnOnce(Instant, &mut S::Locks) -> R) -> Option<R> {
    server.change_hub(|now, hub| server.is_serving().then(|| hub.with(now, |locks| act(now, locks))))?
}

impl<S: HubAccess> ServerAdmin for S {
    fn overview(&self) -> Overview {
        let readiness = self.readiness();
        let mut overview = self.read_hub(|now, hub| Overview::new(now, hub, readiness));
        self.add_statistics(&mut overview.statistics);
        overview
    }

    fn page(&self, from: u32, prefix: &[u8]) -> Page {
        self.read_hub(|now, hub| Page::new(hub.locks(), now, from, prefix))
    }

    fn describe(&self, key: KeyRef<'_>, selection: Selection) -> Option<KeyView> {
        self.read_hub(|now, hub| KeyView::new(hub.locks(), now, key, selection))
    }

    fn kept_for(&self, key: KeyRef<'_>) -> u32 {
        self.read_hub(|_, hub| hub.locks().kept_for(key))
    }

    fn history(&self) -> &History {
        self.events()
    }

    fn break_hold(&self, key: KeyRef<'_>, token: Token) -> Result<bool, NotReady> {
        change_locks(self, |now, locks| locks.break_hold(now, key, token)).ok_or(NotReady::NotServing)
    }

    fn with_locks(&self, act: &mut dyn FnMut(Instant, &mut dyn LockAdmin)) {
        change_locks(self, |now, locks| act(now, locks));
    }

    fn connections_behind(&self, id: Option<ConnectionId>, at_most: usize) -> Vec<(ConnectionId, bool)> {
        self.read_hub(|_, hub| hub.connections_behind(id).take(at_most).collect())
    }

    fn addresses(&self) -> &Addresses {
        self.clients()
    }

    fn readiness(&self) -> Result<(), NotReady> {
        match self.obstacle() {
            Some(obstacle) => Err(obstacle),
            None => self.read_hub(|now, hub| hub.readiness(now)),
        }
    }

    fn reload(&self, tls: Option<ServerTls>, secret: Secret) {
        self.change_hub(|_, hub| {
            hub.set_tls(tls);
            hub.set_secret(secret);
        });
    }

    fn reload_credentials(&self, tls: Option<ServerTls>, secret: Secret, named: Option<Credentials>) {
        self.change_hub(|_, hub| {
            hub.set_tls(tls);
            hub.set_credentials(secret, named);
        });
    }

    fn check_holds(&self, check: HoldCheck<'_>) -> bool {
        self.read_hub(|_, hub| hub.locks().check_holds(check))
    }

    fn left(&self, spill: Option<Spill<'_>>) -> Option<ShutdownState> {
        (!self.is_serving()).then(|| self.read_hub(|now, hub| hub.locks().left(now, spill)))
    }
}
