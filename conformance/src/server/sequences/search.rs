//! Searches for an order of events in which the model produces a trace.

use std::collections::HashSet;
use std::time::Duration;

use super::model::{Event, Mismatch, Model, State};
use super::step::Op;
use super::trace::Trace;

/// The number of states after which a search gives up.
const MAX_STATES: usize = 30_000;

/// What a search may assume in the server's favor.
#[derive(Clone, Copy)]
pub(super) struct Leniency {
    /// How late a lease or a wait may end. `None` allows any delay.
    pub(super) tolerance: Option<Duration>,
    /// Whether a reply that has not arrived may still be in transit.
    pub(super) allows_missing: bool,
}

pub(super) enum Finding {
    /// The trace is legal, and may have led to this state.
    Legal(Box<State>),
    /// No order explains the trace. These alternatives for one reply ended the orders that got furthest.
    Illegal(Vec<Mismatch>),
    /// The trace has too many possible orders.
    Undecided,
}

/// Searches depth first from `start`, a state that explains a prefix of the trace.
pub(super) fn search(trace: &Trace, mut start: State, leniency: Leniency) -> Finding {
    start.executed.resize(trace.calls.len(), false);
    start.consumed.resize(trace.calls.len(), 0);
    let model_of = |state| Model { trace, allows_missing: leniency.allows_missing, state };
    // A session uses this leniency only after it has ruled out a wrong reply.
    let suspects_missing = leniency.tolerance.is_none() && !leniency.allows_missing;
    let mut furthest = Furthest { suspects_missing, ..Furthest::default() };
    let mut seen = HashSet::new();
    let mut first = model_of(start);
    first.answer_queries();
    let mut stack = vec![first];
    while let Some(model) = stack.pop() {
        let next = next_reply(&model);
        let overdue = leniency.tolerance.and_then(|tolerance| {
            model.state.timers().map(|(_, deadline)| deadline.latest + tolerance).min()
        });
        let horizon = next.map_or(trace.now, |(at, _)| at).min(overdue.unwrap_or(Duration::MAX));
        match next {
            Some((_, call)) if model.state.executed[call] => furthest.add_stuck(&model, call),
            None if horizon == trace.now && !model.state.executed.contains(&false) => {
                match model.expect_no_due_query() {
                    Ok(()) => return Finding::Legal(Box::new(model.state)),
                    Err(mismatch) => furthest.add(&model, mismatch),
                }
            }
            _ => {}
        }
        // The stack reverses the order. Trying timers last keeps holds alive for as long as possible.
        for (event, earliest) in events(&model).into_iter().rev() {
            let now = model.state.now.max(earliest);
            if now > horizon {
                continue;
            }
            let mut successor = model_of(model.state.clone());
            successor.state.now = now;
            match successor.apply(event) {
                Ok(()) if seen.insert(successor.state.clone()) => stack.push(successor),
                Ok(()) => {}
                Err(mismatch) => furthest.add(&successor, mismatch),
            }
        }
        if seen.len() > MAX_STATES {
            return Finding::Undecided;
        }
    }
    Finding::Illegal(furthest.mismatches)
}

/// Finds the first reply that makes a trace illegal, and returns the alternatives to it. A search of the whole
/// trace may blame an earlier reply, because an event also consumes replies that arrive much later.
pub(super) fn first_illegal_reply(trace: &Trace) -> Option<Vec<Mismatch>> {
    let mismatches_until = |at| {
        let leniency = Leniency { tolerance: None, allows_missing: true };
        match search(&trace.until(at), State::default(), leniency) {
            Finding::Illegal(mismatches) => Some(mismatches),
            Finding::Legal(_) | Finding::Undecided => None,
        }
    };
    let mut times: Vec<_> = trace.calls.iter().flat_map(|call| &call.replies).map(|reply| reply.at).collect();
    times.sort();
    let first = times.partition_point(|&at| mismatches_until(at).is_none());
    mismatches_until(*times.get(first)?)
}

