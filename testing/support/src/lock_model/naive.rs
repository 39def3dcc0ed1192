//! A naive lock table that uses linear searches throughout.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use ticketing_proto::id::{ConnectionId, Token};
use ticketing_proto::key::Key;
use ticketing_proto::limits::Limits;
use ticketing_proto::lock::{Acquire, GateUsage, Outcome, TokenRange, Usage};
use ticketing_proto::time::Instant;

use super::reply::{Answer, Method, Reply};

#[derive(Debug)]
pub(crate) struct Naive {
    now: Instant,
    last_token: u64,
    last: u64,
    arrivals: u64,
    holds: Vec<Hold>,
    /// In queue order, which all keys share.
    waiters: Vec<Waiter>,
    /// Free keys whose queues have lost a waiter.
    unblocked: VecDeque<Key>,
    answers: VecDeque<Answer>,
    acquires: Gate,
    keys: Gate,
    waiting: Gate,
    waiters_per_key: usize,
    is_draining: bool,
    /// The open connections that have used `acquire_once`.
    retrying: BTreeSet<ConnectionId>,
}

#[derive(Clone, Debug)]
struct Hold {
    token: Token,
    keys: Vec<Key>,
    deadline: Instant,
    arrival: u64,
    /// The id of an `acquire_once` request.
    owner: Option<u64>,
    connection: ConnectionId,
}

#[derive(Clone, Debug)]
struct Waiter {
    request: Acquire,
    keys: Vec<Key>,
    method: Method,
    /// Whether the deadlines of other keys can affect this waiter.
    is_linked: bool,
    /// `None` waits indefinitely.
    deadline: Option<Instant>,
    arrival: u64,
}

#[derive(Debug)]
struct Gate(GateUsage);

impl Gate {
    fn new(limit: u32) -> Self {
        Self(GateUsage { used: 0, limit, is_closed: false })
    }

    fn change(&mut self, by: i64) {
        let gate = &mut self.0;
        gate.used = gate.used.checked_add_signed(by).expect("usages are not negative");
        if gate.used * 10 >= u64::from(gate.limit) * 9 {
            gate.is_closed = true;
        }
        if gate.used * 4 < u64::from(gate.limit) * 3 {
            gate.is_closed = false;
        }
    }

    fn is_tight_for(&self, count: u64) -> bool {
        count > 0 && (self.0.is_closed || (self.0.used + count) * 10 >= u64::from(self.0.limit) * 9)
    }

    fn has_room_for(&self, count: u64) -> bool {
        count == 0 || !self.0.is_closed && self.0.used + count <= u64::from(self.0.limit)
    }
}

impl Naive {
    pub(crate) fn new(now: Instant, limits: Limits, tokens: TokenRange) -> Self {
        Self {
            now,
            last_token: tokens.next.value() - 1,
            last: tokens.last.value(),
            arrivals: 0,
            holds: Vec::new(),
            waiters: Vec::new(),
            unblocked: VecDeque::new(),
            answers: VecDeque::new(),
            acquires: Gate::new(limits.acquires),
            keys: Gate::new(limits.keys),
            waiting: Gate::new(limits.waiters),
            waiters_per_key: limits.waiters_per_key as usize,
            is_draining: false,
            retrying: BTreeSet::new(),
        }
    }

    /// Returns the latest time seen.
    pub(crate) fn now(&self) -> Instant {
        self.now
    }

