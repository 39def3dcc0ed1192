//! The workload: schedules operations and tracks their outcomes.
//!
//! An operation consists of an acquire, a critical section and a release. It occupies a slot, and each
//! connection has `window` slots. In a closed loop, a slot starts its next operation as soon as the previous
//! one completes. This module is sans-IO: it consumes replies and the time, and produces bytes to send.

mod extended;

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use ticketing_proto::client::ProtocolError;
use ticketing_proto::client::less_drift;
use ticketing_proto::id::{Owner, Token};
use ticketing_proto::key::{Key, KeyRef};
use ticketing_proto::wire::{Acquire, Reason, Release, Reply, Request};
use ticketing_tokio::Instant;

use super::checker::{Checker, Grant, NO_GRANT, Violation};
use super::pace::Pace;
use super::plan::Plan;
use super::stats::{FailureKind, Stats};
use super::wire::{Answer, Wire};

/// The reason for closing a connection or ending the run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Stop {
    /// The server violated a safety guarantee.
    Violation(Violation),
    /// The server refused the secret.
    Auth,
    /// The server is unavailable or is not the leader. Contains the leader's address, if known.
    Redirected(Option<String>),
    /// The server violated the protocol.
    Protocol(String),
    /// The connection was lost for this reason.
    Lost(String),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    Free,
    /// The acquire was sent at this time.
    Acquiring(Instant),
    Holding,
    /// The release was queued at this time.
    Releasing(Instant),
}

/// Runs one operation at a time.
struct Slot {
    connection: u32,
    state: State,
    /// The range of keys that the slot cycles through: first index and count.
    own: (u32, u32),
    /// The number of operations started.
    turn: u32,
    key: u32,
    token: u64,
    /// The operation's start time. In an open loop, this is the scheduled time.
    begun: Instant,
    /// The lease expiry, by the local clock.
    until: Instant,
    /// The highest grant seen when the acquire was sent.
    highest: Grant,
    /// The release may have been sent over an earlier connection.
    is_resent: bool,
}

impl Slot {
    /// Returns the unique, non-zero id of the current operation. `number` is the slot's index.
    fn id(&self, number: u32) -> u64 {
        u64::from(self.turn) << 32 | u64::from(number + 1)
    }
}

/// A connection's unsent bytes and unacknowledged releases.
#[derive(Default)]
struct Outbox {
    is_up: bool,
    /// The highest stamp received (`XA-4`).
    stamp: u32,
    bytes: Vec<u8>,
    /// The token and slot of each unacknowledged release.
    releases: VecDeque<(u64, u32)>,
}

pub(super) struct Load {
    plan: Plan,
    keys: Vec<Key>,
    slots: Vec<Slot>,
    outboxes: Vec<Outbox>,
    /// The connections with pending output.
    dirty: Vec<u32>,
    /// The end time and slot of each critical section, earliest first.
    holding: VecDeque<(Instant, u32)>,
    /// The idle slots of an open loop.
    free: Vec<u32>,
    pace: Option<Pace>,
    /// The run has ended, so no new operation starts.
    is_over: bool,
    checker: Checker,
    pub(super) stats: Stats,
}

impl Load {
    pub(super) fn new(plan: Plan, keys: Vec<Key>, start: Instant) -> Self {
        let slots = (0..plan.slots()).map(|slot| Slot {
            connection: slot % plan.connections,
            state: State::Free,
            own: plan.keys_of(slot),
            turn: 0,
            key: 0,
            token: 0,
            begun: start,
            until: start,
            highest: NO_GRANT,
            is_resent: false,
        });
        Self {
            slots: slots.collect(),
            outboxes: (0..plan.connections).map(|_| Outbox::default()).collect(),
            dirty: Vec::new(),
            holding: VecDeque::new(),
            free: Vec::new(),
            pace: plan.rate.map(|rate| Pace::new(rate, start)),
            is_over: false,
            checker: Checker::new(keys.len(), plan.slots() as usize, plan.preserved),
            stats: Stats::new(start),
            keys,
            plan,
        }
    }

    pub(super) const fn wire(&self) -> Wire {
        self.plan.wire
    }

