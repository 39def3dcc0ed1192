//! Scenarios for the extended protocol. `tests/lock_model.rs` covers random sequences.

mod admin;
mod checkpoints;
mod encoding;
mod failover;
mod finishing;
mod history;
mod memory;
mod renewal;
mod resume;

use alloc::vec::Vec;
use core::time::Duration;

use super::{key, keys, millis, token};
use crate::id::{ConnectionId, Position, RequestId, Token};
use crate::label::Label;
use crate::limits::{LeaseSecs, Limits};
use crate::lock::*;
use crate::time::Instant;

/// A backend and its clock. Each acquire uses the number of its request as its ID and its connection.
struct Node<L> {
    locks: L,
    now: Instant,
}

const fn secs(secs: u64) -> Duration {
    Duration::from_secs(secs)
}

fn lease(secs: u16) -> LeaseSecs {
    LeaseSecs::new(secs).unwrap()
}

fn id(number: u64) -> RequestId {
    RequestId::from_bytes(u128::from(number).to_be_bytes()).unwrap()
}

fn caller(number: u64) -> Caller<'static> {
    Caller::new(ConnectionId::new(number), number)
}

/// Returns a first copy with a 60 s wait and a 10 s lease.
fn copy<'a>(number: u64, names: &[&'a str]) -> Resumable<'a> {
    Resumable::new(id(number), keys(names), secs(60), lease(10))
}

fn config() -> TableConfig {
    let limits =
        Limits { acquires: u32::MAX, waiters: u32::MAX, waiters_per_key: u32::MAX, ..Limits::default() };
    TableConfig { limits, tokens: TokenRange { next: token(1), last: token(u64::MAX) }, hash_seed: [1, 2] }
}

fn standalone(config: TableConfig) -> Node<Table> {
    Node { locks: Table::new(Instant::ORIGIN, config), now: Instant::ORIGIN }
}

#[track_caller]
fn granted(status: Option<Status>) -> Grant {
    let Some(Status::Granted { grant, .. }) = status else { panic!("not granted: {status:?}") };
    grant
}

#[track_caller]
fn queued(status: Option<Status>) -> Position {
    let Some(Status::Queued(position)) = status else { panic!("not queued: {status:?}") };
    position
}

impl<L: Backend + LockAdmin> Node<L> {
    fn acquire(&mut self, copy: Resumable<'_>) -> Option<Status> {
        let number = u128::from_be_bytes(copy.request.expose()) as u64;
        self.locks.execute(self.now, caller(number), &Operation::Acquire(copy))
    }

    fn renew(&mut self, number: u64, token: u64, secs: u16, name: &str) -> Option<Status> {
        let renew = Operation::Renew { request: id(number), token, lease: lease(secs), key: key(name) };
        self.locks.execute(self.now, caller(number), &renew)
    }

    fn release(&mut self, token: u64, name: &str) -> Option<Status> {
        self.locks.execute(self.now, caller(0), &Operation::Release { token, key: key(name) })
    }

    fn cancel(&mut self, number: u64) -> Option<Status> {
        self.locks.execute(self.now, caller(number), &Operation::Cancel { request: id(number) })
    }

    fn pass(&mut self, span: Duration) {
        self.now = self.now + span;
        while let Some(timeout) = self.locks.poll_timeout().filter(|&timeout| timeout <= self.now) {
            self.locks.handle_timeout(timeout);
        }
    }

    fn hold(&self, name: &str) -> Option<HoldView> {
        self.locks.inspect(self.now, key(name), 0).map(|(hold, _)| hold)
    }

    fn statuses(&mut self) -> Vec<Status> {
        core::iter::from_fn(|| self.locks.poll_completion()).map(|completion| completion.status).collect()
    }
}
