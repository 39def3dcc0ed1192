//! The admin interface that the servers of all adapters implement.

use std::time::Duration;

use ticketing_proto::id::{ConnectionId, Token};
use ticketing_proto::key::KeyRef;
use ticketing_proto::label::Label;
use ticketing_proto::lock::{HoldView, Locks, LostHold, Oversight, Usage, WaiterView};
use ticketing_proto::server::{Hub, NotReady, Statistics};
use ticketing_proto::time::Instant;

use super::addresses::Addresses;
use super::shared::Shared;

/// A hold or waiter with its label, if it has one (`XA-8`).
pub type Labeled<T> = (T, Option<Label>);

/// A server's admin interface: inspects its state and breaks locks, from any thread.
///
/// Each call does a bounded amount of work, regardless of the number of locks. Holder connections and client
/// addresses are available only with [`ServerConfig::is_overseen`](super::ServerConfig::is_overseen).
pub trait Overseen: Send + Sync {
    /// Returns a status snapshot.
    fn overview(&self) -> Overview;

    /// Appends one page of holds to `out` and returns the next cursor. See [`Oversight::list`].
    #[must_use]
    fn list(&self, from: u32, prefix: &[u8], out: &mut Vec<HoldView>) -> Option<u32>;

    /// Returns the hold on `key` and up to `at_most` of its waiters. See [`Oversight::inspect`].
    #[must_use]
    fn inspect(&self, key: KeyRef<'_>, at_most: usize) -> Option<(HoldView, Vec<WaiterView>)>;

    /// Like [`list`](Self::list), with labels. The default implementation reports none.
    #[must_use]
    fn list_labeled(&self, from: u32, prefix: &[u8], out: &mut Vec<Labeled<HoldView>>) -> Option<u32> {
        let mut holds = Vec::new();
        let next = self.list(from, prefix, &mut holds);
        out.extend(holds.into_iter().map(|hold| (hold, None)));
        next
    }

    /// Like [`inspect`](Self::inspect), with labels. The default implementation reports none.
    #[must_use]
    fn inspect_labeled(
        &self,
        key: KeyRef<'_>,
        at_most: usize,
    ) -> Option<(Labeled<HoldView>, Vec<Labeled<WaiterView>>)> {
        let (hold, waiters) = self.inspect(key, at_most)?;
        Some(((hold, None), waiters.into_iter().map(|waiter| (waiter, None)).collect()))
    }

    /// Returns the number of waiters for a key that is not held. See [`Oversight::kept_for`].
    #[must_use]
    fn kept_for(&self, key: KeyRef<'_>) -> u32;

    /// Returns recent expiries and breaks. See [`Oversight::lost_holds`].
    #[must_use]
    fn lost_holds(&self) -> Option<Vec<LostHold>> {
        None
    }

    /// Revokes the hold on `key` if its token matches, and returns whether it did. See
    /// [`Oversight::break_hold`].
    ///
    /// # Errors
    /// Returns [`NotReady::NotServing`] if the server is not running. Its holds may already be
    /// [saved](super::ServerHandle::left), and a restart would restore them.
    fn break_hold(&self, key: KeyRef<'_>, token: Token) -> Result<bool, NotReady>;

    /// Returns up to `at_most` connections after `id`, in ID order, and whether each is authenticated.
    #[must_use]
    fn connections_behind(&self, id: Option<ConnectionId>, at_most: usize) -> Vec<(ConnectionId, bool)>;

    /// Returns the connections' remote addresses.
    fn addresses(&self) -> &Addresses;
}

/// Implements [`Overseen::list_labeled`], for adapters.
pub fn list_labeled(
    locks: &impl Oversight,
    now: Instant,
    from: u32,
    prefix: &[u8],
    out: &mut Vec<Labeled<HoldView>>,
) -> Option<u32> {
    let mut holds = Vec::new();
    let next = locks.list(now, from, prefix, &mut holds);
    out.extend(holds.into_iter().map(|hold| labeled(locks, hold)));
    next
}

/// Implements [`Overseen::inspect_labeled`], for adapters.
pub fn inspect_labeled(
    locks: &impl Oversight,
    now: Instant,
    key: KeyRef<'_>,
    at_most: usize,
) -> Option<(Labeled<HoldView>, Vec<Labeled<WaiterView>>)> {
    let (hold, waiters) = locks.inspect(now, key, at_most)?;
    let labels = locks.waiter_labels(key, at_most).into_iter().chain(std::iter::repeat(None));
    Some((labeled(locks, hold), waiters.into_iter().zip(labels).collect()))
}

fn labeled(locks: &impl Oversight, hold: HoldView) -> Labeled<HoldView> {
    let label = locks.hold_label(&hold);
    (hold, label)
}

/// A snapshot of a server's status.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Overview {
    /// Whether the server would grant a free lock, and the reason if not.
    pub readiness: Result<(), NotReady>,
    /// The lock table's usage.
    pub usage: Usage,
    /// The number of connections.
    pub connections: usize,
    /// The number of connections that have not authenticated.
    pub unauthenticated: usize,
    /// How long the oldest waiter has been queued.
    pub oldest_wait: Option<Duration>,
    /// The last fencing token issued. Before any grant, one less than the first token.
    pub last_token: u64,
    /// The number of fencing tokens still available.
    pub tokens_left: u64,
    /// Cumulative statistics.
    pub statistics: Statistics,
}

impl Overview {
    /// Takes a snapshot of `hub`. The adapter supplies `readiness`, because the hub does not know whether the
    /// server is running.
    #[must_use]
    pub fn new<L: Locks + Oversight>(now: Instant, hub: &Hub<L>, readiness: Result<(), NotReady>) -> Self {
        Self {
            readiness,
            usage: hub.usage(),
            connections: hub.connections(),
            unauthenticated: hub.unauthenticated(),
            oldest_wait: hub.locks().oldest_wait(now),
            last_token: hub.locks().last_token(),
            tokens_left: hub.tokens_left(),
            statistics: hub.statistics(),
        }
    }
}

impl<L: Locks + Oversight> Shared<L> {
    /// Starts tracking the connection and client address of each new hold.
    pub(super) fn track_holders(&self) {
        self.addresses.remember();
        self.call(|hub| hub.with(self.clock.now(), Oversight::remember_holders));
    }
}

impl<L: Locks + Oversight + Send> Overseen for Shared<L> {
    fn overview(&self) -> Overview {
        let (readiness, now) = (self.readiness(), self.clock.now());
        let mut overview = self.read(|hub| Overview::new(now, hub, readiness));
        self.rejections.add_to(&mut overview.statistics);
        overview
    }

    fn list(&self, from: u32, prefix: &[u8], out: &mut Vec<HoldView>) -> Option<u32> {
        let now = self.clock.now();
        self.read(|hub| hub.locks().list(now, from, prefix, out))
    }

    fn inspect(&self, key: KeyRef<'_>, at_most: usize) -> Option<(HoldView, Vec<WaiterView>)> {
        let now = self.clock.now();
        self.read(|hub| hub.locks().inspect(now, key, at_most))
    }

    fn list_labeled(&self, from: u32, prefix: &[u8], out: &mut Vec<Labeled<HoldView>>) -> Option<u32> {
        self.read(|hub| list_labeled(hub.locks(), self.clock.now(), from, prefix, out))
    }

    fn inspect_labeled(
        &self,
        key: KeyRef<'_>,
        at_most: usize,
    ) -> Option<(Labeled<HoldView>, Vec<Labeled<WaiterView>>)> {
        self.read(|hub| inspect_labeled(hub.locks(), self.clock.now(), key, at_most))
    }

    fn lost_holds(&self) -> Option<Vec<LostHold>> {
        self.read(|hub| hub.locks().lost_holds(self.clock.now()))
    }

    fn kept_for(&self, key: KeyRef<'_>) -> u32 {
        self.read(|hub| hub.locks().kept_for(key))
    }

    fn break_hold(&self, key: KeyRef<'_>, token: Token) -> Result<bool, NotReady> {
        if self.is_poisoned() {
            return Err(NotReady::NotServing);
        }
        let now = self.clock.now();
        self.call(|hub| match self.is_serving() {
            true => Ok(hub.with(now, |locks| locks.break_hold(now, key, token))),
            false => Err(NotReady::NotServing),
        })
    }

    fn connections_behind(&self, id: Option<ConnectionId>, at_most: usize) -> Vec<(ConnectionId, bool)> {
        self.read(|hub| hub.connections_behind(id).take(at_most).collect())
    }

    fn addresses(&self) -> &Addresses {
        &self.addresses
    }
}
