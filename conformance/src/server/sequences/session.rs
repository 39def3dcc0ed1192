//! Runs the steps of one sequence on fresh keys, and checks the replies against the model.

use std::thread;
use std::time::{Duration, Instant};

use super::connection::Connection;
use super::model::{Mismatch, State};
use super::search::{Finding, Leniency, first_illegal_reply, search};
use super::step::{CONNECTIONS, Keys, Name, Op, Selections, Step};
use super::trace::{Call, Trace};
use super::violation;
use crate::case::{Failure, Stop, Verdict};
use crate::server::clean_up::clear_job;
use crate::server::context::CaseContext;
use crate::transcript::Transcript;

/// How often the session collects replies while it waits for nothing in particular.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The silence after which a connection with unanswered requests pings (`XF-4`).
const PING_INTERVAL: Duration = Duration::from_secs(2);
/// The tokens of sentinels count up from this value, which no counter reaches.
const SENTINEL_TOKENS: u64 = 1 << 62;

/// A sequence that did not pass.
pub(super) struct Counterexample {
    pub(super) stop: Stop,
    pub(super) selections: Selections,
    /// The steps up to the failure.
    pub(super) steps: Vec<Step>,
    /// The names in the unexplained steps, and those that were holding or waiting before them.
    pub(super) suspects: Vec<Name>,
    /// Whether the failure is a reply that never arrived.
    pub(super) has_timed_out: bool,
    pub(super) transcript: Transcript,
}

pub(super) struct Session {
    context: CaseContext,
    selections: Selections,
    start: Instant,
    /// When the session gives up.
    deadline: Instant,
    /// How long the session waits for a reply.
    pub(super) timeout: Duration,
    has_timed_out: bool,
    connections: [Option<Connection>; CONNECTIONS],
    steps: Vec<Step>,
    pub(super) trace: Trace,
    /// A state that explains the trace up to the last step that was not pipelined.
    pub(super) state: State,
}

impl Session {
    pub(super) fn new(context: &CaseContext, selections: Selections, deadline: Instant) -> Self {
        let context = context.fork();
        let trace = Trace {
            keys: (0..Keys::MAX).map(|key| context.key(&key.to_string())).collect(),
            first_request_id: fastrand::u128(1..u128::MAX / 2),
            is_cluster: context.settings().is_cluster,
            ..Trace::default()
        };
        Self {
            timeout: context.settings().timeout,
            has_timed_out: false,
            context,
            selections,
            start: Instant::now(),
            deadline,
            connections: Default::default(),
            steps: Vec::new(),
            trace,
            state: State::default(),
        }
    }

    /// Runs the steps that `next` returns, and then releases every hold and clears the job. Returns the number of
    /// grants.
    pub(super) fn run(
        mut self,
        next: impl FnMut(&Self) -> Option<Step>,
    ) -> Result<usize, Box<Counterexample>> {
        let verdict = self.run_steps(next);
        let job = self.trace.calls.iter().find_map(|call| match call.op {
            Op::Report { key, report, .. } if report.result.is_some() => Some(key),
            _ => None,
        });
        let result = self.conclude(verdict);
        if let Some(key) = job {
            clear_job(&self.context, self.trace.key(key));
        }
        result
    }

    /// Returns the number of grants, or describes the failure and cleans up after it.
    fn conclude(&mut self, verdict: Verdict) -> Result<usize, Box<Counterexample>> {
        let stop = match verdict {
            Ok(()) => return Ok(self.trace.calls.iter().filter_map(Call::grant).count()),
            Err(stop @ Stop::Disturbed(_)) => self.earlier_violation().map_or(stop, Stop::Failed),
            Err(stop) => stop,
        };
        let unexplained = self.state.executed.len()..self.trace.calls.len();
        let suspects = self.state.live_calls().chain(unexplained);
        let counterexample = Counterexample {
            stop,
            selections: self.selections,
            steps: std::mem::take(&mut self.steps),
            suspects: suspects.flat_map(|call| self.trace.calls[call].op.names()).collect(),
            has_timed_out: self.has_timed_out,
            transcript: self.context.transcript().clone(),
        };
        // The leases are short, so a failed clean-up leaves nothing for long.
        _ = self.clean_up(&counterexample.suspects);
        Err(Box::new(counterexample))
    }

