//! A connection limit that closes idle connections to make room for new ones.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ticketing_host::server::memory::SocketMemory;
use ticketing_host::socket::{ACCEPT_PAUSE, configure_accepted};
use ticketing_proto::lock::{MemoryGate, Work};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout_at};
use tracing::{debug, warn};

/// What a connection is doing. Evictions take idle connections first, and the oldest first within each kind.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Activity {
    Idle,
    Receiving,
}

impl Activity {
    /// Returns how long a connection is safe from eviction. Without this, the connections of a burst would evict
    /// each other before their requests are read.
    const fn grace(self) -> Duration {
        match self {
            Self::Idle => Duration::from_millis(250),
            Self::Receiving => Duration::from_secs(1),
        }
    }
}

/// The end of a connection's grace period, and its id.
type Position = (Instant, u64);

/// Limits the connections of a listener. Clones share the limit.
///
/// When a new connection finds no free slot, one that is waiting for its peer is evicted: after 250 ms without a
/// request, or 1 s after an incomplete request began. A request that is being served is never evicted.
#[derive(Clone, Debug)]
pub struct ConnectionSlots(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    limit: usize,
    memory: MemoryGate,
    table: Mutex<Table>,
    /// Wakes the tasks in [`ConnectionSlots::admit`] and [`ConnectionSlots::drained`].
    changed: Notify,
}

#[derive(Default, Debug)]
struct Table {
    used: usize,
    next_id: u64,
    /// The eviction signals of the connections that wait for their peers, indexed by [`Activity`].
    evictable: [BTreeMap<Position, watch::Sender<bool>>; 2],
    /// The connection that has been told to close.
    evicting: Option<u64>,
    /// Whether a connection is waiting for a slot.
    is_contended: bool,
}

impl ConnectionSlots {
    /// Creates `limit` free slots.
    #[must_use]
    pub fn new(limit: usize) -> Self {
        Self::with_memory(limit, MemoryGate::OPEN)
    }

    /// Like [`new`](Self::new), and no slot is free while `memory` refuses HTTP connections.
    #[doc(hidden)]
    #[must_use]
    pub fn with_memory(limit: usize, memory: MemoryGate) -> Self {
        Self(Arc::new(Shared { limit, memory, table: Mutex::default(), changed: Notify::new() }))
    }

    /// Returns the number of slots.
    #[must_use]
    pub fn limit(&self) -> usize {
        self.0.limit
    }

    /// Returns the number of slots in use.
    #[must_use]
    pub fn used(&self) -> usize {
        self.0.table().used
    }

    /// Returns whether a connection is waiting for a slot.
    #[must_use]
    pub fn is_contended(&self) -> bool {
        self.0.table().is_contended
    }

    /// Waits for a slot for a connection that has been accepted. The slot starts [idle](Slot::set_idle).
    pub async fn admit(&self) -> Slot {
        let id = loop {
            let changed = self.0.changed.notified();
            let retry_at = {
                let mut table = self.0.table();
                let has_memory = self.0.memory.admits(Work::HttpConnection, table.used);
                table.is_contended = table.used == self.0.limit || !has_memory;
                if !table.is_contended {
                    table.used += 1;
                    table.next_id += 1;
                    break table.next_id;
                }
                let now = Instant::now();
                // Nothing signals that memory has become free.
                table.evict(now).or_else(|| (!has_memory).then(|| now + ACCEPT_PAUSE))
            };
            match retry_at {
                Some(at) => drop(timeout_at(at, changed).await),
                None => changed.await,
            }
        };
        let shared = Arc::clone(&self.0);
        let is_evicted = watch::Sender::new(false);
        let slot = Slot { shared, id, entry: Mutex::new(None), is_evicted, _memory: SocketMemory::http() };
        slot.set_idle();
        slot
    }

