//! The application: one series of calls, their work, and the guards that the work leaves behind.

use std::time::Duration;

use ticketing_proto::client::internal::{Ending, Notice, Retry, TicketEnd, TicketId};
use ticketing_proto::client::{AcquireId, ReleaseError, ScopeAction, ScopeInput};
use ticketing_proto::time::Instant;
use ticketing_test_support::random::Random;

use super::adapter::Adapter;
use super::call::{Call, Kind, Stage};
use super::oracle::Oracle;
use super::plan::{Plan, span_below};
use super::work::Work;

pub(super) struct Task {
    keys: [&'static str; 2],
    random: Random,
    call: Option<Call>,
    calls: u64,
    next_call_at: Instant,
    guards: Vec<Work>,
}

impl Task {
    pub(super) const fn new(keys: [&'static str; 2], random: Random) -> Self {
        Self { keys, random, call: None, calls: 0, next_call_at: Instant::ORIGIN, guards: Vec::new() }
    }

    pub(super) fn tick(&mut self, now: Instant, plan: &Plan, adapter: &mut Adapter, oracle: &mut Oracle) {
        let ended: Vec<_> = self.guards.extract_if(.., |guard| guard.has_ended(now, adapter)).collect();
        for guard in ended {
            adapter.holds.end_guard(now, guard.ticket, &mut adapter.broker);
            oracle.note_guard_end(now, guard.ticket);
        }
        self.call = match self.call.take() {
            None if self.next_call_at <= now && now < plan.close_at => {
                self.calls += 1;
                Some(Call::begin(now, self.keys, self.calls, plan, &mut adapter.broker, &mut self.random))
            }
            None => None,
            Some(call) => match call.stage {
                Stage::Acquiring(acquire) => self.claim(now, call, acquire, adapter, oracle),
                Stage::Entering(ticket) => self.enter(now, call, ticket, plan, adapter, oracle),
                Stage::Working(work) => Some(Self::work(now, call, work, adapter, oracle)),
                Stage::Leaving(ticket) => self.leave(now, call, ticket, adapter, oracle),
            },
        };
        adapter.handle_events(now, plan);
    }

    fn claim(
        &mut self,
        now: Instant,
        mut call: Call,
        acquire: AcquireId,
        adapter: &mut Adapter,
        oracle: &mut Oracle,
    ) -> Option<Call> {
        let Some(result) = adapter.broker.claim_issued(now, acquire) else {
            return (!adapter.is_driver_stopped).then_some(call);
        };
        if let Some(scope) = &mut call.scope {
            let acquired = result.as_ref().map(|issued| issued.grant.token).map_err(Clone::clone);
            scope.handle_input(now, ScopeInput::Acquired(acquired));
        }
        let Ok(issued) = result else { return self.finish(now, call, oracle) };
        let ticket = (issued.grant.token, acquire.owner());
        adapter.holds.insert(now, ticket, &issued, call.key_set());
        if call.kind == Kind::Term {
            adapter.holds.begin_term(ticket);
        }
        oracle.note_grant(now, ticket, &issued, &call);
        call.request = issued.request;
        call.stage = Stage::Entering(ticket);
        Some(call)
    }

    /// Starts the work and its guards, unless the scope ends without them.
    fn enter(
        &mut self,
        now: Instant,
        mut call: Call,
        ticket: TicketId,
        plan: &Plan,
        adapter: &mut Adapter,
        oracle: &mut Oracle,
    ) -> Option<Call> {
        match call.next_action(now, ticket, adapter) {
            None if call.scope.is_some() => return Some(call),
            None | Some(ScopeAction::Start { .. }) => {}
            Some(action) => return self.end(now, call, ticket, Some(&action), adapter, oracle),
        }
        for _ in 0..self.random.pick(&[0, 0, 1, 2]) {
            adapter.holds.add_guard(ticket);
            oracle.note_guard(ticket);
            self.guards.push(Work::new(now, ticket, Notice::Guard, plan, &mut self.random));
        }
        call.stage = Stage::Working(Work::new(now, ticket, Notice::Signal, plan, &mut self.random));
        Some(call)
    }

    /// Lets the work run. It always succeeds, even after its signal.
    fn work(
        now: Instant,
        mut call: Call,
        mut work: Work,
        adapter: &mut Adapter,
        oracle: &mut Oracle,
    ) -> Call {
        call.stage =
            if work.has_ended(now, adapter) { Stage::Leaving(work.ticket) } else { Stage::Working(work) };
        if let (Stage::Leaving(ticket), Some(scope)) = (call.stage, &mut call.scope) {
            adapter.holds.end_work(now, ticket);
            let hold = adapter.holds.get(ticket).expect("a hold outlasts its ticket");
            scope.handle_input(now, hold.validity());
            scope.handle_work_end(now, Ok(()));
            oracle.note_work_end(now, ticket, hold);
        }
        call
    }

    fn leave(
        &mut self,
        now: Instant,
        mut call: Call,
        ticket: TicketId,
        adapter: &mut Adapter,
        oracle: &mut Oracle,
    ) -> Option<Call> {
        match call.next_action(now, ticket, adapter) {
            None if call.scope.is_some() => Some(call),
            action => self.end(now, call, ticket, action.as_ref(), adapter, oracle),
        }
    }

    /// Ends the ticket, as the last `action` of its scope requests.
    fn end(
        &mut self,
        now: Instant,
        mut call: Call,
        ticket: TicketId,
        action: Option<&ScopeAction>,
        adapter: &mut Adapter,
        oracle: &mut Oracle,
    ) -> Option<Call> {
        let ending = if action == Some(&ScopeAction::Release) { Ending::Release } else { call.ending };
        match adapter.holds.end_ticket(now, ticket, ending, &mut adapter.broker) {
            TicketEnd::Releasing { id, .. } => adapter.broker.forget_release(now, id),
            TicketEnd::ReleasingLate { .. } => oracle.note_late_release(ticket),
            TicketEnd::Guarded | TicketEnd::Done => {}
        }
        oracle.note_ticket_end(now, ticket);
        if let Some(scope) = &mut call.scope {
            scope.handle_input(now, ScopeInput::Released(Err(ReleaseError::Unconfirmed)));
        }
        self.finish(now, call, oracle)
    }

    /// Schedules the next call, which a campaign makes by itself after some outcomes.
    fn finish(&mut self, now: Instant, call: Call, oracle: &mut Oracle) -> Option<Call> {
        self.next_call_at = now + span_below(&mut self.random, Duration::from_secs(3));
        let Some(ScopeAction::Finish(outcome)) = call.scope?.poll_action(now) else { return None };
        match call.kind {
            Kind::Term => {
                let retry = Retry::after(&outcome);
                oracle.note_term_end(&outcome, retry);
                self.next_call_at = retry.map_or(self.next_call_at, |retry| now + retry.pause);
            }
            Kind::Job(_) => oracle.note_job_end(&outcome),
            Kind::Scoped | Kind::Plain => {}
        }
        None
    }
}