    fn run_steps(&mut self, mut next: impl FnMut(&Self) -> Option<Step>) -> Verdict {
        while let Some(step) = next(self) {
            self.step(step)?;
        }
        self.check()?;
        while let Some(step) = self.draining_step() {
            self.step(step)?;
        }
        Ok(())
    }

    /// Checks the replies that arrived before a disturbance, so that the retry does not erase a violation.
    fn earlier_violation(&mut self) -> Option<Failure> {
        for slot in 0..CONNECTIONS {
            if let Err(Stop::Failed(failure)) = self.receive_on(slot, Duration::ZERO) {
                return Some(failure);
            }
        }
        self.trace.now = self.start.elapsed();
        self.trace.assume_disconnects();
        self.violation_under(Leniency { tolerance: None, allows_missing: true }).ok().flatten()
    }

    /// Returns a step that ends a hold, until there are no holds and waiters.
    fn draining_step(&self) -> Option<Step> {
        let Some(hold) = self.state.holds.iter().find(|hold| hold.token.is_some()) else {
            return (!self.state.queue.is_empty()).then_some(Step::Pause(POLL_INTERVAL));
        };
        let acquire = self.trace.calls[hold.call].acquire()?;
        let op = Op::Release { grant: acquire.name, key: acquire.keys.first() };
        Some(Step::Send { connection: 0, op, is_pipelined: false })
    }

    /// Cancels the suspects and releases every token of a failed sequence, outside its transcript.
    fn clean_up(&mut self, suspects: &[Name]) -> Verdict {
        self.connections = Default::default();
        self.context = self.context.fork();
        let granted = self.trace.calls.iter().filter_map(|call| call.grant().and(call.acquire().copied()));
        let granted: Vec<_> = granted.collect();
        self.trace.calls.retain(|call| call.grant().is_some());
        self.deadline = Instant::now() + self.context.settings().tolerance;
        if self.selections[0] != 0 {
            for &name in suspects {
                self.send(0, Op::Cancel { name })?;
            }
        }
        for acquire in granted {
            self.send(0, Op::Release { grant: acquire.name, key: acquire.keys.first() })?;
        }
        self.await_first_replies()
    }

    fn step(&mut self, step: Step) -> Verdict {
        match step {
            Step::Send { connection, op, is_pipelined } => {
                if !self.send(connection, op)? {
                    return Ok(());
                }
                self.steps.push(step);
                if is_pipelined && op != Op::Disconnect {
                    return Ok(());
                }
            }
            Step::Pause(duration) => {
                self.check()?;
                self.steps.push(step);
                let end = Instant::now() + duration;
                while let Some(remaining) = end.checked_duration_since(Instant::now()) {
                    thread::sleep(remaining.min(POLL_INTERVAL));
                    self.receive()?;
                }
            }
        }
        self.check()
    }

    /// Sends an operation. Returns `false` if it refers to something that has not happened.
    fn send(&mut self, slot: usize, op: Op) -> Result<bool, Stop> {
        if self.needs_earlier_replies(op) {
            self.await_first_replies()?;
        }
        let token = match op.grant().map(|name| self.token_of(name)) {
            None => 0,
            Some(Some(token)) => token,
            Some(None) => return Ok(false),
        };
        let earlier = self.earlier_call(op);
        let lacks_target = matches!(op, Op::Withdraw { .. } | Op::Stop { .. }) && earlier.is_none();
        if lacks_target || (op == Op::Disconnect && self.connections[slot].is_none()) {
            return Ok(false);
        }
        let connection = match &mut self.connections[slot] {
            Some(connection) => connection,
            vacant => {
                let features = self.selections[slot];
                // A connection limit says nothing about the sequence, and must not mislead the shrinking.
                let opened = Connection::open(&mut self.context, features, self.start, &mut self.trace);
                vacant.insert(opened.map_err(|stop| match stop {
                    Stop::Failed(failure) => Stop::Disturbed(failure),
                    stop => stop,
                })?)
            }
        };
        connection.last_id += 1;
        let call = Call {
            connection: connection.number,
            features: connection.features,
            id: connection.last_id,
            op,
            token: if matches!(op, Op::Sentinel { .. }) {
                SENTINEL_TOKENS + connection.last_id
            } else {
                token
            },
            earlier,
            stamp: connection.stamp_index,
            sent: self.start.elapsed(),
            replies: Vec::new(),
        };
        match connection.send(&call, &self.trace) {
            // The connector cannot half-close, which the `queue/` cases report.
            Err(Stop::NotRun(_)) => return Ok(false),
            sent => sent?,
        }
        let sentinel = op.keys().filter(|_| call.may_wait()).map(|keys| Op::Sentinel { key: keys.first() });
        self.trace.calls.push(call);
        sentinel.map_or(Ok(true), |sentinel| self.send(slot, sentinel))
    }

