//! A connection limit that closes idle connections to make room for new ones.
//!
//! This module decides which HTTP connections a server keeps. The memory gate only reports whether one more fits.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ticketing_host::server::memory::SocketMemory;
use ticketing_host::socket::{ACCEPT_PAUSE, configure_accepted};
use ticketing_proto::lock::{MemoryGate, Work};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, watch};
use tokio::task::coop::has_budget_remaining;
use tokio::time::{Instant, sleep, timeout_at};
use tracing::{debug, warn};

/// How long after it connected a client may take for its first request, if only memory is short. A client that opens
/// thousands of connections together needs seconds to use them, and does not expect a new one to be closed.
///
/// The time in the accept queue counts, so a silent crowd delays the clients that follow it by this much only once.
const FIRST_REQUEST_GRACE: Duration = Duration::from_millis(3250);
/// However short memory is, this many connections are left to requests that do not wait, such as renewals.
const MIN_SPARE: usize = 32;
/// The number of waiting requests for each such connection, beyond that minimum.
const WAITING_PER_SPARE: usize = 24;
/// Holders keep their connections until they have this many for each of the [others](Table::others), which are the
/// way in for holders that reconnect.
const HOLDERS_PER_OTHER: usize = 3;

/// What a connection is doing, in the order of eviction. Within each kind, the oldest connection is evicted first.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Activity {
    Closing,
    Idle,
    Receiving,
}

impl Activity {
    /// Returns how long a connection is safe from eviction. Without this, the connections of a burst would evict
    /// each other before their requests are read.
    const fn grace(self) -> Duration {
        match self {
            Self::Closing => Duration::ZERO,
            Self::Idle => Duration::from_millis(250),
            Self::Receiving => Duration::from_secs(1),
        }
    }
}

/// What a connection has been used for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Role {
    /// Its first request has yet to arrive.
    New,
    Used,
    /// A lock was granted or renewed on it, and has not been released on it.
    Holder,
}

/// The end of a connection's grace period, and its id.
type Position = (Instant, u64);

#[derive(Clone, Copy, Debug)]
enum State {
    /// The connection waits for its peer.
    Evictable { role: Role, activity: Activity, grace_ends_at: Instant },
    /// It serves a request that ends soon.
    Busy(Role),
    /// It serves a request that may wait.
    Waiting,
}

impl State {
    /// The state before a connection enters the table and after it has left.
    const UNLISTED: Self = Self::Busy(Role::New);

    const fn is_holder(self) -> bool {
        matches!(self, Self::Evictable { role: Role::Holder, .. } | Self::Busy(Role::Holder))
    }

    fn begin(role: Role, activity: Activity) -> Self {
        Self::Evictable { role, activity, grace_ends_at: Instant::now() + activity.grace() }
    }
}

/// What the table needs to evict a connection.
#[derive(Clone, Debug)]
struct Handle {
    id: u64,
    /// The earliest time at which the client can have connected.
    connected_at: Instant,
    is_evicted: watch::Sender<bool>,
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
    /// The connections whose requests may wait.
    waiting: usize,
    /// The connections of holders, except those in `waiting`.
    holders: usize,
    next_id: u64,
    /// The connections that wait for their peers, indexed by [`Role`] and then by [`Activity`].
    evictable: [[BTreeMap<Position, Handle>; 3]; 3],
    /// When the listener's accept queue was last empty.
    queue_empty_at: Option<Instant>,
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

