//! The process's count of the memory in use, and the gate that refuses new work while it is short (`AD-4`).
//!
//! The binaries' allocator feeds the count, and they install the gate if they have little memory. Resident size would
//! not do, because it does not fall.

mod request;

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicIsize, AtomicUsize};
use std::sync::{Mutex, OnceLock};
use std::time::{Duration, Instant};

use ticketing_proto::lock::{MemoryGate, Work};
use tracing::warn;

pub use self::request::RequestMemory;
use super::stream::lock;

/// How long the gate stays closed once the use is below its upper mark. Checkpoints and retained capacity can keep
/// the use above the lower mark for ever.
const MAX_HYSTERESIS: Duration = Duration::from_secs(5);

static USED: AtomicIsize = AtomicIsize::new(0);
static GATE: OnceLock<Gate> = OnceLock::new();

/// Adds to the count.
#[inline]
pub fn count(bytes: isize) {
    if bytes != 0 {
        USED.fetch_add(bytes, Relaxed);
    }
}

fn used() -> usize {
    USED.load(Relaxed).max(0).cast_unsigned()
}

/// The bytes that a connection takes beyond the heap that it has allocated.
#[derive(Clone, Copy, Default, Debug)]
pub struct SocketCost {
    /// What it takes while it is idle. This is part of the count.
    pub idle: i16,
    /// What it can take in addition at any time. A new connection is refused unless that fits for all of them.
    pub headroom: i16,
    /// Further headroom that only limits HTTP connections, so that a pool of idle ones cannot keep other holders out.
    pub http_headroom: i16,
}

/// Counts a connection's cost until it is dropped.
#[derive(Debug)]
pub struct SocketMemory(SocketCost);

impl SocketMemory {
    /// Counts a connection to the lock protocol.
    #[must_use]
    pub fn tcp() -> Self {
        Self::new(|budget| budget.socket)
    }

    /// Counts an HTTP connection that has its buffers, or a [`Reservation`] for them.
    #[must_use]
    pub fn http() -> Self {
        Self::new(|budget| budget.http_socket)
    }

    /// Adjusts the cost of an [`http`](Self::http) connection whose request is waiting.
    #[must_use]
    pub fn http_waiter() -> Self {
        Self::new(|budget| budget.http_waiter)
    }

    /// Adjusts the cost of an [`http`](Self::http) connection with TLS that stays open after a request.
    #[must_use]
    pub fn http_tls() -> Self {
        Self::new(|budget| budget.http_tls)
    }

    fn new(select: impl FnOnce(&Budget) -> SocketCost) -> Self {
        let memory = Self(GATE.get().map_or_default(|gate| select(&gate.budget)));
        memory.count(1);
        memory
    }

    fn count(&self, sign: isize) {
        let Some(gate) = GATE.get() else { return };
        count(sign * isize::from(self.0.idle));
        gate.headroom.fetch_add(sign * isize::from(self.0.headroom), Relaxed);
        gate.http_headroom.fetch_add(sign * isize::from(self.0.http_headroom), Relaxed);
    }
}

impl Drop for SocketMemory {
    fn drop(&mut self) {
        self.count(-1);
    }
}

/// Counts memory that a connection has yet to allocate, until it is dropped.
///
/// It counts only towards the marks for connections, at the higher of which all work is refused. A burst of
/// connections would otherwise get the locks refused that it came for.
#[derive(Debug)]
pub struct Reservation(isize);

impl Reservation {
    /// Reserves `bytes`.
    #[must_use]
    pub fn new(bytes: isize) -> Self {
        Self::count(bytes);
        Self(bytes)
    }

