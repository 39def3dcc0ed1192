//! The specification as a state machine. Each event consumes the replies that it causes from the trace, and
//! fails if the specification does not allow them.
//!
//! The server's clock is unknown, so the model keeps a lower bound on it, and an interval for each deadline.

mod acquires;
mod holds;
mod queries;

use std::collections::BTreeMap;
use std::time::Duration;

use super::record::Record;
use super::step::{Acquire, Name, Op};
use super::trace::{Call, EOF, Reply, Trace};

/// The interval in which a lease or a wait ends.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Deadline {
    pub(super) earliest: Duration,
    pub(super) latest: Duration,
}

impl Deadline {
    /// Returns the end of a duration that starts between `from` and `by`.
    fn after(from: Duration, by: Duration, seconds: u8) -> Self {
        let duration = Duration::from_secs(seconds.into());
        Self { earliest: from + at_least(duration), latest: by + duration }
    }
}

/// Returns the least time that the suite can measure for a duration of the server's clock.
fn at_least(duration: Duration) -> Duration {
    duration.saturating_sub(duration / 1000 + Duration::from_millis(2))
}

#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct Hold {
    /// The acquire that was granted.
    pub(super) call: usize,
    /// `None` if no reply has revealed the token.
    pub(super) token: Option<u64>,
    slot: u16,
    /// The earliest time of the grant.
    since: Duration,
    pub(super) deadline: Deadline,
    /// When the first renewal had been confirmed.
    renewed_by: Option<Duration>,
    has_reported: bool,
    /// Whether the end of the hold finishes its request id (`XA-4`).
    finishes: bool,
    /// The calls that fail when the hold ends, because their effect was not durable yet (`XA-2`, `XR-2`).
    unanswered: Vec<usize>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Waiter {
    pub(super) call: usize,
    /// The position in the order of all waiters.
    rank: usize,
    deadline: Deadline,
}

/// A query without a reply. It may read the holders and the queue at different times (`WA-3`).
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Query {
    call: usize,
    /// `None` once the query may be answered.
    deadline: Option<Deadline>,
    has_timed_out: bool,
    has_matched_holders: bool,
    has_matched_queue: bool,
}

#[derive(Clone, PartialEq, Eq, Hash, Default)]
pub(super) struct State {
    /// A lower bound on the time of the latest event.
    pub(super) now: Duration,
    /// For each call, whether the server has executed it.
    pub(super) executed: Vec<bool>,
    /// For each call, how many of its replies have been consumed.
    pub(super) consumed: Vec<u8>,
    /// Oldest first.
    pub(super) holds: Vec<Hold>,
    /// The waiters of all keys, by rank.
    pub(super) queue: Vec<Waiter>,
    queries: Vec<Query>,
    /// The rank of each call that was queued.
    ranks: BTreeMap<usize, usize>,
    /// The request ids that may be finished, each with the number of stamps that certainly precede its end.
    /// A server may have forgotten the id when a copy has a later stamp (`XA-4`).
    pub(super) finished: BTreeMap<Name, usize>,
    last_token: u64,
    /// The checkpoint of key 0, the only one that sequences advance.
    pub(super) record: Record,
}

#[derive(Clone, Copy)]
pub(super) enum Event {
    /// The server executes a call.
    Execute(usize),
    /// The server grants an acquire, but the hold ends before the grant is durable (`XA-2`).
    GrantBriefly(usize),
    /// The lease of the hold at this index expires.
    Expire(usize),
    /// The wait of the waiter at this index ends.
    TimeOut(usize),
    /// The wait of the query at this index ends.
    EndWatch(usize),
}

impl State {
    /// Returns the acquires that hold or wait.
    pub(super) fn live_calls(&self) -> impl Iterator<Item = usize> {
        self.holds.iter().map(|hold| hold.call).chain(self.queue.iter().map(|waiter| waiter.call))
    }

    /// Returns the timed events that are pending.
    pub(super) fn timers(&self) -> impl Iterator<Item = (Event, Deadline)> {
        let holds = self.holds.iter().enumerate().map(|(at, hold)| (Event::Expire(at), hold.deadline));
        let queue = self.queue.iter().enumerate().map(|(at, waiter)| (Event::TimeOut(at), waiter.deadline));
        let queries = self.queries.iter().enumerate();
        let watches = queries.filter_map(|(at, query)| Some((Event::EndWatch(at), query.deadline?)));
        holds.chain(queue).chain(watches)
    }
}

/// The next reply of a call is missing, or is not what the clause requires.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Mismatch {
    pub(super) call: usize,
    /// The index of that reply among the call's.
    pub(super) reply: usize,
    pub(super) clause: &'static str,
    pub(super) expected: String,
}

type Checked<T = ()> = Result<T, Mismatch>;

pub(super) struct Model<'a> {
    pub(super) trace: &'a Trace,
    /// Whether a reply that has not arrived may still be in transit.
    pub(super) allows_missing: bool,
    pub(super) state: State,
}

impl<'a> Model<'a> {
    /// Applies an event and the grants that follow from it.
    pub(super) fn apply(&mut self, event: Event) -> Checked {
        match event {
            Event::Execute(call) => self.execute(call)?,
            Event::GrantBriefly(call) => self.grant_briefly(call)?,
            Event::Expire(hold) => self.end_hold(hold),
            Event::TimeOut(waiter) => self.time_out(waiter)?,
            Event::EndWatch(query) => self.end_watch(query),
        }
        self.answer_queries();
        while let Some(waiter) = self.next_grantee() {
            self.grant_waiter(waiter)?;
            self.answer_queries();
        }
        Ok(())
    }