    pub(super) fn keys(&self) -> &[Key] {
        &self.keys
    }

    /// Handles a new connection: resends its pending releases and restarts its idle slots.
    pub(super) fn connected(&mut self, connection: u32, now: Instant) {
        let outbox = &mut self.outboxes[connection as usize];
        outbox.is_up = true;
        outbox.stamp = 0;
        outbox.bytes.clear();
        for (token, slot) in std::mem::take(&mut outbox.releases) {
            self.send_release(slot, token);
        }
        for slot in (connection..self.plan.slots()).step_by(self.plan.connections as usize) {
            if self.slots[slot as usize].state == State::Free {
                self.free_up(slot, now);
            }
        }
    }

    /// Handles a lost connection. Its pending acquires fail, but its locks stay held.
    pub(super) fn lost(&mut self, connection: u32) {
        let outbox = &mut self.outboxes[connection as usize];
        outbox.is_up = false;
        for &(_, slot) in &outbox.releases {
            self.slots[slot as usize].is_resent = true;
        }
        for slot in (connection..self.plan.slots()).step_by(self.plan.connections as usize) {
            let slot = &mut self.slots[slot as usize];
            if let State::Acquiring(_) = slot.state {
                slot.state = State::Free;
                self.stats.error(FailureKind::Disconnected);
            }
        }
        self.free.retain(|&slot| self.slots[slot as usize].connection != connection);
        if self.outboxes.iter().all(|outbox| !outbox.is_up) {
            self.checker.handle_restart();
        }
    }

    /// Ends the elapsed critical sections and starts the operations that are due.
    pub(super) fn act(&mut self, now: Instant) {
        while let Some((_, slot)) = self.holding.pop_front_if(|(until, _)| self.is_over || *until <= now) {
            self.release(slot, now);
        }
        while let Some(pace) = &mut self.pace
            && !self.is_over
            && !self.free.is_empty()
            && let Some(begun) = pace.next(now)
        {
            let slot = self.free.swap_remove(fastrand::usize(..self.free.len()));
            self.acquire(slot, begun, now);
        }
    }

    /// Returns the time at which [`act`](Self::act) next has work to do.
    pub(super) fn next(&self) -> Option<Instant> {
        let start = self.pace.as_ref().filter(|_| !self.is_over && !self.free.is_empty()).map(Pace::due);
        let end = self.holding.front().map(|(until, _)| *until);
        start.into_iter().chain(end).min()
    }

    /// Stops starting operations and releases the held locks. Returns the number of scheduled operations that
    /// never started.
    pub(super) fn finish(&mut self, now: Instant) -> u64 {
        self.is_over = true;
        self.act(now);
        self.pace.as_ref().map_or(0, |pace| pace.backlog(now))
    }

    /// Returns whether no operation is in flight on any live connection.
    pub(super) fn is_idle(&self) -> bool {
        let is_up = |slot: &Slot| self.outboxes[slot.connection as usize].is_up;
        self.slots.iter().all(|slot| slot.state == State::Free || !is_up(slot))
    }

    /// Returns the live connections with a response that is overdue by more than `grace`.
    pub(super) fn unresponsive(&self, now: Instant, grace: Duration) -> BTreeSet<u32> {
        let is_overdue = |slot: &&Slot| match slot.state {
            State::Acquiring(since) => since + self.plan.wait.duration() + grace < now,
            State::Releasing(since) => since + grace < now,
            State::Free | State::Holding => false,
        };
        let overdue = self.slots.iter().filter(is_overdue).map(|slot| slot.connection);
        overdue.filter(|&connection| self.outboxes[connection as usize].is_up).collect()
    }

    /// Appends the connections that have queued output since the last call.
    pub(super) fn take_dirty(&mut self, dirty: &mut Vec<u32>) {
        dirty.append(&mut self.dirty);
    }

    /// Returns a connection's output buffer. The caller removes the bytes that it sends.
    pub(super) fn bytes(&mut self, connection: u32) -> &mut Vec<u8> {
        &mut self.outboxes[connection as usize].bytes
    }

    /// Records that the round's output has been written, as far as the sockets accepted it.
    pub(super) const fn end_round(&mut self) {
        self.checker.end_round();
    }