/// Returns the time and call of the earliest reply that has not been consumed. No event can be later.
fn next_reply(model: &Model<'_>) -> Option<(Duration, usize)> {
    (0..model.trace.calls.len()).filter_map(|call| Some((model.peek(call)?.at, call))).min()
}

/// Returns the events that can happen next, each with its earliest time.
fn events(model: &Model<'_>) -> Vec<(Event, Duration)> {
    let calls = &model.trace.calls;
    let pending: Vec<_> = (0..calls.len()).filter(|&call| !model.state.executed[call]).collect();
    let mut events = Vec::new();
    for (index, &call) in pending.iter().enumerate() {
        if pending[..index].iter().all(|&earlier| may_overtake(model.trace, call, earlier)) {
            events.push((Event::Execute(call), calls[call].sent));
            if calls[call].acquire().is_some() && model.reports_lost_grant(call) {
                events.push((Event::GrantBriefly(call), calls[call].sent));
            }
        }
    }
    events.extend(model.state.timers().map(|(event, deadline)| (event, deadline.earliest)));
    events
}

/// Returns whether a call can take effect before one that was sent earlier (`OP-8`, `XF-4`, `XO-3`).
fn may_overtake(trace: &Trace, call: usize, earlier: usize) -> bool {
    let [call, earlier] = [call, earlier].map(|call| &trace.calls[call]);
    if call.connection != earlier.connection {
        return true;
    }
    match (call.op, earlier.op) {
        (Op::Ping, _) | (_, Op::Ping) => true,
        (Op::Acquire(_) | Op::Disconnect, _) => false,
        (Op::Release { key, .. } | Op::Sentinel { key }, Op::Acquire(acquire)) if !call.is_extended() => {
            trace.is_cluster && !acquire.keys.contains(key)
        }
        (_, Op::Acquire(_)) => trace.is_cluster,
        _ => false,
    }
}

/// How far an order got before it failed on a reply. The fields are in order of importance.
#[derive(Clone, Copy, Default, PartialEq, PartialOrd)]
struct Progress {
    /// Whether that reply is the last of the trace, or is missing from a trace that only lacks replies.
    is_suspect: bool,
    consumed: usize,
    /// Whether that reply is the earliest that has not been consumed.
    is_next: bool,
}

/// The mismatches of the orders that explain the most replies, which are the most likely causes.
#[derive(Default)]
struct Furthest {
    /// Whether a missing reply is the most likely cause.
    suspects_missing: bool,
    progress: Progress,
    mismatches: Vec<Mismatch>,
}

impl Furthest {
    fn progress_at(&self, model: &Model<'_>, call: usize) -> Progress {
        Progress {
            is_suspect: model.peek(call).map_or(self.suspects_missing, |reply| reply.at == model.trace.now),
            consumed: model.state.consumed.iter().copied().map(usize::from).sum(),
            is_next: next_reply(model).is_none_or(|(_, next)| next == call),
        }
    }

    /// Records that an event rejected a reply.
    fn add(&mut self, model: &Model<'_>, mismatch: Mismatch) {
        self.insert(self.progress_at(model, mismatch.call), mismatch);
    }

    /// Records that no event has caused the next reply of a call so far.
    fn add_stuck(&mut self, model: &Model<'_>, call: usize) {
        let progress = self.progress_at(model, call);
        if progress >= self.progress {
            self.insert(progress, model.unsolicited(call));
        }
    }

    fn insert(&mut self, progress: Progress, mismatch: Mismatch) {
        if progress > self.progress {
            self.progress = progress;
            self.mismatches.clear();
        }
        let is_alternative = self.mismatches.iter().all(|it| it.call == mismatch.call && *it != mismatch);
        if progress == self.progress && is_alternative {
            self.mismatches.push(mismatch);
        }
    }
}
