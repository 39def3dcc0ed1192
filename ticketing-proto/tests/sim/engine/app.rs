//! Simulated applications, which acquire, claim, cancel and release locks.

use std::time::Duration;

use ticketing_proto::client::{AcquireError, AcquireOptions, Grant, ReleaseError, ReleaseId, Released};
use ticketing_proto::id::Token;
use ticketing_proto::key::Key;

use super::extended::{ExtendedPlan, is_extended};
use super::facts::{Call, CallNo, Event};
use super::plan::{AcquirePlan, Action, Ending, Fault};
use super::world::{Wake, World};

/// The deadline of a zero-wait acquire (CA-6).
const IMMEDIATE_TIMEOUT: Duration = Duration::from_secs(5);

/// Retry delay for a fault that finds no link or server to act on.
const FAULT_RETRY: Duration = Duration::from_millis(250);

/// The outcomes of acquires and releases that a batch must cover.
pub(crate) const OUTCOMES: [&str; 18] = [
    "auth",
    "busy",
    "cancelled",
    "client capacity",
    "closed",
    "granted",
    "indeterminate",
    "insufficient lease after a grant",
    "insufficient lease before the call",
    "invalid key",
    "not held",
    "owners exhausted",
    "protocol",
    "rejected",
    "released",
    "timeout",
    "unconfirmed",
    "unsupported duration",
];

const fn name(outcome: &Result<Grant, AcquireError>) -> &'static str {
    match outcome {
        Ok(_) => "granted",
        Err(error) => match error {
            AcquireError::InvalidKey(_) => "invalid key",
            AcquireError::UnsupportedDuration(_) => "unsupported duration",
            AcquireError::InsufficientLease { granted: None, .. } => "insufficient lease before the call",
            AcquireError::InsufficientLease { granted: Some(_), .. } => "insufficient lease after a grant",
            AcquireError::Timeout { .. } => "timeout",
            AcquireError::Busy => "busy",
            AcquireError::ClientCapacity => "client capacity",
            AcquireError::Closed => "closed",
            AcquireError::OwnersExhausted => "owners exhausted",
            AcquireError::Auth => "auth",
            AcquireError::Rejected(_) => "rejected",
            AcquireError::Protocol(_) => "protocol",
            AcquireError::Indeterminate => "indeterminate",
            _ => "another outcome",
        },
    }
}

impl World {
    pub(super) fn act(&mut self, number: usize) {
        let action = self.actions[number].1.clone();
        let client = match &action {
            Action::Acquire(AcquirePlan { client, .. })
            | Action::Close { client, .. }
            | Action::Crash { client, .. } => Some(*client),
            Action::Scope(plan) => Some(plan.client),
            Action::Fault(_) | Action::Set(_) => None,
        };
        // A paused process acts when it resumes.
        let until = match (client, &action) {
            (Some(client), _) => self.clients[client].paused_until,
            (None, Action::Fault(Fault::ShutServerDown { .. })) => self.host.paused_until,
            _ => self.now,
        };
        if until > self.now {
            return self.wake_at(until, Wake::Act(number));
        }
        self.oracle.note(self.now, || format!("{action:?}"));
        match action {
            Action::Acquire(plan) => self.begin(plan),
            Action::Scope(plan) => self.begin_scope(&plan),
            Action::Set(plan) => self.begin_set(plan),
            Action::Close { client, back_after } => {
                if self.clients[client].broker.is_some() && self.clients[client].back_after.is_none() {
                    self.count("operations");
                    self.clients[client].back_after = Some(back_after);
                    self.close(client);
                }
            }
            Action::Crash { client, back_after } => {
                if self.clients[client].broker.is_some() {
                    self.count("operations");
                    self.end_process(client);
                    self.wake_at(self.now + back_after, Wake::StartClient(client));
                }
            }
            Action::Fault(fault) => {
                if self.inject(fault) {
                    self.pending_faults -= 1;
                } else {
                    self.wake_at(self.now + FAULT_RETRY, Wake::Act(number));
                }
            }
        }
    }

    pub(super) fn begin(&mut self, plan: AcquirePlan) {
        if self.clients[plan.client].broker.is_none() {
            return;
        }
        self.count("operations");
        let options =
            AcquireOptions::new(plan.budget).wait(plan.wait).lease(plan.lease).response_grace(plan.grace);
        self.inject_copy_fault(&plan);
        match self.acquire_with(plan.client, &plan.key, options, plan.is_try, plan.extended.as_deref()) {
            Ok(call) => {
                if let Some(after) = plan.cancels_after {
                    self.wake_at(self.now + after, Wake::Cancel(call));
                }
                // The call may have completed already, before its script was registered.
                self.wake_at(self.now + plan.claims_after, Wake::Claim(call));
                self.scripts.insert(call, plan);
            }
            Err(error) => self.count(name(&Err(error))),
        }
    }