    /// Accepts the next connection of `listener`, and waits for its slot. `kind` names the listener in the log.
    #[doc(hidden)]
    pub async fn accept(&self, listener: &TcpListener, kind: &str) -> (TcpStream, SocketAddr, Slot) {
        loop {
            match listener.accept().await {
                Ok((stream, peer)) => {
                    // Limit unsent data in the kernel, so that a client that does not read blocks writes and
                    // times out.
                    if let Err(error) = configure_accepted(&stream) {
                        debug!(%peer, %error, "failed to set socket options on an {kind} connection");
                    }
                    return (stream, peer, self.admit().await);
                }
                Err(error) if error.kind() == ErrorKind::ConnectionAborted => {}
                Err(error) => {
                    warn!(%error, "failed to accept an {kind} connection");
                    sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    /// Waits until no slot is in use.
    pub async fn drained(&self) {
        loop {
            let changed = self.0.changed.notified();
            if self.used() == 0 {
                return;
            }
            changed.await;
        }
    }
}

impl Shared {
    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Table {
    /// Tells one connection to close, unless one is closing. If all are in their grace periods, returns when the
    /// first of those ends.
    fn evict(&mut self, now: Instant) -> Option<Instant> {
        if self.evicting.is_some() {
            return None;
        }
        let oldest = self.evictable.iter().filter_map(BTreeMap::first_key_value);
        let Some((&(_, id), is_evicted)) = oldest.clone().find(|((at, _), _)| *at <= now) else {
            return oldest.map(|((at, _), _)| *at).min();
        };
        is_evicted.send_replace(true);
        self.evicting = Some(id);
        None
    }
}

/// One connection's share of [`ConnectionSlots`]. Dropping it frees the slot.
///
/// Any change of activity cancels a pending eviction.
#[derive(Debug)]
pub struct Slot {
    shared: Arc<Shared>,
    id: u64,
    /// The connection's entry in [`Table::evictable`], or `None` while it serves a request.
    entry: Mutex<Option<(Activity, Instant)>>,
    is_evicted: watch::Sender<bool>,
    _memory: SocketMemory,
}

impl Slot {
    /// Records that the connection has no request in progress.
    pub fn set_idle(&self) {
        self.set(Some(Activity::Idle));
    }

    /// Records that part of a request or handshake has arrived. Does nothing unless the connection is idle, so a
    /// trickle of bytes cannot extend the grace period.
    pub fn set_receiving(&self) {
        if matches!(*self.entry(), Some((Activity::Idle, _))) {
            self.set(Some(Activity::Receiving));
        }
    }

    /// Records that the connection is serving a request, which protects it from eviction.
    pub fn set_busy(&self) {
        self.set(None);
    }

    /// Completes when the connection must close. Poll the connection first, in case a request has just arrived.
    pub async fn evicted(&self) {
        // This cannot fail, because `self` owns the sender.
        let _ = self.is_evicted.subscribe().wait_for(|is_evicted| *is_evicted).await;
    }

    fn set(&self, activity: Option<Activity>) {
        let mut entry = self.entry();
        let mut table = self.shared.table();
        if let Some((old, at)) = entry.take() {
            table.evictable[old as usize].remove(&(at, self.id));
        }
        if let Some(activity) = activity {
            let at = Instant::now() + activity.grace();
            table.evictable[activity as usize].insert((at, self.id), self.is_evicted.clone());
            *entry = Some((activity, at));
        }
        if table.evicting == Some(self.id) {
            table.evicting = None;
            self.is_evicted.send_replace(false);
        }
        if table.is_contended {
            self.shared.changed.notify_waiters();
        }
    }

    fn entry(&self) -> MutexGuard<'_, Option<(Activity, Instant)>> {
        self.entry.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let entry = *self.entry();
        let mut table = self.shared.table();
        if let Some((activity, at)) = entry {
            table.evictable[activity as usize].remove(&(at, self.id));
        }
        table.evicting.take_if(|id| *id == self.id);
        table.used -= 1;
        self.shared.changed.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use tokio::task::JoinHandle;

    use super::*;

    const LONG: Duration = Duration::from_secs(60);

    fn admit(slots: &ConnectionSlots) -> JoinHandle<Slot> {
        let slots = slots.clone();
        tokio::spawn(async move { slots.admit().await })
    }

    fn is_evicted(slot: &Slot) -> bool {
        *slot.is_evicted.borrow()
    }

    #[tokio::test(start_paused = true)]
    async fn idle_connections_are_evicted_oldest_first_then_incomplete_requests_and_never_busy_ones() {
        let slots = ConnectionSlots::new(4);
        let mut open = Vec::new();
        for set in [Slot::set_busy, Slot::set_receiving, Slot::set_idle, Slot::set_idle] {
            open.push(slots.admit().await);
            set(open.last().unwrap());
            sleep(LONG).await;
        }
        assert!(!open.iter().any(is_evicted), "no connection needs a slot");
        for expected in [2, 2, 1] {
            let admitted = admit(&slots);
            sleep(LONG).await;
            let evicted: Vec<_> = (0..4).filter(|&index| is_evicted(&open[index])).collect();
            assert_eq!(evicted, [expected]);
            open.remove(expected);
            open.push(admitted.await.unwrap());
            open[3].set_busy();
        }
        let _waiting = admit(&slots);
        sleep(LONG).await;
        assert!(slots.is_contended() && !open.iter().any(is_evicted));
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_that_arrives_cancels_the_eviction() {
        let slots = ConnectionSlots::new(2);
        let (first, second) = (slots.admit().await, slots.admit().await);
        let admitted = admit(&slots);
        first.evicted().await;
        first.set_receiving();
        second.evicted().await;
        assert!(!is_evicted(&first));
        drop(second);
        drop((admitted.await.unwrap(), first));
        slots.drained().await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_trickle_of_bytes_does_not_extend_the_grace_period() {
        let slots = ConnectionSlots::new(1);
        let (slot, start) = (slots.admit().await, Instant::now());
        let _waiting = admit(&slots);
        slot.set_receiving();
        sleep(Activity::Receiving.grace() / 2).await;
        slot.set_receiving();
        slot.evicted().await;
        assert_eq!(start.elapsed(), Activity::Receiving.grace());
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_waits_until_there_is_memory() {
        thread_local!(static HAS_ROOM: Cell<bool> = const { Cell::new(false) });
        let memory = MemoryGate { has_room: Some(|_| HAS_ROOM.get()), ..MemoryGate::OPEN };
        let slots = ConnectionSlots::with_memory(10_000, memory);
        let mut busy = Vec::new();
        while busy.len() < MemoryGate::ALWAYS_ADMITTED {
            let slot = slots.admit().await;
            slot.set_busy();
            busy.push(slot);
        }
        let mut next = Box::pin(slots.admit());
        let later = || Instant::now() + Duration::from_secs(60);
        assert!(timeout_at(later(), &mut next).await.is_err());
        HAS_ROOM.set(true);
        assert!(timeout_at(later(), &mut next).await.is_ok());
    }
}
