//! A minimal lock table with queues and admission limits.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use ticketing_conformance::server::Limits;

use crate::fault::Fault;

/// The duration of a mutant's race.
const RACE_WINDOW: Duration = Duration::from_millis(1);

/// A connection id.
pub(crate) type Id = usize;

#[derive(Clone)]
pub(crate) struct Acquire {
    pub(crate) connection: Id,
    pub(crate) owner: u64,
    /// The key to echo in the reply.
    pub(crate) key: Vec<u8>,
    /// The key used for comparisons.
    pub(crate) lock: Vec<u8>,
    pub(crate) wait: Duration,
    pub(crate) lease: Duration,
}

/// The reply to an acquire.
#[derive(Clone)]
pub(crate) enum Answer {
    Acquired(u64),
    TimedOut,
    Busy,
}

#[derive(Clone)]
struct Hold {
    token: u64,
    owner: u64,
    connection: Id,
    since: Instant,
    deadline: Instant,
    /// The hold was released, and a new acquire may take it ahead of the queue.
    can_be_overtaken: bool,
    queue: VecDeque<Waiter>,
}

#[derive(Clone)]
struct Waiter {
    acquire: Acquire,
    since: Instant,
    deadline: Instant,
    /// The waiter already got `T`, but the mutant kept it queued.
    is_answered: bool,
}

/// An admission limit that closes at 90% and reopens below 75%.
#[derive(Clone, Default)]
struct Gate {
    is_closed: bool,
}

impl Gate {
    fn update(&mut self, usage: usize, limit: Option<u32>, fault: Option<Fault>) -> bool {
        let Some(limit) = limit.map(|limit| limit as usize) else { return false };
        if fault == Some(Fault::NoGateBeforeLimit) {
            return usage >= limit;
        }
        if usage * 10 >= limit * 9 {
            self.is_closed = true;
        } else if fault == Some(Fault::NoHysteresis)
            || (usage * 4 < limit * 3 && (fault != Some(Fault::GateStaysClosed) || usage == 0))
        {
            self.is_closed = false;
        }
        self.is_closed
    }
}

#[derive(Clone)]
pub(crate) struct Table {
    fault: Option<Fault>,
    limits: Limits,
    holds: BTreeMap<Vec<u8>, Hold>,
    next_token: u64,
    tokens_of_keys: BTreeMap<Vec<u8>, u64>,
    /// Deadlines of released holds that the mutant failed to cancel.
    stale_deadlines: Vec<(Instant, Vec<u8>)>,
    grants: u64,
    /// The most recently released hold, and its key.
    released: Option<(Vec<u8>, Hold)>,
    waiters: usize,
    keys_gate: Gate,
    waiters_gate: Gate,
    acquires_gate: Gate,
    answers: Vec<(Acquire, Answer)>,
}

impl Table {
    pub(crate) fn new(fault: Option<Fault>, limits: Limits) -> Self {
        Self {
            fault,
            limits,
            holds: BTreeMap::new(),
            next_token: 1 << 40,
            tokens_of_keys: BTreeMap::new(),
            stale_deadlines: Vec::new(),
            grants: 0,
            released: None,
            waiters: 0,
            keys_gate: Gate::default(),
            waiters_gate: Gate::default(),
            acquires_gate: Gate::default(),
            answers: Vec::new(),
        }
    }

    /// Returns the table that the next leader inherits. Waiters do not survive a failover.
    pub(crate) fn after_failover(mut self) -> Self {
        if self.fault == Some(Fault::ForgetsRelease) {
            self.holds.extend(self.released.take());
        }
        self.holds.values_mut().for_each(|hold| hold.queue.clear());
        self.answers.clear();
        self.waiters = 0;
        match self.fault {
            Some(Fault::ForgetsHolds) => self.holds.clear(),
            Some(Fault::ResetsTokens) => self.next_token = 1,
            Some(Fault::ReissuesReleasedTokens) => {
                self.next_token = self.holds.values().map(|hold| hold.token).max().unwrap_or(1 << 40);
            }
            Some(Fault::ShortensLeases) => {
                let latest = Instant::now() + Duration::from_secs(3);
                self.holds.values_mut().for_each(|hold| hold.deadline = hold.deadline.min(latest));
            }
            _ => {}
        }
        self
    }

    /// Removes and returns the pending replies.
    pub(crate) fn take_answers(&mut self) -> Vec<(Acquire, Answer)> {
        std::mem::take(&mut self.answers)
    }

