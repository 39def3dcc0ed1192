//! Logs a server's [notable events](ticketing_proto::lock::history), and keeps the latest ones for the admin API.

mod buffer;
mod coverage;
mod lines;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::fmt;
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use ticketing_proto::id::Token;
use ticketing_proto::key::Key;
pub use ticketing_proto::lock::history::{Ending, Notable};

use self::buffer::Buffer;
pub(super) use self::buffer::CAPACITY;
pub use self::buffer::{Event, KEPT_LOST};
use self::coverage::Coverage;
use self::lines::Lines;
use crate::runtime::Signal;

/// An idle leader applies an entry at least this often.
const MAX_SILENCE: Duration = Duration::from_secs(3);

/// The number of breaks whose reasons are kept.
const KEPT_REASONS: usize = 1000;

/// A period of wall-clock time.
pub type Span = RangeInclusive<SystemTime>;

/// The history of one server process.
#[derive(Default)]
pub struct History {
    state: Mutex<State>,
    lines: Mutex<Lines>,
    /// Notified when lines were left out of the log, so that a timer reports their count.
    pub(super) unlogged: Signal,
}

#[derive(Default)]
struct State {
    /// `None` if nothing can query the server.
    buffer: Option<Buffer>,
    /// When the server saw all holds and jobs.
    holds: Coverage,
    /// When the server had the queues.
    waits: Coverage,
    is_standalone: bool,
    /// The reasons for the breaks that this server executed, oldest first. They are not replicated.
    break_reasons: VecDeque<(Token, String)>,
}

impl State {
    /// Marks a wait that a node dropped because it no longer leads, and ends it with the leadership.
    fn attribute_to_leader_change(&self, event: &mut Event) {
        let is_dropped = matches!(event.what.outcome, Ending::Disconnected | Ending::Interrupted);
        let Some(led_until) = self.waits.end().filter(|_| is_dropped && !self.waits.is_open()) else {
            return;
        };
        let excess = event.end.duration_since(led_until).unwrap_or_default().min(event.what.duration);
        event.what.outcome = Ending::Interrupted;
        event.what.duration -= excess;
        event.end -= excess;
    }
}

/// The part of a [`History`] that concerns some keys.
#[derive(Default, Debug)]
pub struct Excerpt {
    /// The events, from the last one recorded to the first.
    pub events: Vec<Arc<Event>>,
    /// The periods for which the holds and jobs are complete, except for `trimmed`.
    pub holds: Vec<Span>,
    /// The same for waits.
    pub waits: Vec<Span>,
    /// The busy keys, each with the time until which its events were dropped.
    pub trimmed: Vec<(Key, SystemTime)>,
}

impl History {
    /// Creates the history of a standalone server, which sees every event from `now` on.
    #[must_use]
    pub fn standalone(now: SystemTime, is_buffered: bool) -> Self {
        let mut state =
            State { buffer: is_buffered.then(Buffer::default), is_standalone: true, ..State::default() };
        state.holds.extend(now);
        state.waits.extend(now);
        Self { state: Mutex::new(state), ..Self::default() }
    }

    /// Creates the history of a cluster node. It always has a buffer, because other nodes query it.
    #[must_use]
    pub fn of_node() -> Self {
        let state = State { buffer: Some(Buffer::default()), ..State::default() };
        Self { state: Mutex::new(state), ..Self::default() }
    }

    /// Sets the number of events to keep. Call it before recording any.
    #[must_use]
    pub(crate) fn with_capacity(self, events: u32) -> Self {
        if let Some(buffer) = &mut self.state().buffer {
            buffer.capacity = Some(events as usize);
        }
        self
    }

    /// Logs and stores events that were reported just now.
    #[inline]
    pub fn record(&self, events: Vec<Notable>) {
        if !events.is_empty() {
            self.record_at(SystemTime::now(), Instant::now(), events);
        }
    }

    fn record_at(&self, now: SystemTime, tick: Instant, events: Vec<Notable>) {
        for what in events {
            let mut event = Event { number: 0, end: now - what.ago, what };
            let mut state = self.state();
            state.attribute_to_leader_change(&mut event);
            let event = match &mut state.buffer {
                Some(buffer) if event.what.outcome != Ending::Waiting => {
                    buffer.name_longest_blocker(&mut event);
                    buffer.push(event)
                }
                _ => Arc::new(event),
            };
            drop(state);
            let break_reason = self.break_reason(&event);
            self.lines().write(tick, &event, break_reason.as_deref());
        }
        if self.lines().summary_due().is_some() {
            self.unlogged.notify();
        }
    }

    /// Stores an operator's reason for breaking the hold with `token`. Call it before the break.
    pub fn explain_break(&self, token: Token, reason: &str) {
        let reasons = &mut self.state().break_reasons;
        if reasons.len() == KEPT_REASONS {
            reasons.pop_front();
        }
        reasons.push_back((token, reason.to_owned()));
    }

    /// Returns the operator's reason, if `event` is a break that this server executed.
    #[must_use]
    pub fn break_reason(&self, event: &Event) -> Option<String> {
        let token = event.what.token.filter(|_| event.what.outcome == Ending::Broken)?;
        let state = self.state();
        let (_, reason) = state.break_reasons.iter().rfind(|(broken, _)| *broken == token)?;
        (!reason.is_empty()).then(|| reason.clone())
    }

    /// Logs the number of lines that were left out, if that is due. Returns when to call it again, if at all.
    pub fn poll_summary(&self) -> Option<Duration> {
        let now = Instant::now();
        let mut lines = self.lines();
        lines.summarize_if_due(now);
        Some(lines.summary_due()?.saturating_duration_since(now))
    }

    /// Logs the number of lines that were left out, because the server is stopping.
    pub fn flush(&self) {
        self.lines().summarize();
    }

    /// Returns the number of events that were left out of the log since the start.
    #[must_use]
    pub fn unlogged_total(&self) -> u64 {
        self.lines().unlogged_total
    }

    /// Reports that a node has applied a log entry when it happened.
    pub fn saw_entry(&self, now: SystemTime) {
        let State { holds, waits, .. } = &mut *self.state();
        holds.extend(now);
        if waits.is_open() {
            waits.extend(now);
        }
    }

    /// Reports that a node has applied changes whose times it does not know.
    pub fn missed_entries(&self) {
        self.state().holds.close();
    }

    /// Reports whether a node is the leader from `now` on.
    pub(crate) fn set_leading(&self, now: SystemTime, is_leading: bool) {
        let waits = &mut self.state().waits;
        // A leader that was frozen or cut off was deposed soon after its last entry, not now.
        let is_recent = waits.end().is_some_and(|end| now <= end + MAX_SILENCE);
        if is_leading || (waits.is_open() && is_recent) {
            waits.extend(now);
        }
        if !is_leading {
            waits.close();
        }
    }

    /// Returns what is known about the keys that `is_wanted` accepts.
    #[must_use]
    pub fn read(&self, now: SystemTime, is_wanted: impl Fn(&Key) -> bool) -> Option<Excerpt> {
        let State { buffer, holds, waits, is_standalone, .. } = &mut *self.state();
        let buffer = buffer.as_ref()?;
        if *is_standalone {
            holds.extend(now);
            waits.extend(now);
        }
        Some(Excerpt {
            events: buffer.events(&is_wanted),
            holds: holds.after(buffer.dropped_until),
            waits: waits.after(buffer.dropped_until),
            trimmed: buffer.trimmed(&is_wanted),
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lines(&self) -> MutexGuard<'_, Lines> {
        self.lines.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("History").finish_non_exhaustive()
    }
}