    /// Like [`new`](Self::new), and only the spare slots are free while `memory` refuses HTTP connections.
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
        let connected_at = self.0.table().queue_empty_at.unwrap_or_else(Instant::now);
        let id = loop {
            let changed = self.0.changed.notified();
            let retry_at = {
                let mut table = self.0.table();
                let has_memory = table.used - table.waiting < table.spare() || self.0.has_memory(&table);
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
        let slot = Slot {
            shared: Arc::clone(&self.0),
            handle: Handle { id, connected_at, is_evicted: watch::Sender::new(false) },
            state: Mutex::new(State::UNLISTED),
            holds: AtomicUsize::new(0),
            _memory: SocketMemory::http(),
        };
        slot.set(State::begin(Role::New, Activity::Idle));
        slot
    }

    /// Accepts the next connection of `listener`, and waits for its slot. `kind` names the listener in the log.
    #[doc(hidden)]
    pub async fn accept(&self, listener: &TcpListener, kind: &str) -> (TcpStream, SocketAddr, Slot) {
        loop {
            match self.dequeue(listener).await {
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

    /// Accepts a connection, and records whether the accept queue was empty before it.
    async fn dequeue(&self, listener: &TcpListener) -> io::Result<(TcpStream, SocketAddr)> {
        let mut was_empty = false;
        let accepted = poll_fn(|cx| {
            // A task that has used up its budget is told to wait although connections are queued.
            let has_budget = has_budget_remaining();
            let polled = listener.poll_accept(cx);
            was_empty |= has_budget && polled.is_pending();
            polled
        })
        .await;
        if was_empty {
            self.0.table().queue_empty_at = Some(Instant::now());
        }
        accepted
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
    fn has_memory(&self, table: &Table) -> bool {
        self.memory.admits(Work::HttpConnection, table.used)
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Table {
    /// Returns the number of connections that neither wait for a lock nor belong to a holder.
    const fn others(&self) -> usize {
        self.used - self.waiting - self.holders
    }

    /// Returns the number of connections that waiting requests must leave to others. They are admitted even without
    /// free memory, which locks can use up after the waiters were admitted.
    fn spare(&self) -> usize {
        MIN_SPARE.max(self.waiting / WAITING_PER_SPARE)
    }

    const fn protects_holders(&self) -> bool {
        self.holders < HOLDERS_PER_OTHER * self.others()
    }

    /// Tells one connection to close, unless one is closing. If all are in their grace periods, returns when the
    /// first of those ends.
    fn evict(&mut self, now: Instant, is_at_limit: bool) -> Option<Instant> {
        if self.evicting.is_some() {
            return None;
        }
        let groups: &[&[Role]] = if self.protects_holders() {
            &[&[Role::New, Role::Used]]
        } else {
            &[&[Role::New, Role::Used], &[Role::Holder]]
        };
        let mut retry_at = None;
        for roles in groups {
            for activity in [Activity::Closing, Activity::Idle, Activity::Receiving] {
                let oldest = roles.iter().filter_map(|&role| self.oldest(role, activity, is_at_limit));
                let Some((at, handle)) = oldest.min_by_key(|&(at, handle)| (at, handle.id)) else { continue };
                if at <= now {
                    handle.is_evicted.send_replace(true);
                    self.evicting = Some(handle.id);
                    return None;
                }
                retry_at = Some(at.min(retry_at.unwrap_or(at)));
            }
        }
        retry_at
    }

    /// Returns the oldest connection of a kind, and when it may be evicted.
    fn oldest(&self, role: Role, activity: Activity, is_at_limit: bool) -> Option<(Instant, &Handle)> {
        let (&(at, _), handle) = self.evictable[role as usize][activity as usize].first_key_value()?;
        if role == Role::New && !is_at_limit {
            return Some((at.max(handle.connected_at + FIRST_REQUEST_GRACE), handle));
        }
        Some((at, handle))
    }

    /// Moves a connection from `state` to `next`, which cancels its eviction.
    fn change(&mut self, handle: &Handle, state: &mut State, next: State) {
        self.holders -= usize::from(state.is_holder());
        self.holders += usize::from(next.is_holder());
        match std::mem::replace(state, next) {
            State::Evictable { role, activity, grace_ends_at } => {
                self.evictable[role as usize][activity as usize].remove(&(grace_ends_at, handle.id));
            }
            State::Busy(_) => {}
            State::Waiting => self.waiting -= 1,
        }
        match next {
            State::Evictable { role, activity, grace_ends_at } => {
                let position = (grace_ends_at, handle.id);
                self.evictable[role as usize][activity as usize].insert(position, handle.clone());
            }
            State::Busy(_) => {}
            State::Waiting => self.waiting += 1,
        }
        if self.evicting == Some(handle.id) {
            self.evicting = None;
            handle.is_evicted.send_replace(false);
        }
    }
}

/// One connection's share of [`ConnectionSlots`]. Dropping it frees the slot.
///
/// Any change of activity cancels a pending eviction.
#[derive(Debug)]
pub struct Slot {
    shared: Arc<Shared>,
    handle: Handle,
    state: Mutex<State>,
    holds: AtomicUsize,
    _memory: SocketMemory,
}

impl Slot {
    /// Records that the connection has no request in progress.
    pub fn set_idle(&self) {
        self.set(State::begin(self.role(), Activity::Idle));
    }

    /// Records that part of a request or handshake has arrived. Does nothing unless the connection is idle, so a
    /// trickle of bytes cannot extend the grace period.
    pub fn set_receiving(&self) {
        let state = *self.state();
        if let State::Evictable { role, activity: Activity::Idle, .. } = state {
            self.set(State::begin(role, Activity::Receiving));
        }
    }

    /// Records that the connection is serving a request, which protects it from eviction.
    pub fn set_busy(&self) {
        self.set(State::Busy(self.role()));
    }

    /// Records that the TLS handshake is complete. A server with little memory has too few slots to wait longer for
    /// this connection's request than for a plain one.
    #[doc(hidden)] // Not public API.
    pub fn finish_handshake(&self) {
        if self.shared.memory.has_room.is_some() {
            self.set(State::begin(Role::New, Activity::Idle));
        }
    }

    /// Returns whether the request that is being served may wait, and records that it does. It may not if it would
    /// take a spare connection.
    #[doc(hidden)] // Not public API.
    #[must_use]
    pub fn try_wait(&self) -> bool {
        let mut state = self.state();
        let mut table = self.shared.table();
        let may_wait = table.others() > table.spare() || self.shared.has_memory(&table);
        if may_wait {
            table.change(&self.handle, &mut state, State::Waiting);
        }
        may_wait
    }

    /// Updates the number of locks that are held through this connection, while it serves a request.
    #[doc(hidden)] // Not public API.
    pub fn update_holds(&self, update: impl FnOnce(usize) -> usize) {
        // Only the connection's own task uses the number.
        self.holds.store(update(self.holds.load(Relaxed)), Relaxed);
    }

    /// Returns whether to close the connection after its response, because another one needs the slot.
    #[doc(hidden)] // Not public API.
    #[must_use]
    pub fn must_yield(&self) -> bool {
        let table = self.shared.table();
        table.is_contended && !(self.role() == Role::Holder && table.protects_holders())
    }

    /// Records that the last response has been sent, so a peer that does not close its side cannot keep the slot.
    #[doc(hidden)] // Not public API.
    pub fn set_closing(&self) {
        self.set(State::begin(Role::Used, Activity::Closing));
    }

    /// Completes when the connection must close. Poll the connection first, in case a request has just arrived.
    pub async fn evicted(&self) {
        // This cannot fail, because `self` owns the sender.
        let _ = self.handle.is_evicted.subscribe().wait_for(|is_evicted| *is_evicted).await;
    }

    fn role(&self) -> Role {
        if self.holds.load(Relaxed) > 0 { Role::Holder } else { Role::Used }
    }

    fn set(&self, next: State) {
        let mut state = self.state();
        let mut table = self.shared.table();
        table.change(&self.handle, &mut state, next);
        if table.is_contended {
            self.shared.changed.notify_waiters();
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut state = self.state();
        let mut table = self.shared.table();
        table.change(&self.handle, &mut state, State::UNLISTED);
        table.used -= 1;
        self.shared.changed.notify_waiters();
    }
}

#[cfg(test)]
mod tests;
