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

    /// Returns how much longer a connection is safe before its first request, if only memory is short. A client that
    /// opens thousands of connections together needs seconds to use them, and does not expect a new one to be closed.
    const fn extra_grace(self) -> Duration {
        match self {
            Self::Idle => Duration::from_secs(3),
            Self::Receiving => Duration::from_secs(9),
        }
    }
}

/// The end of a connection's grace period, and its id.
type Position = (Instant, u64);

/// The state of a connection that waits for its peer.
#[derive(Clone, Copy, Debug)]
struct Entry {
    activity: Activity,
    /// Whether its first request has yet to arrive.
    is_new: bool,
    grace_ends_at: Instant,
}

impl Entry {
    fn begin(activity: Activity, is_new: bool) -> Self {
        Self { activity, is_new, grace_ends_at: Instant::now() + activity.grace() }
    }
}

/// Limits the connections of a listener. Clones share the limit.
///
/// When a new connection finds no free slot, one that is waiting for its peer is evicted: after 250 ms without a
/// request, or 1 s after an incomplete request began. A request that is being served is never evicted. If only
/// memory is short, a connection gets longer for its first request.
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
    /// The eviction signals of the connections that wait for their peers, indexed by [`Activity`] and then by
    /// whether they are new.
    evictable: [[BTreeMap<Position, watch::Sender<bool>>; 2]; 2],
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
    #[doc(hidden)] // Not public API.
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
                let is_at_limit = table.used == self.0.limit;
                table.is_contended = is_at_limit || !has_memory;
                if !table.is_contended {
                    table.used += 1;
                    table.next_id += 1;
                    break table.next_id;
                }
                let now = Instant::now();
                let grace_ends_at = table.evict(now, is_at_limit);
                // Nothing signals that memory has become free.
                let check_at = (!has_memory).then(|| now + ACCEPT_PAUSE);
                grace_ends_at.into_iter().chain(check_at).min()
            };
            match retry_at {
                Some(at) => drop(timeout_at(at, changed).await),
                None => changed.await,
            }
        };
        let shared = Arc::clone(&self.0);
        let is_evicted = watch::Sender::new(false);
        let slot = Slot { shared, id, entry: Mutex::new(None), is_evicted, _memory: SocketMemory::http() };
        slot.set(Some(Entry::begin(Activity::Idle, true)));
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
    fn evict(&mut self, now: Instant, is_at_limit: bool) -> Option<Instant> {
        if self.evicting.is_some() {
            return None;
        }
        let oldest = [Activity::Idle, Activity::Receiving].into_iter().filter_map(|activity| {
            let [used, new] = &self.evictable[activity as usize];
            let extra = if is_at_limit { Duration::ZERO } else { activity.extra_grace() };
            let used = used.first_key_value().map(|(&position, signal)| (position, signal));
            let new = new.first_key_value().map(|(&(at, id), signal)| ((at + extra, id), signal));
            used.into_iter().chain(new).min_by_key(|&(position, _)| position)
        });
        let Some(((_, id), is_evicted)) = oldest.clone().find(|((at, _), _)| *at <= now) else {
            return oldest.map(|((at, _), _)| at).min();
        };
        is_evicted.send_replace(true);
        self.evicting = Some(id);
        None
    }

    fn evictable(&mut self, entry: Entry) -> &mut BTreeMap<Position, watch::Sender<bool>> {
        &mut self.evictable[entry.activity as usize][usize::from(entry.is_new)]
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
    entry: Mutex<Option<Entry>>,
    is_evicted: watch::Sender<bool>,
    _memory: SocketMemory,
}

impl Slot {
    /// Records that the connection has no request in progress.
    pub fn set_idle(&self) {
        self.set(Some(Entry::begin(Activity::Idle, false)));
    }

    /// Records that part of a request or handshake has arrived. Does nothing unless the connection is idle, so a
    /// trickle of bytes cannot extend the grace period.
    pub fn set_receiving(&self) {
        let entry = *self.entry();
        if let Some(Entry { activity: Activity::Idle, is_new, .. }) = entry {
            self.set(Some(Entry::begin(Activity::Receiving, is_new)));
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

    fn set(&self, next: Option<Entry>) {
        let mut entry = self.entry();
        let mut table = self.shared.table();
        if let Some(old) = std::mem::replace(&mut *entry, next) {
            table.evictable(old).remove(&(old.grace_ends_at, self.id));
        }
        if let Some(next) = next {
            table.evictable(next).insert((next.grace_ends_at, self.id), self.is_evicted.clone());
        }
        if table.evicting == Some(self.id) {
            table.evicting = None;
            self.is_evicted.send_replace(false);
        }
        if table.is_contended {
            self.shared.changed.notify_waiters();
        }
    }

    fn entry(&self) -> MutexGuard<'_, Option<Entry>> {
        self.entry.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let entry = *self.entry();
        let mut table = self.shared.table();
        if let Some(entry) = entry {
            table.evictable(entry).remove(&(entry.grace_ends_at, self.id));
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
    async fn only_a_shortage_of_memory_gives_a_new_connection_longer_for_its_first_request() {
        let memory = MemoryGate { has_room: Some(|_| false), ..MemoryGate::OPEN };
        for (limit, silent_ms, receiving_ms) in
            [(10_000, 3250, 10_000), (MemoryGate::ALWAYS_ADMITTED, 250, 1000)]
        {
            let slots = ConnectionSlots::with_memory(limit, memory);
            let start = Instant::now();
            let mut open = Vec::new();
            while open.len() < MemoryGate::ALWAYS_ADMITTED {
                open.push(slots.admit().await);
            }
            open[1..].iter().for_each(Slot::set_receiving);
            let admitted = admit(&slots);
            open[0].evicted().await;
            assert_eq!(start.elapsed().as_millis(), silent_ms);

            open[0].set_busy();
            open[1].evicted().await;
            assert_eq!(start.elapsed().as_millis(), receiving_ms);

            open.iter().for_each(Slot::set_busy);
            open[0].set_idle();
            let answered_at = Instant::now();
            open[0].evicted().await;
            assert_eq!(answered_at.elapsed(), Activity::Idle.grace());
            admitted.abort();
        }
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
