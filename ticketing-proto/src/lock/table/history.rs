//! Collects [notable events](crate::lock::history) for the host.

use alloc::vec::Vec;
use core::time::Duration;

use super::Table;
use super::release::End;
use crate::checkpoint::Checkpoint;
use crate::id::Token;
use crate::key::KeyRef;
use crate::lock::history::{Ending, LONG_WAIT, MIN_DURATION, Notable};
use crate::lock::record::{KeyId, Record};
use crate::lock::{Journal, Work};
use crate::sharing::Holder;
use crate::time::Instant;

/// The threshold of events that are not collected.
const NEVER: u64 = u64::MAX;
/// The most long waits that one search reports.
const MAX_LONG_WAITS: usize = 100;
const MIN_NANOS: u64 = MIN_DURATION.as_nanos() as u64;

#[derive(Debug)]
pub(super) struct Collector {
    /// The events that the host has not taken.
    pub(super) events: Vec<Notable>,
    /// The shortest hold and wait to collect, in nanoseconds.
    pub(super) min_hold: u64,
    pub(super) min_wait: u64,
    predecessor: Option<Predecessor>,
    /// When the waiters were last searched for long waits.
    searched_at: Instant,
}

/// The last hold that ended in front of a long wait.
#[derive(Debug)]
struct Predecessor {
    keys: Vec<KeyId>,
    ended: Instant,
    holder: Holder,
}

impl Collector {
    pub(super) const OFF: Self = Self {
        events: Vec::new(),
        min_hold: NEVER,
        min_wait: NEVER,
        predecessor: None,
        searched_at: Instant::ORIGIN,
    };

    pub(super) const fn has_waits(&self) -> bool {
        self.min_wait != NEVER
    }
}

impl<J: Journal> Table<J> {
    pub(in crate::lock) const fn collect_waits(&mut self) {
        self.history.min_wait = MIN_NANOS;
    }

    pub(super) const fn collect_holds_and_jobs(&mut self) {
        self.history.min_hold = MIN_NANOS;
    }

    /// Records a long, expired or broken hold that is about to be removed.
    #[cold]
    pub(super) fn record_hold(&mut self, hold: Record, reason: End, ended: Instant) {
        let outcome = match reason {
            End::Expired => Ending::Expired,
            End::Broken => Ending::Broken,
            End::Released(_) | End::Revoked | End::Replaced => Ending::Released,
        };
        if outcome == Ending::Broken {
            self.leases.mark_broken(hold);
        }
        self.push_hold_event(hold, outcome, ended);
    }

    /// Records the result, if any, in a checkpoint that is about to be stored.
    pub(super) fn record_job(&mut self, key: KeyRef<'_>, checkpoint: &Checkpoint) {
        if let Some((hold, outcome)) = self.leases.holds.job_result(key, checkpoint) {
            self.push_hold_event(hold, outcome, self.leases.now());
        }
    }

    fn push_hold_event(&mut self, hold: Record, outcome: Ending, ended: Instant) {
        if self.history.min_hold == NEVER {
            return;
        }
        let held = Duration::from_nanos(self.leases.held_for(ended, hold));
        let mut event = self.leases.holds.event(hold, outcome, held);
        event.is_start_known = !self.leases.is_inherited(hold);
        event.ago = self.leases.now().saturating_since(ended);
        self.history.events.push(event);
    }

    /// Remembers a hold that is about to be removed, if `key` has a long wait that may name it as its blocker.
    #[inline]
    pub(super) fn remember_predecessor(&mut self, hold: Record, key: KeyId, ended: Instant) {
        let Some(first) = self.leases.queue(key).first() else { return };
        if self.waiting.waited_in_all(self.leases.now(), self.waiting.waiter_at(first)) >= MIN_NANOS {
            self.set_predecessor(hold, ended);
        }
    }

    #[cold]
    fn set_predecessor(&mut self, hold: Record, ended: Instant) {
        let keys = self.leases.holds.keys(&hold).to_vec();
        let holder = self.describe(ended).holder(hold);
        self.history.predecessor = Some(Predecessor { keys, ended, holder });
    }

    /// Records each wait that has reached [`LONG_WAIT`] since the last call, up to a limit.
    pub(in crate::lock) fn record_long_waits(&mut self, now: Instant) {
        let now = self.leases.advance_clock(now);
        let since = now.nanos_since(core::mem::replace(&mut self.history.searched_at, now));
        let long = LONG_WAIT.as_nanos() as u64;
        if self.waiting.longest(now) < Some(long) {
            return;
        }
        let is_new = |&waiter: &u32| {
            (long..long.saturating_add(since)).contains(&self.waiting.waited_in_all(now, waiter))
        };
        let found: Vec<u32> = self.waiting.all().filter(is_new).take(MAX_LONG_WAITS).collect();
        for waiter in found {
            self.record_wait(waiter, Ending::Waiting);
        }
    }

    /// Records the end of a wait if it was long. The waiter must still be queued, and not yet granted.
    #[cold]
    pub(super) fn record_wait(&mut self, waiter: u32, outcome: Ending) {
        let now = self.leases.now();
        let waited = self.waiting.waited_in_all(now, waiter);
        // The part of a resumed wait that this table saw may be short.
        if waited < self.history.min_wait && !(self.history.has_waits() && self.waiting.has_rejoined(waiter))
        {
            return;
        }
        // A shutdown ends all waits in one call, and an event is several times as large as its waiter.
        if !self.memory.admits(Work::Event, self.history.events.len()) {
            return;
        }
        let duration = Duration::from_nanos(waited);
        let holds = &self.leases.holds;
        let keys = || self.waiting.keys_of(waiter);
        let predecessor = self.history.predecessor.as_ref().filter(|predecessor| {
            let was_waiting = now.saturating_since(predecessor.ended) <= duration;
            was_waiting && keys().any(|key| predecessor.keys.contains(&key))
        });
        let predecessor = predecessor.map(|predecessor| predecessor.holder.clone());
        let current = self.describe(now).blocker(keys(), Some(waiter)).and_then(|blocker| blocker.holder);
        let is_granted = outcome == Ending::Granted;
        let event = Notable {
            keys: keys().map(|key| holds.key(key).clone()).collect(),
            label: self.waiting.label_of(waiter),
            token: is_granted.then(|| Token::new(holds.last_given() + 1)).flatten(),
            outcome,
            duration,
            is_start_known: !self.waiting.has_rejoined(waiter),
            ago: Duration::ZERO,
            blocker: if is_granted { predecessor.or(current) } else { current.or(predecessor) },
        };
        self.history.events.push(event);
    }
}