    pub(crate) fn acquire(&mut self, now: Instant, request: Acquire, keys: &[Key], method: Method) -> Reply {
        let now = self.begin(now);
        let was_closed = self.acquires.0.is_closed;
        self.acquires.change(1);
        if was_closed {
            return Reply::Busy;
        }
        keys.iter().for_each(|key| self.expire_if_due(now, key));
        if method == Method::Once {
            self.retrying.insert(request.connection);
            let is_own = |hold: &Hold| hold.owner == Some(request.id) && hold.keys == keys;
            if let Some(at) = self.holds.iter().position(is_own) {
                let over = self.holds[at].connection;
                let is_with_another = over != request.connection && self.retrying.contains(&over);
                if is_with_another || self.tokens_left() == 0 {
                    return Reply::Busy;
                }
                self.holds.remove(at);
                return Reply::Granted(self.grant(now, request, keys, method));
            }
            let is_same = |other: &Waiter| {
                (other.method, other.request.id, &other.keys[..]) == (method, request.id, keys)
            };
            if let Some(at) = self.waiters.iter().position(is_same) {
                return self.take_over(now, request, at);
            }
        }
        if keys.iter().any(|key| self.is_used(key)) {
            return self.enqueue(now, request, keys, method);
        }
        if !self.has_room(now, keys, false) || self.tokens_left() == 0 {
            return Reply::Busy;
        }
        Reply::Granted(self.grant(now, request, keys, method))
    }

    fn enqueue(&mut self, now: Instant, request: Acquire, keys: &[Key], method: Method) -> Reply {
        if request.wait == Some(Duration::ZERO) {
            return Reply::TimedOut;
        }
        let is_linked = method != Method::Single || self.hold_on(&keys[0]).is_none();
        if self.is_draining || !self.has_room(now, keys, true) || self.tokens_left() == 0 {
            return Reply::Busy;
        }
        let (keys, deadline, arrival) = (keys.to_vec(), request.wait.map(|wait| now + wait), self.arrive());
        let first_key = keys[0].clone();
        self.waiters.push(Waiter { request, keys, method, is_linked, deadline, arrival });
        self.waiting.change(1);
        self.recount();
        self.promote(now, &first_key);
        Reply::Queued
    }

    fn take_over(&mut self, now: Instant, request: Acquire, at: usize) -> Reply {
        let old = self.waiters[at].clone();
        if request.wait == Some(Duration::ZERO) {
            self.answer(&old, Reply::TakenOver);
            return Reply::TimedOut;
        }
        let (deadline, arrival) = (request.wait.map(|wait| now + wait), self.arrive());
        self.waiters[at] = Waiter { request, deadline, arrival, ..old.clone() };
        self.answers.push_back(Answer::new(old.request, old.method, &old.keys, Reply::TakenOver));
        Reply::Queued
    }

    /// Checks the admission limits. Overdue holds and waiters do not count.
    fn has_room(&mut self, now: Instant, keys: &[Key], is_to_wait: bool) -> bool {
        loop {
            let fresh = keys.iter().filter(|key| !self.is_used(key)).count() as u64;
            let is_full = keys.iter().any(|key| self.queue(key).count() >= self.waiters_per_key);
            let is_tight = self.keys.is_tight_for(fresh) || self.waiting.is_tight_for(is_to_wait.into());
            if !is_tight && !is_full || !self.process_first(now) {
                let may_wait = !is_to_wait || !self.waiting.0.is_closed && !is_full;
                return self.keys.has_room_for(fresh) && may_wait;
            }
        }
    }

    pub(crate) fn refuse(&mut self) {
        self.acquires.change(1);
    }

    pub(crate) fn release(&mut self, now: Instant, token: u64, keys: &[Key]) -> Outcome {
        let now = self.begin(now);
        keys.iter().for_each(|key| self.expire_if_due(now, key));
        let held = keys.iter().find_map(|key| self.hold_on(key).filter(|hold| hold.token.value() == token));
        let Some(hold) = held.cloned() else { return Outcome::NotHeld };
        if hold.keys != keys {
            return Outcome::OtherKeys;
        }
        keys.iter().for_each(|key| self.time_out_first(key, |deadline| deadline <= now));
        self.end(now, &hold);
        Outcome::Released
    }

    pub(crate) fn disconnect(&mut self, now: Instant, connection: ConnectionId) -> usize {
        self.advance_clock(now);
        self.retrying.remove(&connection);
        let of_it = self.waiters.iter().filter(|waiter| waiter.request.connection == connection);
        let mut leaving: Vec<Waiter> = of_it.cloned().collect();
        leaving.sort_by_key(|waiter| waiter.arrival);
        for waiter in &leaving {
            self.leave(waiter);
            self.acquires.change(-1);
        }
        leaving.len()
    }