    fn count(bytes: isize) {
        if let Some(gate) = GATE.get() {
            gate.reserved.fetch_add(bytes, Relaxed);
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        Self::count(-self.0);
    }
}

/// The memory that a server may use.
#[derive(Debug)]
pub struct Budget {
    /// The bytes for the heap and the sockets.
    pub bytes: usize,
    /// What a socket takes from them.
    pub socket: SocketCost,
    /// The same for HTTP, whose buffers take less memory than their size at first.
    pub http_socket: SocketCost,
    /// The change in that cost while the connection's request is waiting.
    pub http_waiter: SocketCost,
    /// The change in that cost for a TLS connection between requests.
    pub http_tls: SocketCost,
    /// How many times as much memory a checkpoint takes as on a standalone server.
    pub checkpoint_cost: usize,
    /// Describes the bound on the memory, for messages.
    pub cause: String,
    /// The kinds that have an explicit limit.
    pub exempt: Vec<Work>,
    /// Returns the allocator's free pages to the OS.
    pub trim: fn(),
}

impl Budget {
    /// Makes this the budget of the process, unless that has one, and returns the gate for its servers.
    #[must_use]
    pub fn install(self) -> MemoryGate {
        let gate = GATE.get_or_init(|| Gate::new(self));
        MemoryGate { has_room: Some(has_room), max_checkpoints_size: gate.max_checkpoints_size() }
    }
}

/// Returns whether the gate admits `work`.
#[must_use]
pub fn has_room(work: Work) -> bool {
    GATE.get().is_none_or(|gate| gate.has_room(work, used(), Instant::now))
}

/// Returns the bytes of the budget, if the process has little memory.
#[must_use]
pub fn budget() -> Option<usize> {
    GATE.get().map(|gate| gate.budget.bytes)
}

/// Returns whether more than half of the budget is in use, so that a longer Raft log or a copy of the state may not fit.
#[must_use]
pub fn is_half_used() -> bool {
    budget().is_some_and(|bytes| used() > bytes / 2)
}

/// Returns whether so little memory is left that even the first HTTP connections do not fit. Finished request ids
/// cannot be refused, and can take most of what locks leave.
#[must_use]
pub fn is_exhausted() -> bool {
    GATE.get().is_some_and(|gate| {
        used() + gate.reserved.load(Relaxed).cast_unsigned() >= gate.budget.bytes / 10 * 9
    })
}

/// Describes what the server refuses for lack of memory, if anything.
pub(super) fn shortage(checkpoints_size: usize) -> Option<String> {
    GATE.get()?.shortage(used(), checkpoints_size, Instant::now())
}

struct Gate {
    budget: Budget,
    closes_at: usize,
    opens_below: usize,
    /// This is above `closes_at`, so that holders can reconnect while locks fill the memory.
    connections_stop_at: usize,
    /// This is lower, so that HTTP connections alone never get locks or other connections refused at that mark.
    http_stops_at: usize,
    /// The sum of [`SocketCost::headroom`] over all connections.
    headroom: AtomicIsize,
    /// The sum of [`SocketCost::http_headroom`].
    http_headroom: AtomicIsize,
    /// The sum of [`RequestMemory`] over all connections.
    request_gaps: AtomicUsize,
    /// The sum of the [`Reservation`]s.
    reserved: AtomicIsize,
    is_closed: AtomicBool,
    /// When the use was last seen at the upper mark.
    full_at: Mutex<Option<Instant>>,
    /// When work was last refused.
    refused_at: Mutex<Option<Instant>>,
    /// The use at the last trim.
    trimmed_at: AtomicUsize,
}

impl Gate {
    const fn new(budget: Budget) -> Self {
        // The upper mark of `AD-1` is then safely above two thirds of the budget. The rest is for connections, and for
        // what cannot be refused: finished ids, replies and the save at shutdown.
        let limit = budget.bytes / 5 * 4;
        Self {
            closes_at: limit / 10 * 9,
            opens_below: limit / 4 * 3,
            connections_stop_at: budget.bytes / 20 * 17,
            http_stops_at: budget.bytes / 50 * 41,
            headroom: AtomicIsize::new(0),
            http_headroom: AtomicIsize::new(0),
            request_gaps: AtomicUsize::new(0),
            reserved: AtomicIsize::new(0),
            is_closed: AtomicBool::new(false),
            full_at: Mutex::new(None),
            refused_at: Mutex::new(None),
            trimmed_at: AtomicUsize::new(0),
            budget,
        }
    }

