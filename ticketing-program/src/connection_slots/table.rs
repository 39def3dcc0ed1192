//! Decides which HTTP connections a server keeps. The memory gate only reports whether one more fits.

use std::collections::BTreeMap;
use std::time::Duration;

use ticketing_proto::lock::MemoryGate;
use tokio::sync::watch;
use tokio::time::Instant;

/// How long after it connected a client may take for its first request, if only memory is short. A client that opens
/// thousands of connections together needs seconds to use them, and does not expect a new one to be closed.
///
/// The time in the accept queue counts, so a silent crowd delays the clients that follow it by this much only once.
pub(super) const FIRST_REQUEST_GRACE: Duration = Duration::from_millis(3250);
/// However short memory is, this many connections are left to requests that do not wait, such as renewals.
pub(super) const MIN_SPARE: usize = 32;
/// The number of waiting requests for each such connection, beyond that minimum.
const WAITING_PER_SPARE: usize = 24;
/// However short memory is, this many requests may wait.
pub(super) const MIN_WAITERS: usize = 64;
/// Holders keep their connections until they have this many for each of the [others](Table::others), which are the
/// way in for holders that reconnect.
const HOLDERS_PER_OTHER: usize = 3;

/// What a connection is doing, in the order of eviction. Within each kind, the oldest connection is evicted first.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Activity {
    Closing,
    Idle,
    Receiving,
}

impl Activity {
    /// Returns how long a connection is safe from eviction. Without this, the connections of a burst would evict
    /// each other before their requests are read.
    pub(super) const fn grace(self) -> Duration {
        match self {
            Self::Closing => Duration::ZERO,
            Self::Idle => Duration::from_millis(250),
            Self::Receiving => Duration::from_secs(1),
        }
    }
}

/// What a connection has been used for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Role {
    /// Its first request has yet to arrive.
    New,
    Used,
    /// A lock was granted or renewed on it, and has not been released on it.
    Holder,
    /// Its request may wait, or was a long poll that its caller is about to repeat.
    Waiter,
}

/// The end of a connection's grace period, and its id.
type Position = (Instant, u64);

/// A connection's entry in the table.
#[derive(Clone, Copy, Debug)]
pub(super) struct Entry {
    pub(super) role: Role,
    /// Its activity and the end of its grace period, or `None` while it serves a request.
    pub(super) evictable: Option<(Activity, Instant)>,
}

impl Entry {
    pub(super) fn begin(role: Role, activity: Activity) -> Self {
        Self { role, evictable: Some((activity, Instant::now() + activity.grace())) }
    }

    pub(super) const fn busy(role: Role) -> Self {
        Self { role, evictable: None }
    }
}

/// What the table needs to evict a connection.
#[derive(Clone, Debug)]
pub(super) struct Handle {
    pub(super) id: u64,
    /// The earliest time at which the client can have connected.
    pub(super) connected_at: Instant,
    pub(super) is_evicted: watch::Sender<bool>,
}

#[derive(Default, Debug)]
pub(super) struct Table {
    /// The number of connections, indexed by [`Role`].
    counts: [usize; 4],
    pub(super) next_id: u64,
    /// The connections that wait for their peers, indexed by [`Role`] and then by [`Activity`].
    evictable: [[BTreeMap<Position, Handle>; 3]; 4],
    /// When the listener's accept queue was last empty.
    pub(super) queue_empty_at: Option<Instant>,
    /// A moving average, since then, of the time from a connection's admission to its first request.
    pub(super) first_request_delay: Duration,
    /// The connection that has been told to close.
    evicting: Option<u64>,
    /// Whether a connection is waiting for a slot.
    pub(super) is_contended: bool,
}

impl Table {
    pub(super) fn used(&self) -> usize {
        self.counts.iter().sum()
    }

    const fn count(&self, role: Role) -> usize {
        self.counts[role as usize]
    }

    pub(super) const fn not_waiting(&self) -> usize {
        self.others() + self.count(Role::Holder)
    }

    /// Returns the number of connections that neither wait for a lock nor belong to a holder.
    const fn others(&self) -> usize {
        self.count(Role::New) + self.count(Role::Used)
    }

    /// Returns the number of connections that waiting requests must leave to others. They are admitted even without
    /// free memory, which locks can use up after the waiters were admitted.
    pub(super) fn spare(&self) -> usize {
        MIN_SPARE.max(self.count(Role::Waiter) / WAITING_PER_SPARE)
    }

    pub(super) fn admits_without_memory(&self, is_exhausted: bool) -> bool {
        (self.used() < MemoryGate::ALWAYS_ADMITTED && !is_exhausted) || self.not_waiting() < self.spare()
    }

    /// Returns whether another request may wait without free memory. It must leave the spare connections, and those
    /// that holders may keep beside them.
    pub(super) fn has_connection_for_waiter(&self) -> bool {
        // These connections may have been admitted without memory, so they cannot all stay.
        if self.used() <= MemoryGate::ALWAYS_ADMITTED {
            return self.count(Role::Waiter) < MIN_WAITERS;
        }
        let holders = self.count(Role::Holder).min(HOLDERS_PER_OTHER * self.spare());
        self.not_waiting() > self.spare() + holders
    }

    pub(super) const fn protects_holders(&self) -> bool {
        self.count(Role::Holder) < HOLDERS_PER_OTHER * self.others()
    }

    /// Tells one connection to close, unless one is closing. If all are in their grace periods, returns when the
    /// first of those ends.
    pub(super) fn evict(&mut self, now: Instant, is_at_limit: bool) -> Option<Instant> {
        if self.evicting.is_some() {
            return None;
        }
        let last: &[Role] = if self.protects_holders() { &[] } else { &[Role::Holder] };
        let mut retry_at = None;
        for roles in [&[Role::New, Role::Used, Role::Waiter], last] {
            for activity in [Activity::Closing, Activity::Idle, Activity::Receiving] {
                let oldest = roles.iter().filter_map(|&role| self.oldest(role, activity, is_at_limit));
                let Some((at, handle)) = oldest.min_by_key(|&(at, handle)| (at, handle.id)) else { continue };
                if at <= now {
                    handle.is_evicted.send_replace(true);
                    self.evicting = Some(handle.id);
                    if activity != Activity::Closing {
                        // Silent connections add nothing to the average, and must not profit from it for long.
                        self.first_request_delay -= self.first_request_delay / 256;
                    }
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
            // When a burst keeps either side's CPU busy, every client is slow, and closing them would free nothing.
            let at = at + (2 * self.first_request_delay).min(FIRST_REQUEST_GRACE);
            return Some((at.max(handle.connected_at + FIRST_REQUEST_GRACE), handle));
        }
        Some((at, handle))
    }

    pub(super) fn insert(&mut self, handle: &Handle, Entry { role, evictable }: Entry) {
        self.counts[role as usize] += 1;
        if let Some((activity, at)) = evictable {
            self.evictable[role as usize][activity as usize].insert((at, handle.id), handle.clone());
        }
    }

    /// Removes a connection's entry, and cancels its eviction.
    pub(super) fn remove(&mut self, handle: &Handle, Entry { role, evictable }: Entry) {
        self.counts[role as usize] -= 1;
        if let Some((activity, at)) = evictable {
            self.evictable[role as usize][activity as usize].remove(&(at, handle.id));
        }
        if self.evicting == Some(handle.id) {
            self.evicting = None;
            handle.is_evicted.send_replace(false);
        }
    }
}