    /// Handles a reply that was read at `now` or before.
    pub(super) fn reply(&mut self, connection: u32, reply: Reply<'_>, now: Instant) -> Result<(), Stop> {
        let acquiring = |owner: Owner, key| {
            self.acquiring(connection, owner.value()).and_then(|slot| self.with_key(slot, key))
        };
        match reply {
            Reply::Acquired { token, owner, key } => self.granted(acquiring(owner, key)?, token, now),
            Reply::TimedOut { owner, key } => {
                self.not_granted(acquiring(owner, key)?, FailureKind::TimedOut, now)
            }
            Reply::Busy { owner, key } => self.not_granted(acquiring(owner, key)?, FailureKind::Busy, now),
            Reply::Released { token, key } | Reply::NotHeld { token, key } => {
                let slot = self.take_release(connection, |(asked, _)| asked == token)?;
                self.released(self.with_key(slot, key)?, matches!(reply, Reply::Released { .. }), now)
            }
            Reply::LeaderChanged { .. } => Ok(()),
            Reply::Moved { leader } => Err(Stop::Redirected(Some(leader.to_owned()))),
            Reply::Error(Reason::AuthFailed) => Err(Stop::Auth),
            Reply::Error(Reason::NotActive | Reason::NoLeader) => Err(Stop::Redirected(None)),
            Reply::Error(reason) => Err(Stop::Protocol(ProtocolError::UnknownError(reason).to_string())),
        }
    }

    /// Handles a V3 or extended reply, which identifies its operation only by `id`.
    pub(super) fn answer(
        &mut self,
        connection: u32,
        id: u64,
        answer: Answer,
        now: Instant,
    ) -> Result<(), Stop> {
        let (number, &Slot { token, .. }) = self.slot_of(connection, id)?;
        match answer {
            Answer::Acquired(token) => self.granted(self.acquiring(connection, id)?, token, now),
            Answer::TimedOut => self.not_granted(self.acquiring(connection, id)?, FailureKind::TimedOut, now),
            Answer::Busy => self.not_granted(self.acquiring(connection, id)?, FailureKind::Busy, now),
            Answer::Released | Answer::NotHeld => {
                self.take_release(connection, |release| release == (token, number))?;
                self.released(number, answer == Answer::Released, now)
            }
            Answer::Redirected => Err(Stop::Redirected(None)),
            // Treat this as a lost connection, which abandons acquires and resends releases.
            Answer::Unknown => Err(Stop::Lost("the outcome of a request is unknown".to_owned())),
        }
    }

    /// Returns the slot that runs operation `id` on `connection`, with its index.
    fn slot_of(&self, connection: u32, id: u64) -> Result<(u32, &Slot), Stop> {
        let number = (id as u32).wrapping_sub(1);
        let slot = self
            .slots
            .get(number as usize)
            .filter(|slot| slot.id(number) == id && slot.connection == connection);
        Ok((number, slot.ok_or_else(|| Stop::Protocol("response matches no request".to_owned()))?))
    }

    /// Returns the slot of the pending acquire `id`.
    fn acquiring(&self, connection: u32, id: u64) -> Result<u32, Stop> {
        match self.slot_of(connection, id) {
            Ok((number, Slot { state: State::Acquiring(_), .. })) => Ok(number),
            _ => Err(Stop::Protocol("response matches no acquire".to_owned())),
        }
    }

    /// Returns `slot` if its operation is on `key`.
    fn with_key(&self, slot: u32, key: KeyRef<'_>) -> Result<u32, Stop> {
        let is_same = self.keys[self.slots[slot as usize].key as usize].as_bytes() == key.as_bytes();
        is_same
            .then_some(slot)
            .ok_or_else(|| Stop::Protocol("response has a different key than the request".to_owned()))
    }

