//! Scenarios for the base protocols, in simulated time.

mod admin;
mod admission;
mod budget;
mod events;
mod extended;
mod persistence;
mod queue;
mod sets;
mod time;
mod tokens;

use alloc::vec::Vec;
use core::time::Duration;

use super::{
    Acquire, Change, Holds, Journal, Keys, Locks as _, Outcome, Release, Table, TableConfig, TokenRange,
};
use crate::id::{ConnectionId, Token};
use crate::key::KeyRef;
use crate::limits::{LeaseSecs, Limits};
use crate::lock::Backend as _;
use crate::time::Instant;

/// A replica that applies the journal.
#[derive(Debug)]
struct Replica(Holds);

impl Journal for Replica {
    fn append(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        let mut entry = Vec::new();
        write(&mut entry);
        self.0.apply_change(&Change::read(&mut &entry[..]).expect("the journal contains valid commands"));
    }
}

/// A table, its clock, and the last owner id used.
struct Fixture {
    table: Table<Replica>,
    now: Instant,
    owners: u64,
}

/// The result of an acquire.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Reply {
    Granted(Token),
    TimedOut,
    Busy,
    TakenOver,
    Queued,
}

impl Reply {
    fn of(outcome: Outcome) -> Self {
        match outcome {
            Outcome::Granted(grant) => Self::Granted(grant.token),
            Outcome::TimedOut => Self::TimedOut,
            Outcome::Busy => Self::Busy,
            Outcome::TakenOver => Self::TakenOver,
            other => panic!("not a result of an acquire: {other:?}"),
        }
    }
}

fn token(value: u64) -> Token {
    Token::new(value).expect("not 0")
}

fn key(text: &str) -> KeyRef<'_> {
    KeyRef::new(text.as_bytes()).expect("a legal key")
}

fn keys<'a>(names: &[&'a str]) -> Keys<'a> {
    Keys::set(names.iter().map(|name| key(name)).collect()).expect("they are in order")
}