    /// Executes an acquire. `in_flight` is the number of acquires already pending on its connection.
    pub(crate) fn acquire(&mut self, now: Instant, acquire: Acquire, in_flight: usize) {
        self.expire(now, Some(&acquire.lock));
        let answer = self.try_acquire(now, &acquire, in_flight);
        if let Some(answer) = answer {
            self.answers.push((acquire, answer));
            return;
        }
        let wait = match self.fault {
            Some(Fault::TimesOutEarly) => acquire.wait.saturating_sub(Duration::from_millis(1500)),
            Some(Fault::Wait0Queues) => acquire.wait.max(Duration::from_secs(2)),
            _ => acquire.wait,
        };
        if let Some(hold) = self.holds.get_mut(&acquire.lock) {
            let is_duplicate = |waiter: &Waiter| match self.fault {
                Some(Fault::DistinguishesWaitersBy(mask)) => {
                    waiter.acquire.connection == acquire.connection
                        && waiter.acquire.owner & mask == acquire.owner & mask
                }
                _ => false,
            };
            if hold.queue.iter().any(is_duplicate) {
                return;
            }
            hold.queue.push_back(Waiter { acquire, since: now, deadline: now + wait, is_answered: false });
            self.waiters += 1;
        }
        self.update_gates();
    }

    fn try_acquire(&mut self, now: Instant, acquire: &Acquire, in_flight: usize) -> Option<Answer> {
        let is_full = self.limits.per_connection.is_some_and(|limit| in_flight >= limit as usize);
        if is_full && self.fault != Some(Fault::NoLimitPerConnection) {
            return Some(Answer::Busy);
        }
        let [keys, waiters, acquires] = self.update_gates();
        if acquires {
            return Some(Answer::Busy);
        }
        let Some(hold) = self.holds.get_mut(&acquire.lock) else {
            if keys {
                return Some(Answer::Busy);
            }
            let token = self.hold(acquire, now);
            let is_denied = self.fault == Some(Fault::HoldsAfterBusy) && self.grants.is_multiple_of(100);
            return Some(if is_denied { Answer::Busy } else { Answer::Acquired(token) });
        };
        let is_rival = hold.connection != acquire.connection;
        let seems_free = match self.fault {
            Some(Fault::GrantsSimultaneously) => is_rival && now - hold.since < RACE_WINDOW,
            Some(Fault::HandsOverLate) => is_rival && hold.can_be_overtaken,
            _ => hold.can_be_overtaken,
        };
        if seems_free {
            let token = self.hold(acquire, now);
            return Some(Answer::Acquired(token));
        }
        if hold.owner == acquire.owner {
            match self.fault {
                Some(Fault::SameOwnerSameToken) => return Some(Answer::Acquired(hold.token)),
                Some(Fault::RenewsForOwner) => hold.deadline = now + acquire.lease,
                _ => {}
            }
        }
        if acquire.wait.is_zero() && self.fault != Some(Fault::Wait0Queues) {
            return Some(Answer::TimedOut);
        }
        let extra = usize::from(self.fault == Some(Fault::OneWaiterTooMany));
        let is_queue_full =
            self.limits.per_key.is_some_and(|limit| hold.queue.len() >= limit as usize + extra);
        (waiters || is_queue_full).then_some(Answer::Busy)
    }

    /// Updates the gates for keys, waiters and acquires, and returns whether each is closed.
    fn update_gates(&mut self) -> [bool; 3] {
        let Limits { keys, waiters, in_flight, .. } = self.limits;
        [
            self.keys_gate.update(self.holds.len(), keys, self.fault),
            self.waiters_gate.update(self.waiters, waiters, self.fault),
            self.acquires_gate.update(self.waiters, in_flight, self.fault),
        ]
    }

    fn hold(&mut self, acquire: &Acquire, lease_from: Instant) -> u64 {
        let token = self.token(&acquire.lock);
        let early = match self.fault {
            Some(Fault::ExpiresEarly) => {
                (acquire.lease / 4).clamp(Duration::from_millis(500), Duration::from_millis(1500))
            }
            _ => Duration::ZERO,
        };
        let deadline = lease_from + acquire.lease - early;
        let queue = match self.holds.remove(&acquire.lock) {
            Some(hold) => hold.queue,
            None => VecDeque::new(),
        };
        let hold = Hold {
            token,
            owner: acquire.owner,
            connection: acquire.connection,
            since: lease_from,
            deadline,
            can_be_overtaken: false,
            queue,
        };
        self.holds.insert(acquire.lock.clone(), hold);
        self.update_gates();
        token
    }

    fn token(&mut self, key: &[u8]) -> u64 {
        self.grants += 1;
        if self.fault == Some(Fault::RepeatsTokens) && self.grants.is_multiple_of(1024) {
            return self.next_token;
        }
        let counter = match self.fault {
            Some(Fault::TokensPerKey) => self.tokens_of_keys.entry(key.to_vec()).or_insert(1 << 40),
            _ => &mut self.next_token,
        };
        *counter += 1;
        // Skip tokens that contain an LF, so that unrelated cases still pass.
        while self.fault == Some(Fault::LineFeedInHeader) && counter.to_be_bytes().contains(&b'\n') {
            *counter += 1;
        }
        *counter
    }