    /// Starts an acquire.
    pub(crate) fn acquire(
        &mut self,
        client: usize,
        key: &str,
        options: AcquireOptions,
        is_try: bool,
    ) -> Result<CallNo, AcquireError> {
        self.acquire_with(client, key, options, is_try, None)
    }

    fn acquire_with(
        &mut self,
        client: usize,
        key: &str,
        options: AcquireOptions,
        is_try: bool,
        extended: Option<&ExtendedPlan>,
    ) -> Result<CallNo, AcquireError> {
        let second_key = extended.and_then(|plan| plan.second_key.as_deref());
        let now = self.client_now(client);
        let Some(broker) = &mut self.clients[client].broker else { return Err(AcquireError::Closed) };
        let id = if let Some(plan) = extended {
            let options = plan.options(options, is_try, self.oracle.facts.calls.len());
            broker.acquire_with(now, &[second_key.unwrap_or(key), key], &options)
        } else if is_try {
            broker.acquire_unless_full(now, key, options)
        } else {
            broker.acquire(now, key, options)
        }?;
        let whole_secs = |span: Duration| Duration::from_secs(span.as_nanos().div_ceil(1_000_000_000) as u64);
        let wait = whole_secs(options.wait);
        let grace = options.response_grace.unwrap_or_default();
        // XA-3
        let may_be_extended = self.transport.is_extended && is_extended(client) && !grace.is_zero();
        let time = if wait.is_zero() || may_be_extended { wait.max(IMMEDIATE_TIMEOUT) } else { wait };
        let call = self.oracle.facts.add_call(Call {
            process: self.clients[client].process,
            owner: id.owner().value(),
            key: key.into(),
            second_key: second_key.map(Into::into),
            limit: extended.and_then(|plan| plan.limit).unwrap_or(1),
            slot: 0,
            deadline: now + time,
            grace,
            is_immediate: wait.is_zero(),
            lease: whole_secs(options.lease),
            budget: options.min_work_budget,
            is_over: false,
            is_cancelled: false,
            is_claimed: false,
            ticket: None,
            released: None,
            begun: None,
        });
        self.clients[client].calls.insert(id, call);
        self.clients[client].recent_calls.push(call);
        self.see(&Event::Called { call });
        self.client_turn(client);
        Ok(call)
    }

    /// Returns the client that made `call` if its process is running. If it is paused, schedules `wake` for
    /// when it resumes.
    pub(super) fn caller(&mut self, call: CallNo, wake: Wake) -> Option<usize> {
        let process = self.oracle.facts.calls[call].process;
        let client = self.processes[process];
        let host = &self.clients[client];
        if host.process != process || host.broker.is_none() {
            return None;
        }
        if host.paused_until > self.now {
            self.wake_at(self.clients[client].paused_until, wake);
            return None;
        }
        Some(client)
    }

    pub(super) fn claim_if_completed(&mut self, call: CallNo) {
        let Call { is_over, is_claimed, is_cancelled, .. } = self.oracle.facts.calls[call];
        if is_over && !is_claimed && !is_cancelled && self.caller(call, Wake::Claim(call)).is_some() {
            self.claim(call);
        }
    }

    /// Claims the outcome of a call, if there is one.
    pub(crate) fn claim(&mut self, call: CallNo) -> Option<Result<Grant, AcquireError>> {
        let process = self.oracle.facts.calls[call].process;
        let owner = self.oracle.facts.calls[call].owner;
        let client = self.processes[process];
        let now = self.client_now(client);
        let host = &mut self.clients[client];
        let id = host.calls.iter().find(|&(id, _)| id.owner().value() == owner).map(|(&id, _)| id)?;
        let outcome = host.broker.as_mut()?.claim(now, id)?;
        host.calls.remove(&id);
        let slot =
            outcome.as_ref().ok().and_then(|grant| host.broker.as_ref()?.slot(&grant.key, grant.token));
        if let Some(slot @ 1..) = slot {
            self.oracle.facts.calls[call].slot = slot;
            self.count("a key was shared");
        }
        self.count(name(&outcome));
        let valid_until =
            outcome.as_ref().ok().map(|grant| self.clients[client].clock.when(grant.valid_until));
        self.see(&Event::Claimed { call, now, time: self.now, outcome: outcome.clone(), valid_until });
        if let (Some(script), Some(valid_until)) = (self.scripts.get(&call), valid_until) {
            let until = match script.ending {
                Ending::Overstay => valid_until + Duration::from_millis(300),
                Ending::Leak => valid_until,
                _ => self.now + script.works_for,
            };
            let advances_at = script
                .extended
                .as_ref()
                .filter(|plan| plan.advances)
                .map(|_| self.now + script.works_for / 2);
            if let Some((after, _)) = script.extended.as_deref().and_then(|plan| plan.renewal) {
                self.wake_at(self.now + after, Wake::Renew(call));
            }
            if let Some(at) = advances_at {
                self.wake_at(at, Wake::Advance(call));
            }
            self.wake_at(until, Wake::Dispose(call));
        }
        self.client_turn(client);
        Some(outcome)
    }