    pub(crate) fn answered(&mut self, count: usize) {
        (0..count).for_each(|_| self.acquires.change(-1));
    }

    pub(crate) fn poll_answer(&mut self) -> Option<Answer> {
        self.answers.pop_front()
    }

    /// Returns the latest acceptable value of the real table's `poll_timeout`.
    pub(crate) fn latest_timeout(&self) -> Option<Instant> {
        if self.is_draining || !self.unblocked.is_empty() {
            return Some(self.now);
        }
        let waits = self.waiters.iter().filter_map(|waiter| waiter.deadline).min();
        let holds = self.holds.iter().map(|hold| hold.deadline).min();
        let watches = self.waiting.0.used > 0 || self.keys.0.is_closed;
        waits.into_iter().chain(holds.filter(|_| watches)).min()
    }

    /// Returns the earliest deadline of any hold or waiter.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.first().map(|(deadline, ..)| deadline)
    }

    pub(crate) fn handle_deadlines(&mut self, now: Instant) {
        let now = self.advance_clock(now);
        loop {
            if self.process_first(now) {
                continue;
            }
            if !self.is_draining {
                return;
            }
            let order = |waiter: &&Waiter| (waiter.deadline.is_none(), waiter.deadline, waiter.arrival);
            let first = self.waiters.iter().min_by_key(order).expect("someone waits").clone();
            self.answer(&first, Reply::Busy);
        }
    }

    pub(crate) fn extend_tokens(&mut self, last: Token) {
        self.last = self.last.max(last.value());
    }

    pub(crate) fn tokens_left(&self) -> u64 {
        self.last.saturating_sub(self.last_token)
    }

    pub(crate) fn usage(&self) -> Usage {
        Usage { acquires: self.acquires.0, keys: self.keys.0, waiters: self.waiting.0 }
    }

    /// Returns the token and all keys of the hold on `key`, even if it is overdue.
    pub(crate) fn held(&self, key: &Key) -> Option<(Token, Vec<Key>)> {
        self.hold_on(key).map(|hold| (hold.token, hold.keys.clone()))
    }

    fn hold_on(&self, key: &Key) -> Option<&Hold> {
        self.holds.iter().find(|hold| hold.keys.contains(key))
    }

    /// Returns the waiters for `key` in queue order.
    fn queue(&self, key: &Key) -> impl Iterator<Item = &Waiter> {
        self.waiters.iter().filter(move |waiter| waiter.keys.contains(key))
    }

    fn first_of(&self, key: &Key) -> Option<Waiter> {
        self.queue(key).next().cloned()
    }

    fn is_used(&self, key: &Key) -> bool {
        self.hold_on(key).is_some() || self.first_of(key).is_some()
    }

    fn advance_clock(&mut self, now: Instant) -> Instant {
        self.now = self.now.max(now);
        self.now
    }

    /// Advances the clock. While a linked waiter exists, also processes all due deadlines.
    fn begin(&mut self, now: Instant) -> Instant {
        let now = self.advance_clock(now);
        if self.waiters.iter().any(|waiter| waiter.is_linked) {
            while self.process_first(now) {}
        }
        now
    }

    fn arrive(&mut self) -> u64 {
        self.arrivals += 1;
        self.arrivals
    }

    /// Processes the due deadlines of `key`, which precede a request for it.
    fn expire_if_due(&mut self, now: Instant, key: &Key) {
        let Some(hold) = self.hold_on(key).filter(|hold| hold.deadline <= now).cloned() else { return };
        self.time_out_first(key, |deadline| deadline < hold.deadline);
        self.expire(now, &hold);
    }

    fn expire(&mut self, now: Instant, hold: &Hold) {
        if hold.keys.len() > 1 {
            hold.keys.iter().for_each(|key| self.time_out_first(key, |deadline| deadline < hold.deadline));
        }
        self.end(now, hold);
    }

    fn time_out_first(&mut self, key: &Key, is_due: impl Fn(Instant) -> bool) {
        while let Some(first) = self.first_of(key).filter(|first| first.deadline.is_some_and(&is_due)) {
            self.answer(&first, Reply::TimedOut);
        }
    }

    /// Returns the earliest deadline, its kind and its arrival. On a tie, an expiry (0) precedes a timeout
    /// (1), as `OP-6` requires.
    fn first(&self) -> Option<(Instant, u8, u64)> {
        let expiries = self.holds.iter().map(|hold| (hold.deadline, 0, hold.arrival));
        let timeouts = self.waiters.iter().filter_map(|waiter| Some((waiter.deadline?, 1, waiter.arrival)));
        expiries.chain(timeouts).min()
    }

    fn process_first(&mut self, now: Instant) -> bool {
        if let Some(key) = self.unblocked.pop_front() {
            self.promote(now, &key);
            return true;
        }
        let Some((_, kind, arrival)) = self.first().filter(|&(deadline, ..)| deadline <= now) else {
            return false;
        };
        if kind == 0 {
            let hold = self.holds.iter().find(|hold| hold.arrival == arrival).unwrap().clone();
            self.expire(now, &hold);
        } else {
            let waiter = self.waiters.iter().find(|waiter| waiter.arrival == arrival).unwrap().clone();
            self.answer(&waiter, Reply::TimedOut);
        }
        true
    }

    fn end(&mut self, now: Instant, hold: &Hold) {
        self.holds.retain(|other| other.token != hold.token);
        hold.keys.iter().for_each(|key| self.promote(now, key));
        self.recount();
    }

    /// Offers a free key to the head of its queue.
    fn promote(&mut self, now: Instant, key: &Key) {
        if let Some(first) = self.first_of(key) {
            self.try_grant(now, &first);
        }
    }

    /// Grants a waiter its keys, if all are free and it is first in all their queues.
    fn try_grant(&mut self, now: Instant, waiter: &Waiter) {
        let is_first =
            |key: &Key| self.queue(key).next().is_some_and(|first| first.arrival == waiter.arrival);
        let is_grantable = waiter.keys.iter().all(|key| self.hold_on(key).is_none() && is_first(key));
        if is_grantable && self.tokens_left() > 0 {
            let token = self.grant(now, waiter.request, &waiter.keys, waiter.method);
            self.answer(waiter, Reply::Granted(token));
        }
    }

    fn grant(&mut self, now: Instant, request: Acquire, keys: &[Key], method: Method) -> Token {
        self.last_token += 1;
        let (token, arrival) = (Token::new(self.last_token).unwrap(), self.arrive());
        let (deadline, keys) = (now + request.lease.duration(), keys.to_vec());
        let owner = (method == Method::Once).then_some(request.id);
        let connection = request.connection;
        self.holds.push(Hold { token, keys, deadline, arrival, owner, connection });
        self.recount();
        token
    }

    fn answer(&mut self, waiter: &Waiter, reply: Reply) {
        self.leave(waiter);
        self.answers.push_back(Answer::new(waiter.request, waiter.method, &waiter.keys, reply));
    }

    fn leave(&mut self, waiter: &Waiter) {
        self.waiters.retain(|other| other.arrival != waiter.arrival);
        self.waiting.change(-1);
        self.recount();
        if !self.is_draining {
            let is_left = |key: &&Key| self.hold_on(key).is_none() && self.is_used(key);
            let left: Vec<Key> = waiter.keys.iter().filter(is_left).cloned().collect();
            self.unblocked.extend(left);
        }
    }

    /// Updates the number of keys that are held or waited for.
    fn recount(&mut self) {
        let held = self.holds.iter().flat_map(|hold| &hold.keys);
        let used: BTreeSet<&Key> = held.chain(self.waiters.iter().flat_map(|waiter| &waiter.keys)).collect();
        let change = used.len() as i64 - self.keys.0.used as i64;
        if change != 0 {
            self.keys.change(change);
        }
        self.is_draining &= self.waiting.0.used > 0;
        self.is_draining |= self.tokens_left() == 0 && self.waiting.0.used > 0;
    }
}

pub const fn millis(millis: u64) -> Duration {
    Duration::from_millis(millis)
}