    /// Releases the hold if `token` matches, and returns whether it did.
    pub(crate) fn release(&mut self, now: Instant, connection: Id, token: u64, key: &[u8]) -> bool {
        self.expire(now, Some(key));
        let Some(hold) = self.holds.get_mut(key) else {
            return self.fault == Some(Fault::ReleasesTwice) && token > 1 << 40;
        };
        let is_allowed = match self.fault {
            Some(Fault::ReleasesWithoutToken) => true,
            Some(Fault::ReleasesOnlyForHolder) => hold.token == token && hold.connection == connection,
            Some(Fault::ComparesTokensBy(mask)) => hold.token & mask == token & mask,
            _ => hold.token == token,
        };
        if !is_allowed {
            return false;
        }
        if self.fault == Some(Fault::KeepsStaleDeadlines) {
            self.stale_deadlines.push((hold.deadline, key.to_vec()));
        }
        self.released = Some((key.to_vec(), hold.clone()));
        let gap = match self.fault {
            Some(Fault::LetsOthersOvertake) => Some(Duration::from_millis(20)),
            Some(Fault::HandsOverLate) => Some(RACE_WINDOW),
            _ => None,
        };
        match gap.filter(|_| !hold.queue.is_empty()) {
            Some(gap) => {
                hold.can_be_overtaken = true;
                hold.deadline = now + gap;
            }
            None => self.end_hold(now, key),
        }
        true
    }

    /// Ends a hold and grants the key to the next waiter, if any.
    fn end_hold(&mut self, now: Instant, key: &[u8]) {
        let Some(hold) = self.holds.get_mut(key) else { return };
        let next = match self.fault {
            Some(Fault::ServesLastFirst) => hold.queue.pop_back(),
            _ => hold.queue.pop_front(),
        };
        let Some(Waiter { acquire, since, .. }) = next else {
            self.holds.remove(key);
            self.update_gates();
            return;
        };
        self.waiters -= 1;
        let lease_from = if self.fault == Some(Fault::LeaseFromRequest) { since } else { now };
        let token = self.hold(&acquire, lease_from);
        self.answers.push((acquire, Answer::Acquired(token)));
    }

    /// Expires the leases and waits of one key, or of all keys if `key` is `None`.
    pub(crate) fn expire(&mut self, now: Instant, key: Option<&[u8]>) {
        let keys: Vec<_> = match key {
            Some(key) => self.holds.contains_key(key).then(|| key.to_vec()).into_iter().collect(),
            None => self.holds.keys().cloned().collect(),
        };
        for name in keys {
            self.expire_key(now, &name, key.is_some());
        }
        let (stale, rest): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.stale_deadlines).into_iter().partition(|(at, _)| *at <= now);
        self.stale_deadlines = rest;
        for (_, key) in stale {
            self.end_hold(now, &key);
        }
    }

    fn expire_key(&mut self, now: Instant, key: &[u8], is_touched: bool) {
        let fault = self.fault;
        let late = |hold: &Hold| match fault {
            Some(Fault::ExpiresLate) => Duration::from_secs(5),
            Some(Fault::ExpiresLateWithoutWaiters) if hold.queue.is_empty() => Duration::from_secs(5),
            Some(Fault::CountsExpiredKeys) if hold.queue.is_empty() && !is_touched => Duration::from_secs(8),
            _ => Duration::ZERO,
        };
        while self.holds.get(key).is_some_and(|hold| hold.deadline + late(hold) <= now) {
            self.end_hold(now, key);
        }
        let Some(hold) = self.holds.get_mut(key) else { return };
        let keeps = fault == Some(Fault::GrantsAfterTimeout);
        let mut left = VecDeque::new();
        for mut waiter in hold.queue.drain(..) {
            if waiter.deadline > now || waiter.is_answered {
                left.push_back(waiter);
            } else if keeps {
                self.answers.push((waiter.acquire.clone(), Answer::TimedOut));
                waiter.is_answered = true;
                left.push_back(waiter);
            } else {
                self.waiters -= 1;
                self.answers.push((waiter.acquire, Answer::TimedOut));
            }
        }
        hold.queue = left;
        self.update_gates();
    }

    /// Returns the earliest lease or wait deadline.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let waits = |hold: &Hold| {
            hold.queue.iter().filter(|waiter| !waiter.is_answered).map(|waiter| waiter.deadline).min()
        };
        let of_holds = self.holds.values().flat_map(|hold| [Some(hold.deadline), waits(hold)]).flatten();
        of_holds.chain(self.stale_deadlines.iter().map(|(at, _)| *at)).min()
    }

    /// Removes a closed connection's waiters and releases its undelivered grants.
    pub(crate) fn disconnect(&mut self, now: Instant, connection: Id, undelivered: &[(Vec<u8>, u64)]) {
        if self.fault != Some(Fault::KeepsClosedWaiters) {
            for hold in self.holds.values_mut() {
                let before = hold.queue.len();
                hold.queue.retain(|waiter| waiter.acquire.connection != connection);
                self.waiters -= before - hold.queue.len();
            }
        }
        for (key, token) in undelivered {
            if self.holds.get(key).is_some_and(|hold| hold.token == *token) {
                self.end_hold(now, key);
            }
        }
        if self.fault == Some(Fault::HoldsEndWithConnection) {
            let held: Vec<_> = self
                .holds
                .iter()
                .filter(|(_, hold)| hold.connection == connection)
                .map(|(key, _)| key.clone())
                .collect();
            for key in held {
                self.end_hold(now, &key);
            }
        }
        self.update_gates();
    }
}