    /// Checkpoints may take half of the budget. A standalone server's store has a second copy.
    fn max_checkpoints_size(&self) -> usize {
        if self.budget.exempt.contains(&Work::Checkpoint) {
            return usize::MAX;
        }
        self.budget.bytes / 4 / self.budget.checkpoint_cost
    }

    fn has_room(&self, work: Work, used: usize, now: impl Fn() -> Instant) -> bool {
        // The count omits free memory, but sockets and other threads cannot use that while the allocator keeps it.
        if used.abs_diff(self.trimmed_at.load(Relaxed)) > self.budget.bytes / 16 {
            self.trimmed_at.store(used, Relaxed);
            (self.budget.trim)();
        }
        if used >= self.closes_at || self.is_closed.load(Relaxed) {
            self.update(used, now());
        }
        let is_refused = self.refuses(work, used);
        if is_refused {
            self.log_refusal(used, now());
        }
        !is_refused
    }

    /// Warns at the first refusal of a shortage.
    #[cold]
    fn log_refusal(&self, used: usize, now: Instant) {
        let previous = lock(&self.refused_at).replace(now);
        if previous.is_none_or(|at| now >= at + MAX_HYSTERESIS)
            && let Some(shortage) = self.describe(used)
        {
            warn!("{shortage}; reduce the load, or add memory and restart the server");
        }
    }

    #[cold]
    fn update(&self, used: usize, now: Instant) {
        let mut full_at = lock(&self.full_at);
        let was_full = full_at.is_some_and(|at| now < at + MAX_HYSTERESIS);
        if used >= self.closes_at {
            *full_at = Some(now);
            self.is_closed.store(true, Relaxed);
            if !was_full {
                // The last warning may have named only connections.
                *lock(&self.refused_at) = None;
            }
        } else if used < self.opens_below || !was_full {
            self.is_closed.store(false, Relaxed);
        }
    }

    fn refuses(&self, work: Work, used: usize) -> bool {
        let sum = |counter: &AtomicIsize| counter.load(Relaxed).cast_unsigned();
        let promised = used + sum(&self.reserved);
        match work {
            _ if self.budget.exempt.contains(&work) => false,
            _ if promised >= self.connections_stop_at => true,
            Work::Connection => promised + sum(&self.headroom) > self.budget.bytes,
            Work::HttpConnection => {
                let headroom =
                    sum(&self.headroom) + sum(&self.http_headroom) + self.request_gaps.load(Relaxed);
                promised >= self.http_stops_at || promised + headroom > self.budget.bytes
            }
            _ => self.is_closed.load(Relaxed),
        }
    }

    fn shortage(&self, used: usize, checkpoints_size: usize, now: Instant) -> Option<String> {
        self.update(used, now);
        let is_full = checkpoints_size >= self.max_checkpoints_size();
        let cause = &self.budget.cause;
        self.describe(used).or_else(|| {
            is_full.then(|| format!("checkpoints take half of the memory ({cause}), so new ones are refused"))
        })
    }