const fn millis(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

impl Fixture {
    fn new() -> Self {
        Self::with_limits(Limits { acquires: u32::MAX, ..Limits::default() })
    }

    fn with_limits(limits: Limits) -> Self {
        Self::with(limits, 1, u64::MAX)
    }

    fn with(limits: Limits, next: u64, last: u64) -> Self {
        let tokens = TokenRange { next: token(next), last: token(last) };
        let now = Instant::from_origin(Duration::from_secs(1000));
        let replica = Replica(Holds::new(tokens.next, [7, 7]));
        let config = TableConfig { limits, tokens, hash_seed: [5, 6] };
        let table = Table::with_journal(now, config, replica);
        Self { table, now, owners: 0 }
    }

    /// Sends an acquire on a new connection, whose id equals the owner. Owners count from 1.
    fn acquire(&mut self, wait: u8, lease: u16, name: &str) -> Reply {
        self.acquire_from(self.owners + 1, wait, lease, name)
    }

    fn acquire_from(&mut self, connection: u64, wait: u8, lease: u16, name: &str) -> Reply {
        self.acquire_with(connection, Some(Duration::from_secs(wait.into())), lease, name)
    }

    /// Sends an acquire with any wait. `None` waits indefinitely.
    fn acquire_with(&mut self, connection: u64, wait: Option<Duration>, lease: u16, name: &str) -> Reply {
        self.owners += 1;
        let lease = LeaseSecs::new(lease).expect("a legal lease");
        let acquire = Acquire { connection: ConnectionId::new(connection), id: self.owners, wait, lease };
        let outcome = self.table.acquire(self.now, acquire, key(name));
        self.check_replica();
        if let Some(Outcome::Granted(grant)) = outcome {
            assert_eq!(grant.token.value(), self.table.journal().0.last_given());
        }
        outcome.map_or(Reply::Queued, Reply::of)
    }

    /// Sends an acquire for keys in ascending order.
    fn acquire_set(&mut self, connection: u64, wait: u8, lease: u16, names: &[&str]) -> Reply {
        self.owners += 1;
        let (wait, lease) = (Some(Duration::from_secs(wait.into())), LeaseSecs::new(lease).expect("not 0"));
        let acquire = Acquire { connection: ConnectionId::new(connection), id: self.owners, wait, lease };
        let outcome = self.table.acquire_set(self.now, acquire, &keys(names));
        self.check_replica();
        outcome.map_or(Reply::Queued, Reply::of)
    }

    /// Acquires a free key and returns the token.
    fn take(&mut self, lease: u16, name: &str) -> u64 {
        match self.acquire(0, lease, name) {
            Reply::Granted(token) => token.value(),
            other => panic!("{name} is free: {other:?}"),
        }
    }

    /// Queues an acquire and returns its owner.
    fn queue(&mut self, wait: u8, lease: u16, name: &str) -> u64 {
        assert_eq!(self.acquire(wait, lease, name), Reply::Queued);
        self.owners
    }

    /// Queues an acquire without a deadline and returns its owner.
    fn queue_indefinitely(&mut self, lease: u16, name: &str) -> u64 {
        assert_eq!(self.acquire_with(self.owners + 1, None, lease, name), Reply::Queued);
        self.owners
    }

    fn release(&mut self, token: u64, name: &str) -> bool {
        let release = Release { connection: ConnectionId::new(0), id: token, token };
        let outcome = self.table.release(self.now, release, key(name));
        self.check_replica();
        outcome == Some(Outcome::Released)
    }

    fn release_set(&mut self, token: u64, names: &[&str]) -> Outcome {
        let release = Release { connection: ConnectionId::new(0), id: token, token };
        let outcome = self.table.release_set(self.now, release, &keys(names));
        self.check_replica();
        outcome.expect("a table answers at once")
    }

    /// Checks that the replica has the same keys, apart from those that are only waited for.
    fn check_replica(&self) {
        let held = self.table.journal().0.len() as u64;
        assert!(held == self.keys() || held < self.keys() && self.waiters() > 0, "{held} of {}", self.keys());
    }

    fn disconnect(&mut self, connection: u64) -> usize {
        let mut left = 0;
        self.table.disconnect(self.now, ConnectionId::new(connection), |_| left += 1);
        left
    }

    /// Advances the clock without firing timers.
    fn sleep(&mut self, span: Duration) {
        self.now = self.now + span;
    }

    /// Advances the clock and fires each timer on time.
    fn pass(&mut self, span: Duration) {
        let end = self.now + span;
        let mut calls = 0;
        while let Some(timeout) = self.table.poll_timeout().filter(|&timeout| timeout <= end) {
            calls = if timeout <= self.now { calls + 1 } else { 0 };
            assert!(calls < 1000, "a timer is always due");
            self.now = self.now.max(timeout);
            self.table.handle_timeout(self.now);
        }
        self.now = end;
    }

    /// Fires all due timers.
    fn handle_timeouts(&mut self) {
        self.table.handle_timeout(self.now);
        self.pass(Duration::ZERO);
    }

    /// Takes the answers, each with its owner.
    fn answers(&mut self) -> Vec<(u64, Reply)> {
        core::iter::from_fn(|| self.table.poll_answer())
            .map(|answer| (answer.id, Reply::of(answer.outcome)))
            .collect()
    }

    /// Takes the only answer, which must be a grant to `owner`, and returns its token.
    fn granted(&mut self, owner: u64) -> u64 {
        match self.answers()[..] {
            [(asked, Reply::Granted(token))] if asked == owner => token.value(),
            ref other => panic!("owner {owner} is granted alone: {other:?}"),
        }
    }

    fn keys(&self) -> u64 {
        self.table.usage().keys.used
    }

    fn waiters(&self) -> u64 {
        self.table.usage().waiters.used
    }
}

fn later(now: Instant, secs: u8) -> Instant {
    now + Duration::from_secs(secs.into())
}