    /// Returns whether pipelining an operation would make its replies, or earlier ones, ambiguous.
    fn needs_earlier_replies(&self, op: Op) -> bool {
        match op {
            Op::Acquire(acquire) => acquire.has_position,
            // The base protocol cannot distinguish the replies to equal releases.
            Op::Release { grant, .. } => {
                self.trace.calls.iter().any(|call| {
                    !call.is_extended() && call.op.grant() == Some(grant) && call.replies.is_empty()
                })
            }
            Op::Withdraw { .. } | Op::Disconnect => true,
            _ => false,
        }
    }

    /// Returns the indexes of the copies of an acquire, latest first.
    pub(super) fn copies(&self, name: Name) -> impl Iterator<Item = usize> {
        let calls = &self.trace.calls;
        (0..calls.len()).rev().filter(move |&call| calls[call].acquire().is_some_and(|it| it.name == name))
    }

    /// Returns the slot of a call's connection, if that is still open.
    pub(super) fn slot_of(&self, call: &Call) -> Option<usize> {
        self.connections.iter().position(|it| it.as_ref().is_some_and(|it| it.number == call.connection))
    }

    pub(super) fn token_of(&self, name: Name) -> Option<u64> {
        self.copies(name).filter_map(|call| self.trace.calls[call].grant()).map(|grant| grant.token).max()
    }

    /// Resolves [`Call::earlier`].
    fn earlier_call(&self, op: Op) -> Option<usize> {
        let calls = &self.trace.calls;
        match op {
            Op::Acquire(acquire) if acquire.has_position => {
                let is_queued = |call: &usize| calls[*call].replies.first().is_some_and(|it| it.op == b'Q');
                // Concurrent copies may have been queued in either order.
                let queued = self.copies(acquire.name).filter(is_queued);
                let latest = queued.max_by_key(|&call| calls[call].replies[0].at)?;
                (calls[latest].op.keys() == Some(acquire.keys)).then_some(latest)
            }
            Op::Withdraw { name, copy, .. } => self.copies(name).take(copy + 1).last(),
            Op::Query { key, version, .. } => {
                self.trace.key_states(key).nth_back(version?).map(|(call, _)| call)
            }
            Op::Stop { key } => calls.iter().rposition(|call| call.watched_key() == Some(key)),
            _ => None,
        }
    }

    /// Collects the replies that have arrived, and keeps the connections from falling silent (`XF-5`).
    fn receive(&mut self) -> Verdict {
        if Instant::now() > self.deadline {
            return Err(Stop::disturbed("the sequence took too long", "a server that keeps up"));
        }
        for slot in 0..CONNECTIONS {
            self.receive_on(slot, Duration::ZERO)?;
            let Some(connection) = &self.connections[slot] else { continue };
            let is_silent =
                connection.features != 0 && connection.last_sent + PING_INTERVAL < self.start.elapsed();
            let mut unanswered = self
                .trace
                .calls
                .iter()
                .filter(|it| it.connection == connection.number && !it.has_final_reply());
            if is_silent && unanswered.next_back().is_some_and(|call| call.op != Op::Disconnect) {
                self.send(slot, Op::Ping)?;
            }
        }
        self.trace.now = self.start.elapsed();
        Ok(())
    }