    fn granted(&mut self, number: u32, token: Token, now: Instant) -> Result<(), Stop> {
        let slot = &mut self.slots[number as usize];
        let grant = Grant { token: token.value(), key: slot.key, at: now };
        self.checker.grant(grant, slot.highest, slot.until).map_err(Stop::Violation)?;
        slot.state = State::Holding;
        slot.token = token.value();
        self.stats.acquired(now.saturating_since(slot.begun));
        if now >= slot.until {
            self.stats.error(FailureKind::TooLate);
        } else if !self.plan.hold.is_zero() && !self.is_over {
            self.holding.push_back((now + self.plan.hold, number));
            return Ok(());
        }
        self.release(number, now);
        Ok(())
    }

    fn not_granted(&mut self, slot: u32, kind: FailureKind, now: Instant) -> Result<(), Stop> {
        self.stats.error(kind);
        self.free_up(slot, now);
        Ok(())
    }

    /// Removes the first unacknowledged release whose token and slot match, and returns its slot.
    fn take_release(&mut self, connection: u32, is_match: impl Fn((u64, u32)) -> bool) -> Result<u32, Stop> {
        let releases = &mut self.outboxes[connection as usize].releases;
        // Replies usually arrive in order, so the search ends at the first entry.
        let found = releases.iter().position(|&release| is_match(release));
        let (_, slot) = found
            .and_then(|at| releases.remove(at))
            .ok_or_else(|| Stop::Protocol("response matches no release".to_owned()))?;
        Ok(slot)
    }

    fn released(&mut self, number: u32, was_held: bool, now: Instant) -> Result<(), Stop> {
        let slot = &self.slots[number as usize];
        let State::Releasing(since) = slot.state else {
            return Err(Stop::Protocol("response matches no release".to_owned()));
        };
        if was_held || slot.is_resent {
            self.stats.released(now.saturating_since(since));
        } else if since < slot.until {
            self.stats.error(FailureKind::Lost);
        } else {
            self.stats.error(FailureKind::Expired);
        }
        self.free_up(number, now);
        Ok(())
    }

    /// Frees a slot. A closed loop starts the next operation immediately.
    fn free_up(&mut self, slot: u32, now: Instant) {
        self.slots[slot as usize].state = State::Free;
        if self.pace.is_some() {
            self.free.push(slot);
        } else if !self.is_over {
            self.acquire(slot, now, now);
        }
    }

    fn acquire(&mut self, number: u32, begun: Instant, now: Instant) {
        let slot = &mut self.slots[number as usize];
        slot.turn = slot.turn.wrapping_add(1);
        slot.key = if self.plan.contention > 0 && fastrand::u8(..100) < self.plan.contention {
            self.plan.shared_key()
        } else {
            slot.own.0 + slot.turn % slot.own.1
        };
        let lease = self.plan.lease.duration();
        slot.state = State::Acquiring(now);
        slot.begun = begun;
        slot.until = now + less_drift(lease);
        slot.highest = self.checker.highest();
        slot.is_resent = false;
        self.send(number);
    }

    fn release(&mut self, number: u32, now: Instant) {
        let slot = &mut self.slots[number as usize];
        slot.state = State::Releasing(now);
        let token = slot.token;
        self.checker.release(slot.key, token);
        self.send_release(number, token);
    }

    fn send_release(&mut self, number: u32, token: u64) {
        let slot = &self.slots[number as usize];
        let outbox = &mut self.outboxes[slot.connection as usize];
        outbox.releases.push_back((token, number));
        if outbox.is_up {
            self.send(number);
        }
    }

    /// Encodes the slot's acquire or release into its connection's output buffer.
    fn send(&mut self, number: u32) {
        let Self { plan, keys, slots, outboxes, dirty, .. } = self;
        let slot = &slots[number as usize];
        let id = slot.id(number);
        let key = keys[slot.key as usize].as_key_ref();
        let request = match slot.state {
            State::Releasing(_) => Request::Release(Release { token: slot.token, key }),
            _ => {
                let owner = Owner::new(id).unwrap_or(Owner::FIRST);
                Request::Acquire(Acquire { wait: plan.wait, lease: plan.lease, owner, key })
            }
        };
        let Outbox { bytes, stamp, .. } = &mut outboxes[slot.connection as usize];
        if bytes.is_empty() {
            dirty.push(slot.connection);
        }
        plan.wire.encode(&request, id, *stamp, bytes);
    }
}

#[cfg(test)]
mod tests;
