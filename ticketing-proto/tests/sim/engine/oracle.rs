use std::fmt::Write;

use super::clock::Time;
use super::facts::{Event, Facts};
use super::invariants::{self, Invariant};

/// An invariant violation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Violation {
    pub(crate) at: Time,
    pub(crate) invariant: &'static str,
    pub(crate) what: String,
}

/// Options for observing a run.
#[derive(Clone, Copy, Default)]
pub(crate) struct Watch {
    /// Whether to record a trace.
    pub(crate) is_traced: bool,
    /// Whether to ignore the server's counters until the end, so that only traffic and callers' results can
    /// reveal a bug.
    pub(crate) hides_counters: bool,
}

/// Checks every event of a run against the invariants.
pub(crate) struct Oracle {
    pub(crate) facts: Facts,
    invariants: Vec<Box<dyn Invariant>>,
    pub(crate) violation: Option<Violation>,
    pub(crate) hides_counters: bool,
    trace: Option<String>,
}

impl Oracle {
    pub(crate) fn new(sees_wire: bool, sees_requests: bool, watch: Watch) -> Self {
        Self {
            facts: Facts::new(sees_wire, sees_requests),
            invariants: invariants::all(),
            violation: None,
            hides_counters: watch.hides_counters,
            trace: watch.is_traced.then(String::new),
        }
    }

    /// Checks `event` against each invariant, then applies it to the facts. The first violation ends the run.
    pub(crate) fn see(&mut self, at: Time, event: &Event) {
        if !matches!(event, Event::Inspected { .. }) {
            self.note(at, || format!("{event:?}"));
        }
        if self.violation.is_some() {
            return;
        }
        for invariant in &mut self.invariants {
            if let Err(what) = invariant.check(&self.facts, event) {
                self.violation = Some(Violation { at, invariant: invariant.name(), what });
                return;
            }
        }
        self.facts.apply(event);
    }

    pub(crate) fn fail(&mut self, at: Time, what: String) {
        self.violate(at, "the run itself", what);
    }

    pub(crate) fn violate(&mut self, at: Time, invariant: &'static str, what: String) {
        self.violation.get_or_insert(Violation { at, invariant, what });
    }

    /// Adds a line to the trace if tracing is enabled.
    pub(crate) fn note(&mut self, at: Time, line: impl FnOnce() -> String) {
        if let Some(trace) = &mut self.trace {
            let line = line();
            writeln!(trace, "{:>13.6} {line}", at.as_secs_f64()).expect("writing to a string succeeds");
        }
    }

    pub(crate) fn into_trace(self) -> (Option<Violation>, String) {
        (self.violation, self.trace.unwrap_or_default())
    }
}