    pub(super) fn cancel_if_unclaimed(&mut self, call: CallNo) {
        if !self.oracle.facts.calls[call].is_claimed && self.caller(call, Wake::Cancel(call)).is_some() {
            self.cancel(call);
        }
    }

    pub(crate) fn cancel(&mut self, call: CallNo) {
        let Call { process, owner, .. } = self.oracle.facts.calls[call];
        let client = self.processes[process];
        let now = self.client_now(client);
        let host = &mut self.clients[client];
        let id = host.calls.iter().find(|&(id, _)| id.owner().value() == owner).map(|(&id, _)| id);
        if let (Some(id), Some(broker)) = (id, &mut host.broker) {
            broker.cancel(now, id);
            host.calls.remove(&id);
            self.count("operations");
            self.count("cancelled");
            self.see(&Event::Cancelled { call, now });
            self.client_turn(client);
        }
    }

    /// Disposes of a ticket as its script specifies.
    pub(super) fn dispose(&mut self, call: CallNo) {
        if self.caller(call, Wake::Dispose(call)).is_none() {
            return;
        }
        let Some(script) = self.scripts.get(&call) else { return };
        match script.ending {
            Ending::Leak if script.extended.as_deref().is_some_and(ExtendedPlan::is_endless) => {
                self.discard(call);
            }
            Ending::Leak => {}
            Ending::Drop => self.discard(call),
            Ending::Release | Ending::Overstay => _ = self.release(call),
            Ending::ReleaseTwice => {
                self.release(call);
                self.release(call);
            }
            Ending::ReleaseAndForget => {
                if let Some((client, id)) = self.release(call) {
                    self.clients[client].releases.remove(&id);
                    self.with_broker(client, |broker, now| broker.forget_release(now, id));
                }
            }
        }
    }

    /// Releases a ticket.
    pub(crate) fn release(&mut self, call: CallNo) -> Option<(usize, ReleaseId)> {
        let (client, key, token) = self.give_up(call)?;
        let now = self.client_now(client);
        let id = self.clients[client].broker.as_mut()?.release(now, &key, token);
        self.clients[client].releases.insert(id, (call, now));
        self.client_turn(client);
        Some((client, id))
    }

    pub(crate) fn discard(&mut self, call: CallNo) {
        if let Some((client, key, token)) = self.give_up(call) {
            self.with_broker(client, |broker, now| broker.discard(now, key, token));
        }
    }

    fn give_up(&mut self, call: CallNo) -> Option<(usize, Key, Token)> {
        let Call { process, ref key, ref ticket, .. } = self.oracle.facts.calls[call];
        let token = Token::new(ticket.as_ref()?.token)?;
        let key = Key::new(key.as_bytes()).expect("it was granted");
        let client = self.processes[process];
        let now = self.client_now(client);
        self.clients[client].recent_releases.push(now);
        self.count("operations");
        self.see(&Event::GaveUp { call, now });
        Some((client, key, token))
    }

    pub(super) fn claim_release(&mut self, client: usize, id: ReleaseId) {
        let now = self.client_now(client);
        let Some((call, called)) = self.clients[client].releases.remove(&id) else { return };
        let outcome = self.clients[client].broker.as_mut().and_then(|broker| broker.claim_release(id));
        self.count(match outcome {
            Some(Ok(Released::Released)) => "released",
            Some(Ok(Released::NotHeld)) => "not held",
            Some(Ok(Released::Over)) => "over",
            Some(Err(ReleaseError::Unconfirmed)) => "unconfirmed",
            _ => "another outcome of a release",
        });
        let outcome = outcome.and_then(Result::ok);
        let resumed = self.clients[client].resumed;
        self.see(&Event::ReleaseEnded { call, now, called, resumed, outcome });
    }

    /// Terminates a client process, and closes its sockets as the kernel would.
    pub(super) fn end_process(&mut self, client: usize) {
        let host = &mut self.clients[client];
        let process = host.process;
        host.broker = None;
        host.due = None;
        host.connecting.clear();
        host.calls.clear();
        host.recent_calls.clear();
        host.recent_releases.clear();
        host.releases.clear();
        host.advances.clear();
        host.runs.clear();
        host.back_after = None;
        host.closes_by = None;
        for link in host.links.clone() {
            self.close_client_end(link);
        }
        self.see(&Event::Died { process });
    }
}
