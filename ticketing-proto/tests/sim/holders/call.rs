//! One call of the application, and its requests to the broker.

use std::sync::Arc;
use std::time::Duration;

use ticketing_proto::client::internal::{Ending, KeySet, TicketId};
use ticketing_proto::client::{
    AcquireId, Broker, CallError, CallId, JobOptions, LockOptions, Scope, ScopeAction, ScopeInput,
};
use ticketing_proto::id::RequestId;
use ticketing_proto::key::Key;
use ticketing_proto::time::Instant;
use ticketing_test_support::random::Random;

use super::adapter::Adapter;
use super::plan::{Plan, span_below};
use super::work::Work;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    Scoped,
    Term,
    /// A job with this number.
    Job(u64),
    Plain,
}

#[derive(Clone, Copy)]
pub(super) enum Stage {
    Acquiring(AcquireId),
    /// A job reads its checkpoint.
    Entering(TicketId),
    Working(Work),
    /// A job reports its result.
    Leaving(TicketId),
}

pub(super) struct Call {
    pub(super) kind: Kind,
    pub(super) keys: Vec<Key>,
    pub(super) max_hold: Option<Duration>,
    /// How a plain ticket ends.
    pub(super) ending: Ending,
    /// `None` for a plain ticket.
    pub(super) scope: Option<Scope>,
    pub(super) stage: Stage,
    pub(super) request: Option<RequestId>,
    /// The report that the scope waits for.
    report: Option<CallId>,
}

impl Call {
    /// Starts a random call. If it is a job, it has this `number`.
    pub(super) fn begin(
        now: Instant,
        names: [&str; 2],
        number: u64,
        plan: &Plan,
        broker: &mut Broker,
        random: &mut Random,
    ) -> Self {
        let mut options = LockOptions::renewing().lease(plan.lease).wait(plan.lease * 2);
        let max_hold = random.chance(20).then(|| plan.lease + span_below(random, plan.lease));
        if let Some(max_hold) = max_hold {
            options = options.max_hold(max_hold);
        }
        let kind = random.pick(&[Kind::Scoped, Kind::Term, Kind::Job(number), Kind::Plain, Kind::Plain]);
        if kind != Kind::Plain {
            options = options.grace(plan.grace);
        }
        let is_set = matches!(kind, Kind::Scoped | Kind::Plain) && random.chance(33);
        let names = if is_set { &names[..] } else { &names[..1] };
        let mut scope = match kind {
            Kind::Scoped => Some(Scope::new(now, names, &options)),
            Kind::Term => Some(Scope::term(now, names[0], &options)),
            Kind::Job(number) => Some(Scope::job(now, names[0], &options, JobOptions::new(number))),
            Kind::Plain => None,
        };
        if let Some(ScopeAction::Acquire(scoped)) = scope.as_mut().and_then(|scope| scope.poll_action(now)) {
            options = scoped;
        }
        let acquire = broker.acquire_with(now, names, &options).expect("valid options");
        let endings = [Ending::Release, Ending::Discard, Ending::Detach];
        Self {
            kind,
            keys: names.iter().map(|name| Key::new(name.as_bytes()).expect("a valid key")).collect(),
            max_hold,
            ending: if kind == Kind::Plain { random.pick(&endings) } else { Ending::Discard },
            scope,
            stage: Stage::Acquiring(acquire),
            request: None,
            report: None,
        }
    }

    pub(super) fn key_set(&self) -> KeySet {
        (self.keys.len() > 1).then(|| self.keys.iter().map(|key| key.as_str().into()).collect::<Arc<_>>())
    }

    /// Makes the reports of the scope. Returns its next other action, or `None` while a report is unanswered.
    pub(super) fn next_action(
        &mut self,
        now: Instant,
        ticket: TicketId,
        adapter: &mut Adapter,
    ) -> Option<ScopeAction> {
        let scope = self.scope.as_mut()?;
        let key = &self.keys[0];
        loop {
            scope.handle_input(now, adapter.holds.get(ticket)?.validity());
            if let Some(report) = self.report {
                let unanswered = adapter.is_driver_stopped.then_some(Err(CallError::Unconfirmed));
                let reply = adapter.broker.claim_advance(report).or(unanswered)?;
                self.report = None;
                scope.handle_input(now, ScopeInput::Checkpoint(reply));
            }
            self.report = match scope.poll_action(now)? {
                ScopeAction::Report(report) => Some(adapter.broker.report(now, key, ticket.0, report)),
                ScopeAction::ReportResult(report) => {
                    Some(adapter.broker.report_result(now, key, ticket.0, self.request?, report))
                }
                ScopeAction::Warn(_) => None,
                action => return Some(action),
            };
        }
    }
}