    fn execute(&mut self, call: usize) -> Checked {
        self.state.executed[call] = true;
        match self.call(call).op {
            Op::Acquire(_) => self.acquire(call),
            Op::Release { key, .. } | Op::Sentinel { key } => self.release(call, key),
            Op::Renew { name, key, lease, .. } => self.renew(call, name, key, lease),
            Op::Cancel { name } => self.cancel(call, name),
            Op::Withdraw { name, .. } => self.withdraw(call, name),
            Op::Query { wait, .. } => {
                self.query(call, wait);
                Ok(())
            }
            Op::Stop { .. } => self.stop(call),
            Op::Report { name, key, report, .. } => self.report(call, name, key, &report),
            Op::Ping => self.expect(call, b'P', &[], "XF-4", "P"),
            Op::Disconnect => self.disconnect(call),
        }
    }

    fn disconnect(&mut self, call: usize) -> Checked {
        let calls = &self.trace.calls;
        let connection = calls[call].connection;
        self.state.queue.retain(|waiter| calls[waiter.call].connection != connection);
        self.state.queries.retain(|query| {
            calls[query.call].connection != connection || calls[query.call].has_final_reply()
        });
        self.expect(call, EOF, &[], "TR-10", "the end of the stream")
    }

    /// Returns why the next reply of a call cannot occur in this state, if no event has rejected it.
    pub(super) fn unsolicited(&self, call: usize) -> Mismatch {
        if let Some(query) = self.state.queries.iter().find(|query| query.call == call) {
            return self.expected_state(query);
        }
        if let Some(hold) = self.state.holds.iter().find(|hold| hold.unanswered.contains(&call)) {
            let clause = match self.call(call).op {
                Op::Acquire(_) if hold.call == call => "OP-1",
                Op::Acquire(_) => "XA-2",
                Op::Report { .. } => "CP-2",
                _ => "XR-1",
            };
            return self.mismatch(call, clause, "a confirmation: the hold is valid");
        }
        if !self.state.queue.iter().any(|waiter| waiter.call == call) {
            return self.mismatch(call, "OP-4", "no further reply");
        }
        match self.peek(call).map(|reply| reply.op) {
            Some(b'T' | b'D') => self.mismatch(call, "OP-3", "no timeout before the wait ends"),
            _ => self.mismatch(call, self.blocking_clause(call), "no reply yet: a hold or a waiter is ahead"),
        }
    }

    fn mismatch(&self, call: usize, clause: &'static str, expected: impl Into<String>) -> Mismatch {
        Mismatch { call, reply: self.state.consumed[call].into(), clause, expected: expected.into() }
    }

    fn call(&self, call: usize) -> &'a Call {
        &self.trace.calls[call]
    }

    fn request(&self, call: usize) -> &'a Acquire {
        self.call(call).acquire().expect("holds and waiters come from acquires")
    }

    /// Returns whether an acquire has the request id of this name.
    fn has_id(&self, call: usize, name: Name) -> bool {
        self.call(call).is_extended() && self.request(call).name == name
    }

    /// Returns the next reply of a call.
    pub(super) fn peek(&self, call: usize) -> Option<&'a Reply> {
        self.call(call).replies.get(usize::from(self.state.consumed[call]))
    }

    /// Consumes the next reply of a call if it satisfies `is_allowed`.
    fn accept_if(&mut self, call: usize, is_allowed: impl Fn(&Reply) -> bool) -> bool {
        let is_accepted = self.peek(call).is_some_and(is_allowed);
        self.state.consumed[call] += u8::from(is_accepted);
        is_accepted
    }

    /// Consumes the next reply of a call if it has this op and these fields.
    fn accept(&mut self, call: usize, op: u8, fields: &[u8]) -> bool {
        self.accept_if(call, |reply| reply.op == op && reply.fields == fields)
    }

    fn is_in_transit(&self, call: usize) -> bool {
        self.allows_missing && self.peek(call).is_none()
    }

    /// Requires this op and these fields as the next reply of a call.
    fn expect(&mut self, call: usize, op: u8, fields: &[u8], clause: &'static str, text: &str) -> Checked {
        match self.is_in_transit(call) || self.accept(call, op, fields) {
            true => Ok(()),
            false => Err(self.mismatch(call, clause, text)),
        }
    }

    /// Returns a time at which the event that causes the next reply of a call had happened.
    fn answered_by(&self, call: usize) -> Duration {
        self.peek(call).map_or(self.trace.now, |reply| reply.at)
    }

    /// Returns the holds of a key, oldest first.
    fn holds_of(&self, key: u8) -> impl Iterator<Item = &Hold> {
        self.state.holds.iter().filter(move |hold| self.request(hold.call).keys.contains(key))
    }

    /// Returns the queue of a key.
    fn waiters_of(&self, key: u8) -> impl Iterator<Item = &Waiter> {
        self.state.queue.iter().filter(move |waiter| self.request(waiter.call).keys.contains(key))
    }
}

/// Returns whether a lease is in the range of `XF-1`.
fn is_valid_lease(lease: u8) -> bool {
    (1..=250).contains(&lease)
}
