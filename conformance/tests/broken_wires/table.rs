//! A minimal lock table for key sets.

use std::time::{Duration, Instant};

use crate::fault::Fault;

/// The connection id of a hold whose connection has closed.
const DISCONNECTED: usize = 0;

/// An acquire of one or more keys.
#[derive(Clone)]
pub(crate) struct Acquire {
    pub(crate) connection: usize,
    /// The request id or owner to echo in the reply.
    pub(crate) id: u64,
    /// Whether an acquire with the same id and keys is a repeat of this one, as in T2.
    pub(crate) is_idempotent: bool,
    pub(crate) keys: Vec<Vec<u8>>,
    pub(crate) lease: Duration,
    /// The wait deadline, or `None` to wait indefinitely.
    pub(crate) until: Option<Instant>,
}

struct Hold {
    acquire: Acquire,
    token: u64,
    until: Instant,
}

/// The result of a release.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Released {
    Yes,
    NotHeld,
    OtherKeys,
}

pub(crate) struct Table {
    fault: Option<Fault>,
    holds: Vec<Hold>,
    queue: Vec<Acquire>,
    last_token: u64,
}

impl Table {
    pub(crate) const fn new(fault: Option<Fault>) -> Self {
        Self { fault, holds: Vec::new(), queue: Vec::new(), last_token: 1000 }
    }

    /// Queues an acquire. If it is a repeat, may return the copy that must get `B`.
    pub(crate) fn acquire(&mut self, acquire: Acquire) -> Option<Acquire> {
        let is_same = |other: &Acquire| {
            acquire.is_idempotent
                && other.is_idempotent
                && (other.id, &other.keys) == (acquire.id, &acquire.keys)
        };
        if self.fault == Some(Fault::ForgetsOwners) {
            self.queue.push(acquire);
            return None;
        }
        if let Some(queued) = self.queue.iter_mut().find(|other| is_same(other)) {
            return Some(std::mem::replace(queued, acquire));
        }
        match self.holds.iter().position(|hold| is_same(&hold.acquire)) {
            Some(at)
                if ![DISCONNECTED, acquire.connection].contains(&self.holds[at].acquire.connection)
                    && self.fault != Some(Fault::RepeatStealsHold) =>
            {
                return Some(acquire);
            }
            Some(at) => {
                self.holds.remove(at);
                self.queue.insert(0, acquire);
            }
            None => self.queue.push(acquire),
        }
        None
    }

    pub(crate) fn release(&mut self, token: u64, keys: &[Vec<u8>]) -> Released {
        let Some(at) = self.holds.iter().position(|hold| hold.token == token) else {
            return Released::NotHeld;
        };
        if self.holds[at].acquire.keys != keys {
            let has_some = self.holds[at].acquire.keys.iter().any(|key| keys.contains(key));
            if self.fault != Some(Fault::ReleasesParts) || !has_some {
                return Released::OtherKeys;
            }
            self.holds[at].acquire.keys.retain(|key| !keys.contains(key));
            return Released::Yes;
        }
        self.holds.remove(at);
        Released::Yes
    }

    pub(crate) fn leave(&mut self, connection: usize) {
        self.queue.retain(|waiter| waiter.connection != connection);
        let left = self.holds.iter_mut().filter(|hold| hold.acquire.connection == connection);
        left.for_each(|hold| hold.acquire.connection = DISCONNECTED);
    }

    /// Expires holds and serves the queue. Returns each completed acquire with its token, or `None` if it
    /// timed out.
    pub(crate) fn settle(&mut self, now: Instant) -> Vec<(Acquire, Option<u64>)> {
        if self.fault == Some(Fault::ExpiresPartsOfSets) {
            let is_expired = |hold: &&mut Hold| hold.until <= now;
            self.holds.iter_mut().filter(is_expired).for_each(|hold| _ = hold.acquire.keys.pop());
            self.holds.retain(|hold| hold.until > now || !hold.acquire.keys.is_empty());
            self.holds.iter_mut().filter(is_expired).for_each(|hold| hold.until += Duration::from_secs(60));
        } else {
            self.holds.retain(|hold| hold.until > now);
        }
        let mut taken: Vec<_> = self.holds.iter().flat_map(|hold| hold.acquire.keys.clone()).collect();
        let mut answers = Vec::new();
        for mut waiter in std::mem::take(&mut self.queue) {
            let is_taken = |key: &Vec<u8>| taken.contains(key);
            if self.fault == Some(Fault::GrantsPartsOfSets) && !waiter.keys.iter().all(is_taken) {
                waiter.keys.retain(|key| !is_taken(key));
            }
            if waiter.keys.iter().any(is_taken) {
                if self.fault != Some(Fault::NewcomersOvertake) {
                    taken.extend(waiter.keys.clone());
                }
                match waiter.until {
                    Some(until) if until <= now => answers.push((waiter, None)),
                    _ => self.queue.push(waiter),
                }
                continue;
            }
            taken.extend(waiter.keys.clone());
            self.last_token += 1;
            let token = self.last_token;
            self.holds.push(Hold { acquire: waiter.clone(), token, until: now + waiter.lease });
            answers.push((waiter, Some(token)));
        }
        answers
    }
}
