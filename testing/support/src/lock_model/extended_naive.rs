//! A naive model of the extended protocol, with punctual timers and no admission limits.
//!
//! Keys are the bits of a byte. A hold is named by the ID of the acquire that it was granted to.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ticketing_proto::checkpoint::{Report, RunResult};
use ticketing_proto::lock::{Cancelled, Resumable, Status};

/// One less than the number of keys.
pub(crate) const MAX_CHECKPOINTS: u32 = 2;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Reply {
    Granted,
    /// Names the hold.
    Found(u64),
    /// The number, and the token that raised it or 0.
    Checkpoint(u64, u64),
    Job(Job),
    Other(Status),
}

/// A checkpoint, with 0 for anything absent.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct Job {
    pub(crate) number: u64,
    pub(crate) token: u64,
    pub(crate) time: u64,
    pub(crate) due: u64,
    pub(crate) last_success: u64,
    pub(crate) is_started: bool,
    pub(crate) failures: u32,
    /// The token and time of the latest failure.
    pub(crate) failure: (u64, u64),
}

impl Job {
    fn report(&mut self, token: u64, report: &Report) {
        let Report { ref result, number, time, due, .. } = *report;
        let is_own_start = self.is_started && (self.number, self.token) == (number, token);
        if number == 0 && self.due == 0 {
            self.due = due;
        }
        if number <= self.number && !is_own_start {
            return;
        }
        match result {
            RunResult::Success => {
                *self = Self { number, token, time, due, last_success: time, ..Self::default() }
            }
            RunResult::Start if !is_own_start => {
                if self.is_started && self.token != token {
                    self.failures += 1;
                    self.failure = (self.token, self.time);
                }
                *self = Self { number, token, time, due, is_started: true, ..*self }
            }
            RunResult::Failure(_) if self.failure.0 != token => {
                let due = if self.due > 0 { self.due } else { due };
                *self = Self {
                    due,
                    is_started: self.is_started && !is_own_start,
                    failures: self.failures + 1,
                    failure: (token, time),
                    ..*self
                };
            }
            _ => {}
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Waiter {
    pub(crate) id: u64,
    pub(crate) connection: u64,
    /// `None` in the base protocol.
    pub(crate) request: Option<u8>,
    pub(crate) attempt: u16,
    pub(crate) keys: u8,
    pub(crate) limit: u16,
    pub(crate) lease: Duration,
    /// `None` while the timeout is postponed.
    pub(crate) deadline: Option<Duration>,
    pub(crate) position: u64,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Hold {
    pub(crate) id: u64,
    pub(crate) request: Option<u8>,
    pub(crate) keys: u8,
    limit: u16,
    pub(crate) deadline: Duration,
    /// The deadline that the log implies.
    logged: Duration,
    is_resumed: bool,
    is_renewed: bool,
    is_inherited: bool,
}

#[derive(Default, Debug)]
pub(crate) struct Model {
    pub(crate) now: Duration,
    pub(crate) holds: Vec<Hold>,
    /// Sorted by position.
    pub(crate) waiters: Vec<Waiter>,
    pub(crate) replies: Vec<(u64, Reply)>,
    /// The finished requests that only the current node remembers.
    pub(crate) finished: BTreeSet<u8>,
    replicated: BTreeSet<u8>,
    pub(crate) checkpoints: BTreeMap<u8, Job>,
    reserved: u8,
    reserved_until: Option<Duration>,
}

impl Model {
    /// Returns the position if the acquire queues.
    pub(crate) fn acquire(&mut self, mut new: Waiter) -> Option<u64> {
        let is_blocked =
            new.keys & (self.reserved | self.awaited()) != 0 || !self.admits(new.keys, new.limit);
        if let Some(request) = new.request {
            let refusal = match (self.hold_of(request), self.waiter_of(request)) {
                (Some(at), _) if (self.holds[at].keys, self.holds[at].limit) == (new.keys, new.limit) => {
                    self.holds[at].is_resumed |= new.attempt > 0;
                    self.extend(at, new.lease);
                    self.replies.push((new.id, Reply::Found(self.holds[at].id)));
                    return None;
                }
                (Some(_), _) => Some(Status::Mismatch),
                (_, Some(at)) if (self.waiters[at].keys, self.waiters[at].limit) != (new.keys, new.limit) => {
                    Some(Status::Mismatch)
                }
                (_, Some(at)) if self.waiters[at].attempt > new.attempt => Some(Status::Superseded),
                (_, Some(at)) => {
                    new.position = self.remove(at, Status::Superseded).position;
                    None
                }
                _ if self.finished.contains(&request) || self.replicated.contains(&request) => {
                    self.replicate(new);
                    Some(Status::Finished)
                }
                _ => None,
            };
            if let Some(status) = refusal {
                self.replies.push((new.id, Reply::Other(status)));
                return None;
            }
        }
        let at = self.waiters.partition_point(|other| other.position <= new.position);
        self.waiters.insert(at, new);
        if is_blocked && new.deadline == Some(self.now) && !self.awaits_reservation(new.keys) {
            self.time_out(at);
            return None;
        }
        is_blocked.then_some(new.position)
    }

    pub(crate) fn renew(&mut self, request: u8, hold: u64, key: u8, lease: Duration) -> Status {
        let at = self.find(hold, key).filter(|&at| self.holds[at].request == Some(request));
        at.map(|at| self.extend(at, lease)).map_or(Status::NotHeld, |()| Status::Renewed)
    }

    pub(crate) fn advance_checkpoint(
        &mut self,
        request: u8,
        hold: u64,
        key: u8,
        (token, report): (u64, &Report),
    ) -> Reply {
        let hold = self.find(hold, key).map(|at| self.holds[at]).filter(|hold| hold.request == Some(request));
        match hold {
            None => Reply::Other(Status::NotHeld),
            Some(hold) if (hold.keys, hold.limit) != (key, 1) => Reply::Other(Status::NotExclusive),
            Some(_) => {
                self.raise(key, token, report).map_or(Reply::Other(Status::TooManyCheckpoints), Reply::Job)
            }
        }
    }

    /// Imports a number, or forgets the checkpoint if it is 0. Returns whether that is allowed.
    pub(crate) fn administer(&mut self, key: u8, number: u64) -> bool {
        let is_free = self.held() & key == 0;
        if is_free && number == 0 {
            self.checkpoints.remove(&key);
        }
        is_free
            && (number == 0 || self.raise(key, 0, &Report::new(RunResult::Success, number, 0, 0)).is_some())
    }

    /// Returns whether clearing is allowed.
    pub(crate) fn clear(&mut self, key: u8) -> bool {
        let is_free = self.held() & key == 0;
        let Some(job) = self.checkpoints.get_mut(&key) else { return true };
        if is_free {
            *job = Job { due: 0, is_started: false, failures: 0, failure: (0, 0), ..*job };
        }
        is_free
    }

    fn raise(&mut self, key: u8, token: u64, report: &Report) -> Option<Job> {
        if !self.checkpoints.contains_key(&key) && self.checkpoints.len() == MAX_CHECKPOINTS as usize {
            return None;
        }
        let stored = self.checkpoints.entry(key).or_default();
        stored.report(token, report);
        Some(*stored)
    }

    pub(crate) fn release(&mut self, hold: u64, key: u8) -> Status {
        self.find(hold, key).map(|at| self.end(at)).map_or(Status::NotHeld, |()| Status::Released)
    }

    pub(crate) fn cancel(&mut self, request: u8) -> Cancelled {
        self.replicated.insert(request);
        if let Some(at) = self.hold_of(request) {
            self.end(at);
            return Cancelled::Hold;
        }
        let Some(at) = self.waiter_of(request) else { return Cancelled::Nothing };
        self.remove(at, Status::Finished);
        Cancelled::Waiter
    }

    pub(crate) fn withdraw(&mut self, request: u8, connection: u64, id: u64) -> Cancelled {
        if self.hold_of(request).is_some_and(|at| self.holds[at].id == id) && self.revoke(id) {
            return Cancelled::Hold;
        }
        let is_named = |&at: &usize| (self.waiters[at].connection, self.waiters[at].id) == (connection, id);
        let Some(at) = self.waiter_of(request).filter(is_named) else { return Cancelled::Nothing };
        self.remove(at, Status::TimedOut);
        Cancelled::Waiter
    }

    pub(crate) fn revoke(&mut self, id: u64) -> bool {
        let count = self.holds.len();
        self.holds.retain(|hold| hold.id != id || hold.is_renewed || hold.is_inherited);
        self.holds.len() < count
    }

    pub(crate) fn change_leader(&mut self) {
        for hold in self.holds.iter_mut().filter(|hold| hold.request.is_some()) {
            (hold.deadline, hold.is_inherited) = (hold.logged, true);
        }
        let shared = self.holds.iter().filter(|hold| hold.limit > 1).fold(0, |keys, hold| keys | hold.keys);
        (self.reserved, self.reserved_until) = (shared, Some(self.now + Duration::from_secs(1)));
    }

    /// Processes all grants and deadlines up to `target`, each at its own time.
    pub(crate) fn advance(&mut self, target: Duration) {
        loop {
            self.grant();
            let expiries = self.holds.iter().enumerate().map(|(at, hold)| (hold.deadline, 1, hold.id, at));
            let waiters = self.waiters.iter().enumerate();
            let timeouts = waiters.filter_map(|(at, waiter)| Some((waiter.deadline?, 2, waiter.id, at)));
            let next =
                expiries.chain(timeouts).chain(self.reserved_until.map(|until| (until, 0, 0, 0))).min();
            let Some((time, kind, _, at)) = next.filter(|next| next.0 <= target) else { break };
            self.now = time;
            match kind {
                0 if self.reserved != 0 => self.reserved = 0,
                0 => match self.waiters.iter().position(|waiter| waiter.deadline.is_none()) {
                    Some(at) => self.time_out(at),
                    None => self.reserved_until = None,
                },
                1 => self.end(at),
                _ if self.awaits_reservation(self.waiters[at].keys) => self.waiters[at].deadline = None,
                _ => self.time_out(at),
            }
        }
        self.now = target;
    }

    /// Counts each key once for each of its holds, or once if it is only reserved or waited for (`SH-7`).
    pub(crate) fn used(&self) -> u32 {
        let kept = (self.reserved | self.awaited()) & !self.held();
        self.holds.iter().map(|hold| hold.keys.count_ones()).sum::<u32>() + kept.count_ones()
    }

    /// Returns the number of waiters for `key`, and the other keys that the first one still needs (`WA-1`).
    pub(crate) fn queue(&self, key: u8) -> (usize, u8) {
        let is_queued = |waiter: &Waiter| waiter.keys & key != 0;
        let needs = self.waiters.iter().position(is_queued).map_or(0, |at| {
            let taken = self.waiters[..at].iter().fold(self.held(), |keys, waiter| keys | waiter.keys);
            self.waiters[at].keys & taken & !key
        });
        (self.waiters.iter().filter(|waiter| is_queued(waiter)).count(), needs)
    }

    /// Grants every waiter that fits and has none ahead of it (`SH-2`).
    fn grant(&mut self) {
        let (mut closed, mut waiters) = (self.reserved, std::mem::take(&mut self.waiters));
        waiters.retain(|&Waiter { id, request, keys, limit, lease, attempt, .. }| {
            let is_blocked = closed & keys != 0 || !self.admits(keys, limit);
            if is_blocked {
                closed |= keys;
            } else {
                let (deadline, is_resumed) = (self.now + lease, attempt > 0);
                self.holds.push(Hold {
                    id,
                    request,
                    keys,
                    limit,
                    deadline,
                    logged: deadline,
                    is_resumed,
                    is_renewed: false,
                    is_inherited: false,
                });
                self.replies.push((id, Reply::Granted));
            }
            is_blocked
        });
        self.waiters = waiters;
    }

    fn admits(&self, keys: u8, limit: u16) -> bool {
        let holds = self.holds.iter().filter(|hold| hold.keys & keys != 0);
        holds.clone().count() < holds.map(|hold| hold.limit).fold(limit, u16::min).into()
    }

    fn awaited(&self) -> u8 {
        self.waiters.iter().fold(0, |keys, waiter| keys | waiter.keys)
    }

    fn extend(&mut self, at: usize, lease: Duration) {
        let hold = &mut self.holds[at];
        hold.deadline = hold.deadline.max(self.now + lease);
        hold.logged =
            self.now + Duration::from_secs((hold.deadline - self.now).as_millis().div_ceil(1000) as u64);
        hold.is_renewed = true;
    }

    fn end(&mut self, at: usize) {
        let hold = self.holds.remove(at);
        self.finished.extend(hold.request.filter(|_| hold.is_resumed || hold.is_inherited));
        if hold.is_inherited && self.reserved_until.is_some() {
            self.reserved |= hold.keys;
        }
    }

    fn time_out(&mut self, at: usize) {
        let waiter = self.remove(at, Status::TimedOut);
        self.finished.extend(waiter.request);
        self.replicate(waiter);
    }

    fn replicate(&mut self, copy: Waiter) {
        self.replicated.extend(copy.request.filter(|_| copy.attempt == Resumable::SHARED_ATTEMPT));
    }

    fn remove(&mut self, at: usize, status: Status) -> Waiter {
        self.replies.push((self.waiters[at].id, Reply::Other(status)));
        self.waiters.remove(at)
    }

    fn awaits_reservation(&self, keys: u8) -> bool {
        keys & self.reserved != 0 && [1, 2, 4].into_iter().all(|key| self.admits(keys & key, u16::MAX))
    }

    fn held(&self) -> u8 {
        self.holds.iter().fold(0, |keys, hold| keys | hold.keys)
    }

    fn find(&self, id: u64, key: u8) -> Option<usize> {
        self.holds.iter().position(|hold| hold.id == id && hold.keys & key != 0)
    }

    fn hold_of(&self, request: u8) -> Option<usize> {
        self.holds.iter().position(|hold| hold.request == Some(request))
    }

    fn waiter_of(&self, request: u8) -> Option<usize> {
        self.waiters.iter().position(|waiter| waiter.request == Some(request))
    }
}