    fn receive_on(&mut self, slot: usize, timeout: Duration) -> Verdict {
        let Some(connection) = &mut self.connections[slot] else { return Ok(()) };
        let verdict = connection.receive(timeout, &mut self.trace);
        // The model does not describe the replies that follow an interruption.
        if verdict.is_err() || connection.peer.is_closed() {
            self.connections[slot] = None;
        }
        verdict
    }

    /// Waits until every call that gets an immediate reply has one.
    fn await_first_replies(&mut self) -> Verdict {
        loop {
            self.receive()?;
            let Some(call) = self.trace.calls.iter().find(|call| call.replies.is_empty() && !call.may_wait())
            else {
                return Ok(());
            };
            match self.slot_of(call) {
                Some(slot) if self.trace.now < call.sent + self.timeout => {
                    self.receive_on(slot, POLL_INTERVAL)?;
                }
                _ => return Err(violation(&describe_reply(call, 0), "OP-10", "a reply without waiting")),
            }
        }
    }

    /// Waits until the model explains the trace without any outstanding reply.
    fn check(&mut self) -> Verdict {
        let tolerance = self.context.settings().tolerance;
        let strict = Leniency { tolerance: Some(tolerance), allows_missing: false };
        self.await_first_replies()?;
        let start = Instant::now();
        loop {
            if let Finding::Legal(state) = search(&self.trace, self.state.clone(), strict) {
                self.state = *state;
                return Ok(());
            }
            // Searching the whole trace is expensive, and usually a reply is just in transit.
            let waited = start.elapsed();
            let patient = Leniency { allows_missing: true, ..strict };
            if waited > tolerance
                || !matches!(search(&self.trace, self.state.clone(), patient), Finding::Legal(_))
            {
                let Some(failure) = self.violation_under(strict)? else { return Ok(()) };
                self.classify(failure, waited)?;
            }
            thread::sleep((waited / 4).max(Duration::from_millis(1)));
            self.await_first_replies()?;
        }
    }

    /// Classifies a trace that is not legal as it stands. Returns `Ok` if further replies may make it legal.
    fn classify(&mut self, failure: Failure, waited: Duration) -> Verdict {
        let untimed = |allows_missing| Leniency { tolerance: None, allows_missing };
        if let Some(failure) = self.violation_under(untimed(true))? {
            let first = first_illegal_reply(&self.trace);
            return Err(Stop::Failed(first.map_or(failure, |mismatches| self.failure(&mismatches))));
        }
        if waited <= self.context.settings().tolerance {
            return Ok(());
        }
        match self.violation_under(untimed(false))? {
            None => {
                let got = format!("{}, as if a lease or a wait had ended late", failure.got);
                Err(Stop::Late(Failure { got, ..failure }))
            }
            Some(failure) if waited > self.timeout => {
                self.has_timed_out = true;
                Err(Stop::Failed(failure))
            }
            Some(_) => Ok(()),
        }
    }

    /// Searches all orders of the whole trace. Keeps the state if the trace is legal within the tolerance.
    fn violation_under(&mut self, leniency: Leniency) -> Result<Option<Failure>, Stop> {
        match search(&self.trace, State::default(), leniency) {
            Finding::Legal(state) => {
                if leniency.tolerance.is_some() {
                    self.state = *state;
                }
                Ok(None)
            }
            Finding::Illegal(mismatches) => Ok(Some(self.failure(&mismatches))),
            Finding::Undecided => Err(Stop::disturbed("too many possible orders", "prompt replies")),
        }
    }

    fn failure(&self, mismatches: &[Mismatch]) -> Failure {
        let Some(first) = mismatches.first() else {
            return Failure {
                got: "no reply".to_owned(),
                right: vec!["the end of a wait (OP-3)".to_owned()],
            };
        };
        let right = mismatches.iter().map(|it| format!("{} ({})", it.expected, it.clause)).collect();
        Failure { got: describe_reply(&self.trace.calls[first.call], first.reply), right }
    }
}

/// Describes the reply of a call at this index, or its absence.
fn describe_reply(call: &Call, index: usize) -> String {
    let reply = call.replies.get(index).map_or("no reply", |reply| &reply.text);
    format!("C{}, request {}: {reply}", call.connection, call.id)
}
