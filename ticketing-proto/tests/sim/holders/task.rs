//! The application: one key's series of calls, their work, and the guards that the work leaves behind.

use std::time::Duration;

use ticketing_proto::client::internal::{Ending, Notice, Retry, TicketId};
use ticketing_proto::client::{AcquireId, LockOptions, Scope, ScopeAction, ScopeInput};
use ticketing_proto::key::Key;
use ticketing_proto::time::Instant;
use ticketing_test_support::random::Random;

use super::adapter::Adapter;
use super::oracle::{Kind, Oracle};
use super::plan::{Plan, span_below};

/// Work or a guard. It runs on a thread that the runtime does not block.
#[derive(Clone, Copy)]
struct Work {
    ticket: TicketId,
    notice: Notice,
    ends_at: Instant,
    /// How long it needs to stop after its signal. `None` if it ignores the signal, as a stored guard does.
    stops_in: Option<Duration>,
}

impl Work {
    fn new(now: Instant, ticket: TicketId, notice: Notice, plan: &Plan, random: &mut Random) -> Self {
        let stops_in = match random.below(4) {
            0 => None,
            1 => Some(Duration::ZERO),
            _ => Some(span_below(random, plan.lease * 2)),
        };
        let ends_at = plan.quiet_at().min(now + span_below(random, plan.lease * 5));
        Self { ticket, notice, ends_at, stops_in }
    }

    fn has_ended(&mut self, now: Instant, adapter: &Adapter) -> bool {
        let hold = adapter.holds.get(self.ticket).expect("a hold outlasts its ticket and guards");
        if let Some(delay) = self.stops_in
            && hold.reason(now, self.notice).is_some()
        {
            self.ends_at = self.ends_at.min(now + delay);
        }
        self.ends_at <= now
    }
}

/// An acquire, and then the work of its ticket.
struct Call {
    kind: Kind,
    /// `None` for a plain ticket.
    scope: Option<Scope>,
    max_hold: Option<Duration>,
    acquire: Option<AcquireId>,
    work: Option<Work>,
}

pub(super) struct Task {
    key: Key,
    random: Random,
    call: Option<Call>,
    next_call_at: Instant,
    guards: Vec<Work>,
}

impl Task {
    pub(super) fn new(key: &str, random: Random) -> Self {
        let key = Key::new(key.as_bytes()).expect("a valid key");
        Self { key, random, call: None, next_call_at: Instant::ORIGIN, guards: Vec::new() }
    }

    pub(super) fn tick(&mut self, now: Instant, plan: &Plan, adapter: &mut Adapter, oracle: &mut Oracle) {
        let ended: Vec<_> = self.guards.extract_if(.., |guard| guard.has_ended(now, adapter)).collect();
        for guard in ended {
            adapter.holds.end_guard(now, guard.ticket, &mut adapter.broker);
            oracle.note_guard_end(now, guard.ticket);
        }
        self.call = match self.call.take() {
            None if self.next_call_at <= now && now < plan.close_at => self.begin(now, plan, adapter),
            None => None,
            Some(call) if call.acquire.is_some() => self.claim(now, call, plan, adapter, oracle),
            Some(call) => self.work(now, call, adapter, oracle),
        };
        adapter.handle_events(now, plan);
    }

    fn begin(&mut self, now: Instant, plan: &Plan, adapter: &mut Adapter) -> Option<Call> {
        let mut options = LockOptions::renewing().lease(plan.lease).wait(plan.lease * 2);
        let max_hold = self.random.chance(20).then(|| plan.lease + span_below(&mut self.random, plan.lease));
        if let Some(max_hold) = max_hold {
            options = options.max_hold(max_hold);
        }
        let kind = self.random.pick(&[Kind::Scoped, Kind::Term, Kind::Plain]);
        if kind != Kind::Plain {
            options = options.grace(plan.grace);
        }
        let mut scope = match kind {
            Kind::Scoped => Some(Scope::new(now, &[self.key.as_str()], &options)),
            Kind::Term => Some(Scope::term(now, self.key.as_str(), &options)),
            Kind::Plain => None,
        };
        if let Some(ScopeAction::Acquire(scoped)) = scope.as_mut().and_then(|scope| scope.poll_action(now)) {
            options = scoped;
        }
        let acquire =
            adapter.broker.acquire_with(now, &[self.key.as_str()], &options).expect("valid options");
        Some(Call { kind, scope, max_hold, acquire: Some(acquire), work: None })
    }

    fn claim(
        &mut self,
        now: Instant,
        mut call: Call,
        plan: &Plan,
        adapter: &mut Adapter,
        oracle: &mut Oracle,
    ) -> Option<Call> {
        let acquire = call.acquire?;
        let Some(result) = adapter.broker.claim_issued(now, acquire) else {
            return (!adapter.is_driver_stopped).then_some(call);
        };
        call.acquire = None;
        if let Some(scope) = &mut call.scope {
            let acquired = result.as_ref().map(|issued| issued.grant.token).map_err(Clone::clone);
            scope.handle_input(now, ScopeInput::Acquired(acquired));
        }
        let Ok(issued) = result else { return self.finish(now, call, oracle) };
        let ticket = (issued.grant.token, acquire.owner());
        adapter.holds.insert(now, ticket, &issued, None);
        if call.scope.as_ref().is_some_and(Scope::is_term) {
            adapter.holds.begin_term(ticket);
        }
        let mut work = Work::new(now, ticket, Notice::Signal, plan, &mut self.random);
        let mut guards = self.random.below(3);
        if let Some(scope) = &mut call.scope {
            scope.handle_input(now, adapter.holds.get(ticket)?.validity());
            if !matches!(scope.poll_action(now), Some(ScopeAction::Start { .. })) {
                call.scope = None;
                work.ends_at = now;
                guards = 0;
            }
        }
        for _ in 0..guards {
            adapter.holds.add_guard(ticket);
            self.guards.push(Work::new(now, ticket, Notice::Guard, plan, &mut self.random));
        }
        oracle.note_grant(now, ticket, &issued, call.kind, call.max_hold, guards);
        Some(Call { work: Some(work), ..call })
    }

    /// Ends the ticket once its work has ended.
    fn work(
        &mut self,
        now: Instant,
        mut call: Call,
        adapter: &mut Adapter,
        oracle: &mut Oracle,
    ) -> Option<Call> {
        let work = call.work.as_mut()?;
        let ticket = work.ticket;
        if !work.has_ended(now, adapter) {
            return Some(call);
        }
        if let Some(scope) = &mut call.scope {
            adapter.holds.end_work(now, ticket);
            scope.handle_input(now, adapter.holds.get(ticket)?.validity());
            scope.handle_work_end(now, Ok(()));
        }
        if adapter.holds.end_ticket(now, ticket, Ending::Release).is_some() {
            adapter.broker.discard(now, self.key.clone(), ticket.0);
        }
        oracle.note_ticket_end(now, ticket);
        self.finish(now, call, oracle)
    }

    /// Schedules the next call, which a campaign makes by itself after some outcomes.
    fn finish(&mut self, now: Instant, call: Call, oracle: &mut Oracle) -> Option<Call> {
        self.next_call_at = now + span_below(&mut self.random, Duration::from_secs(3));
        let mut scope = call.scope.filter(Scope::is_term)?;
        while let Some(action) = scope.poll_action(now) {
            if let ScopeAction::Finish(outcome) = action {
                let retry = Retry::after(&outcome);
                oracle.note_term_end(&outcome, retry);
                self.next_call_at = retry.map_or(self.next_call_at, |retry| now + retry.pause);
            }
        }
        None
    }
}
