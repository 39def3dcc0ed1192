//! Mutants of the scoped call and the job, which the simulation's extended runs must detect.

use crate::planting::{Bug, bug, edit};

/// These are numbered after `MODELLED`.
pub const SCOPES: &[Bug] = &[
    bug(
        "SC-3: the work has no grace",
        20,
        &[edit(
            "client/scope.rs",
            "signal_at: signal_at.min(until),",
            "signal_at: if PLANTED { until } else { signal_at.min(until) },",
        )],
    ),
    bug(
        "SC-4: a renewal revokes the signal",
        20,
        &[edit(
            "client/scope.rs",
            "let outcome = match (&self.stop, result) {",
            "self.stop.take_if(|stop| PLANTED && stop.loss.is_some() && self.now < self.validity.until);
            let outcome = match (&self.stop, result) {",
        )],
    ),
    bug(
        "SC-5: the lock is released when the work is signalled",
        20,
        &[edit(
            "client/scope/binding.rs",
            "action => return Some(action),",
            "action @ ScopeAction::Stop(_) if PLANTED => {
                let grant = &self.binding.ticket.as_ref()?.grant;
                broker.discard(now, grant.key.clone(), grant.token);
                return Some(action);
            }
            action => return Some(action),",
        )],
    ),
    bug(
        "SC-6: work that outlasts its ticket in a pause keeps its result",
        20,
        &[edit(
            "client/scope.rs",
            "if let Some(loss) = self.loss() {",
            "if let Some(loss) = self.loss().filter(|_| !PLANTED) {",
        )],
    ),
    bug(
        "SC-7: stopped work is recorded as done",
        20,
        &[edit(
            "client/scope/job.rs",
            "(RunResult::Failure(stop.reason.clone()), ScopeOutcome::Unrecorded(None))",
            "if PLANTED {
                return Step::Record;
            }
            (RunResult::Failure(stop.reason.clone()), ScopeOutcome::Unrecorded(None))",
        )],
    ),
    bug(
        "SC-7: the failure of the work is not reported",
        20,
        &[edit("client/scope/job.rs", "if self.wants_result() {", "if self.wants_result() && !PLANTED {")],
    ),
    bug(
        "ON-1: a run repeats the recorded number",
        20,
        &[edit(
            "client/scope/job.rs",
            "checkpoint.number >= self.options.number;",
            "checkpoint.number >= self.options.number + u64::from(PLANTED);",
        )],
    ),
    bug(
        "ON-3: an at-most-once run starts without its claim",
        20,
        &[edit(
            "client/scope/job.rs",
            "if self.options.is_at_most_once && !is_done {",
            "if self.options.is_at_most_once && !is_done && !PLANTED {",
        )],
    ),
];