    fn describe(&self, used: usize) -> Option<String> {
        let kinds = [
            (Work::Lock, "locks"),
            (Work::Waiter, "waiters"),
            (Work::Watcher, "watchers"),
            (Work::Checkpoint, "checkpoints"),
            if self.refuses(Work::Connection, used) {
                (Work::Connection, "connections")
            } else {
                (Work::HttpConnection, "HTTP connections")
            },
        ];
        let refused = kinds.into_iter().filter(|&(work, _)| self.refuses(work, used));
        let names = Vec::from_iter(refused.map(|(_, name)| name)).join(", ");
        let cause = &self.budget.cause;
        (!names.is_empty()).then(|| format!("memory is short ({cause}), so new work may be refused: {names}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gate(exempt: &[Work]) -> Gate {
        gate_of(1000, exempt)
    }

    pub(super) fn gate_of(bytes: usize, exempt: &[Work]) -> Gate {
        let cause = "the cap is 1 MiB".to_owned();
        Gate::new(Budget {
            bytes,
            socket: SocketCost::default(),
            http_socket: SocketCost::default(),
            http_waiter: SocketCost::default(),
            http_tls: SocketCost::default(),
            checkpoint_cost: 1,
            cause,
            exempt: exempt.to_vec(),
            trim: || {},
        })
    }

    #[test]
    fn closes_at_the_upper_mark_and_opens_below_the_lower() {
        let gate = gate(&[]);
        let now = Instant::now();
        let results = [719, 720, 600, 599, 719].map(|used| gate.has_room(Work::Lock, used, || now));
        assert_eq!(results, [true, false, false, true, true]);
    }

    #[test]
    fn memory_that_stays_between_the_marks_does_not_keep_the_gate_closed() {
        let gate = gate(&[]);
        let start = Instant::now();
        assert!(!gate.has_room(Work::Lock, 720, || start));
        assert!(!gate.has_room(Work::Lock, 720, || start + MAX_HYSTERESIS));
        assert!(!gate.has_room(Work::Lock, 650, || start + MAX_HYSTERESIS));
        assert_eq!(gate.shortage(650, 0, start + 2 * MAX_HYSTERESIS), None);
        assert!(gate.has_room(Work::Lock, 650, || start + 2 * MAX_HYSTERESIS));
    }

    #[test]
    fn connections_are_refused_last() {
        let gate = gate(&[]);
        for (work, mark) in [(Work::Connection, 850), (Work::HttpConnection, 820)] {
            assert_eq!(
                [mark - 1, mark, mark - 1].map(|used| gate.has_room(work, used, Instant::now)),
                [true, false, true]
            );
        }
    }

    #[test]
    fn connections_are_refused_if_their_headroom_would_exceed_the_budget() {
        let gate = gate(&[]);
        gate.headroom.store(400, Relaxed);
        for work in [Work::Connection, Work::HttpConnection] {
            assert_eq!([600, 601].map(|used| gate.has_room(work, used, Instant::now)), [true, false]);
        }
        assert!(gate.has_room(Work::Lock, 719, Instant::now), "the marks do not count headroom");
        assert!(gate.shortage(601, 0, Instant::now()).unwrap().ends_with("refused: connections"));
    }

    #[test]
    fn reservations_stop_http_connections_before_they_stop_locks() {
        let gate = gate(&[]);
        gate.reserved.store(600, Relaxed);
        for (work, mark) in [(Work::HttpConnection, 220), (Work::Lock, 250), (Work::Connection, 250)] {
            let results = [mark - 1, mark, mark - 1].map(|used| gate.has_room(work, used, Instant::now));
            assert_eq!(results, [true, false, true]);
        }
    }

    #[test]
    fn the_headroom_of_http_connections_does_not_keep_others_out() {
        let gate = gate(&[]);
        gate.http_headroom.store(400, Relaxed);
        assert_eq!(
            [600, 601].map(|used| gate.has_room(Work::HttpConnection, used, Instant::now)),
            [true, false]
        );
        assert!(gate.has_room(Work::Connection, 849, Instant::now));
    }

    #[test]
    fn refused_http_connections_are_reported_although_the_others_are_exempt() {
        let gate = gate(&[Work::Connection]);
        gate.headroom.store(400, Relaxed);
        assert!(gate.shortage(601, 0, Instant::now()).unwrap().ends_with("refused: HTTP connections"));
    }

    #[test]
    fn an_explicit_limit_exempts_only_its_kind() {
        let gate = gate(&[Work::Lock, Work::Checkpoint]);
        assert!(gate.has_room(Work::Lock, 2000, Instant::now));
        assert!(!gate.has_room(Work::Waiter, 2000, Instant::now));
        assert_eq!(
            gate.shortage(2000, 0, Instant::now()).unwrap(),
            "memory is short (the cap is 1 MiB), so new work may be refused: waiters, watchers, connections"
        );
        assert_eq!(gate.shortage(0, 2000, Instant::now()), None);
    }

    #[test]
    fn full_checkpoints_are_reported_while_the_gate_is_open() {
        let gate = gate(&[]);
        assert_eq!(gate.shortage(600, 249, Instant::now()), None);
        assert!(gate.shortage(600, 250, Instant::now()).unwrap().starts_with("checkpoints take half"));
    }
}
