//! The client side of the extended protocol (`conformance/EXTENSION.md`).
//!
//! `Acquires` admits every acquire and validates every grant. In between, `Resumables` owns the acquires that
//! use an extended connection. `Holds` owns their tickets, and `Calls` retries the renewals and cancels that
//! both of them and the application make. `Extension` passes results between the three.

use alloc::collections::{BTreeMap, VecDeque};
use core::time::Duration;

use self::calls::{CALL_TIMEOUT, Calls, Origin};
use self::holds::{Holds, Renewal};
use self::ids::HoldId;
use self::resumables::{Context, Resumables};
use super::acquires::{Acquires, Handoff};
use super::error::{AcquireError, CallError, ProtocolError};
use super::event::{CallId, Event, Stats};
use super::frame_id::FrameId;
use super::links::Links;
use super::sender::Item;
use super::timers::earlier;
use crate::id::{Owner, RequestId, Token};
use crate::key::Key;
use crate::limits::Lease;
use crate::time::Instant;
use crate::wire::extended::{Reason, Reply, Request};

mod calls;
mod holds;
mod ids;
mod resumable;
mod resumables;

pub(super) use calls::{Answer, Op, Outcome};

/// How long cancels and releases of extended holds are retried. This outlasts several elections.
pub(super) const BACKGROUND_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum number of background releases of extended holds, and of withdrawn grants.
pub(super) const MAX_BACKGROUND: usize = 1 << 17;
/// How often a request that only finds base connections checks again.
const RECHECK: Duration = Duration::from_millis(250);

/// Subtracts the clock drift allowance of 1000 ppm (`CD-3`).
fn less_drift(span: Duration) -> Duration {
    span - span / 1000
}

/// The way a frame ended without a result.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Fate {
    Unsent,
    /// The node did not execute it (`XF-2`).
    Redirected,
    /// Its connection closed.
    Lost,
    /// The node does not know the outcome.
    Unknown,
}

impl Fate {
    pub(super) const fn of(reply: Reply<'_>) -> Option<Self> {
        match reply {
            Reply::Moved { .. } | Reply::Error { reason: Reason::NotActive | Reason::NoLeader, .. } => {
                Some(Self::Redirected)
            }
            Reply::Unknown { .. } => Some(Self::Unknown),
            _ => None,
        }
    }

    pub(super) const fn may_be_executed(self) -> bool {
        matches!(self, Self::Lost | Self::Unknown)
    }

    /// Returns whether the connection stays open, so that an immediate retry could spin.
    const fn needs_pause(self) -> bool {
        matches!(self, Self::Redirected | Self::Unknown)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Timer {
    Hold(HoldId),
    Acquire(Owner),
    Call(CallId),
    Recheck,
}

/// A call that the application has not claimed.
#[derive(Debug)]
enum Claim {
    /// Contains the event that announces the result.
    Pending(Event),
    Ended(Outcome),
}

#[derive(Default, Debug)]
pub(super) struct Extension {
    resumables: Resumables,
    calls: Calls,
    pub(super) holds: Holds,
    claims: BTreeMap<CallId, Claim>,
    events: VecDeque<Event>,
    recheck_at: Option<Instant>,
    is_closing: bool,
    renewals: u64,
    overflowed: u64,
}

impl Extension {
    pub(super) fn new(seed: [u8; 32]) -> Self {
        Self { resumables: Resumables::new(seed), ..Self::default() }
    }

    pub(super) const fn add_stats(&self, stats: &mut Stats) {
        stats.renewals = self.renewals;
        stats.resumes = self.resumables.resumes;
        stats.lost_tickets = self.holds.lost;
        stats.compensations_expired += self.resumables.unconfirmed;
        stats.compensations_overflowed += self.overflowed;
    }

    /// Returns the number of calls in flight.
    pub(super) fn outstanding(&self) -> usize {
        self.calls.len()
    }

    /// Returns whether no request is waiting for a server.
    pub(super) fn is_idle(&self) -> bool {
        self.resumables.in_flight == 0 && self.calls.are_settled()
    }

    pub(super) fn holds_nothing(&self) -> bool {
        self.is_idle() && self.holds.is_empty()
    }

    pub(super) fn poll_event(&mut self) -> Option<Event> {
        self.holds.events.pop_front().or_else(|| self.events.pop_front())
    }

    pub(super) fn next_timer(&self) -> Option<(Instant, Timer)> {
        let hold = self.holds.timers.first().map(|(at, id)| (at, Timer::Hold(id)));
        let acquire = self.resumables.timers.first().map(|(at, owner)| (at, Timer::Acquire(owner)));
        let call = self.calls.timers.first().map(|(at, id)| (at, Timer::Call(id)));
        earlier(earlier(hold, acquire), earlier(call, self.recheck_at.map(|at| (at, Timer::Recheck))))
    }

    /// Handles the timers that are due.
    pub(super) fn handle_timeout(&mut self, now: Instant, acquires: &mut Acquires, links: &mut Links) {
        while let Some((_, timer)) = self.next_timer().filter(|&(at, _)| at <= now) {
            let cx = &mut Context { now, acquires, calls: &mut self.calls, links };
            match timer {
                Timer::Hold(id) => self.holds.handle_timeout(now, id, cx.calls, cx.links),
                Timer::Acquire(owner) => self.resumables.handle_timeout(owner, cx),
                Timer::Call(id) => cx.calls.handle_timeout(now, id, cx.links),
                Timer::Recheck => self.recheck_at = None,
            }
        }
    }

    /// Returns the frame for a copy or call, unless it must no longer be sent.
    pub(super) fn request(&self, now: Instant, item: Item, stamp: u32) -> Option<Request<'_>> {
        match item {
            Item::Copy(number) => self.resumables.request(now, number, stamp),
            Item::Call(number) => match self.calls.request(now, number)? {
                (_, Origin::ManualRenewal(hold)) if !self.holds.is_valid(now, hold) => None,
                (request, _) => Some(request),
            },
            Item::Acquire(_) | Item::Release(_) => None,
        }
    }

    pub(super) fn wants_copy(&self, number: u64) -> bool {
        self.resumables.is_wanted(number)
    }

    pub(super) fn handle_reply(
        &mut self,
        now: Instant,
        link: usize,
        id: FrameId,
        reply: Reply<'_>,
        acquires: &mut Acquires,
        links: &mut Links,
    ) -> Result<(), ProtocolError> {
        let cx = &mut Context { now, acquires, calls: &mut self.calls, links };
        match id {
            FrameId::Copy(number) => self.resumables.handle_reply(link, number, reply, cx),
            FrameId::Call(number) => cx.calls.handle_reply(now, link, number, reply, cx.links),
            FrameId::Release(_) | FrameId::Probe => Err(ProtocolError::UnknownAnswer),
        }
    }

    pub(super) fn handle_fate(
        &mut self,
        now: Instant,
        item: Item,
        fate: Fate,
        acquires: &mut Acquires,
        links: &mut Links,
    ) {
        let cx = &mut Context { now, acquires, calls: &mut self.calls, links };
        match item {
            Item::Copy(number) => self.resumables.handle_fate(number, fate, cx),
            Item::Call(number) => cx.calls.handle_fate(now, number, fate, cx.links),
            Item::Acquire(_) | Item::Release(_) => {}
        }
    }

    /// Fails the unsent requests after every connection was refused (`CC-3`).
    pub(super) fn fail_unauthenticated(&mut self, now: Instant, acquires: &mut Acquires, links: &mut Links) {
        self.calls.fail_unauthenticated(links);
        self.resumables
            .fail_all(&AcquireError::Auth, &mut Context { now, acquires, calls: &mut self.calls, links });
    }

    /// Stops acquiring and renewing. Cancels continue.
    pub(super) fn close(&mut self, now: Instant, acquires: &mut Acquires, links: &mut Links) {
        self.is_closing = true;
        self.calls.close(links);
        self.resumables
            .fail_all(&AcquireError::Closed, &mut Context { now, acquires, calls: &mut self.calls, links });
    }

    /// Moves requests to the leader after the routes have changed.
    pub(super) fn reroute(&mut self, links: &mut Links) {
        self.resumables.reroute(links);
        self.calls.reroute(links);
    }

    /// Passes on all results, and sends every request that has a connection.
    pub(super) fn dispatch(&mut self, now: Instant, acquires: &mut Acquires, links: &mut Links) {
        while let Some((owner, handoff)) = acquires.poll_handoff() {
            let cx = &mut Context { now, acquires, calls: &mut self.calls, links };
            match handoff {
                Handoff::Begin { terms, deadline, link } => {
                    self.resumables.begin(owner, terms, deadline, link, cx);
                }
                Handoff::Abandon => self.resumables.abandon(owner, cx),
                Handoff::Ticket { grant, from, extras } => {
                    self.holds.insert(now, owner, grant, self.resumables.claim(owner, from, cx), extras);
                }
            }
        }
        loop {
            self.deliver_results(now, acquires, links);
            if links.is_stopping() {
                self.calls.stop(links);
            } else if !self.is_closing {
                self.holds.dispatch(now, &mut self.calls);
            }
            self.calls.dispatch(now, links);
            if !self.calls.has_ended() {
                break;
            }
        }
        self.resumables.dispatch(&mut Context { now, acquires, calls: &mut self.calls, links });
        acquires.resumable = self.resumables.in_flight;
        let is_blocked = (self.calls.has_pending() || self.resumables.has_pending()) && links.is_any_ready();
        self.recheck_at = is_blocked.then(|| self.recheck_at.unwrap_or(now + RECHECK));
    }

    fn deliver_results(&mut self, now: Instant, acquires: &mut Acquires, links: &mut Links) {
        while let Some((id, origin, mut outcome)) = self.calls.poll_ended() {
            if let Origin::AutoRenewal(hold) = origin {
                self.holds.end_auto_renewal(hold);
            }
            let cx = &mut Context { now, acquires, calls: &mut self.calls, links };
            match origin {
                Origin::AutoRenewal(hold) | Origin::ManualRenewal(hold) => {
                    outcome = self.holds.handle_renewal(now, hold, id, outcome, cx.calls, cx.links);
                }
                Origin::Acquire(owner) => self.resumables.handle_cancelled(owner, id, outcome.is_ok(), cx),
                Origin::Application | Origin::Background => {}
            }
            self.renewals += u64::from(matches!(outcome, Ok(Answer::ValidUntil(_))));
            if let Some(&Claim::Pending(event)) = self.claims.get(&id) {
                self.claims.insert(id, Claim::Ended(outcome));
                self.events.push_back(event);
            }
        }
    }

    /// Forgets the ticket for `key` and `token`, and returns its state if the hold is extended.
    pub(super) fn end_ticket(&mut self, key: &Key, token: Token, links: &mut Links) -> Option<Renewal> {
        let mut renewal = None;
        while let Some((id, _)) = self.holds.find(key, token) {
            renewal = renewal.or(self.holds.remove(id, &mut self.calls, links)?.renewal);
        }
        renewal
    }

    pub(super) fn renew(
        &mut self,
        now: Instant,
        hold: HoldId,
        lease: Option<Lease>,
        links: &mut Links,
    ) -> Result<CallId, CallError> {
        self.holds.renew(now, hold, lease, &mut self.calls, links)
    }

    pub(super) fn call(&mut self, now: Instant, op: Op) -> CallId {
        self.calls.begin(op, Origin::Application, now + CALL_TIMEOUT)
    }

    pub(super) fn cancel(&mut self, now: Instant, request: RequestId, links: &mut Links) -> CallId {
        self.holds.cancel(request, &mut self.calls, links);
        self.call(now, Op::Cancel(request))
    }

    pub(super) fn withdraw_grant(&mut self, now: Instant, request: RequestId, token: Token) {
        if self.calls.len() < MAX_BACKGROUND {
            self.calls.withdraw_grant(now, request, token);
        } else {
            self.overflowed += 1;
        }
    }

    /// Keeps the result of a call, or its failure to start, for the application to claim.
    pub(super) fn await_call(
        &mut self,
        started: Result<CallId, CallError>,
        event: fn(CallId) -> Event,
    ) -> CallId {
        let id = started.unwrap_or_else(|_| self.calls.next_id());
        if let Err(error) = started {
            self.claims.insert(id, Claim::Ended(Err(error)));
            self.events.push_back(event(id));
        } else {
            self.claims.insert(id, Claim::Pending(event(id)));
        }
        id
    }

    /// Takes the result of a call, if it has ended and `extract` accepts its answer.
    pub(super) fn claim<T>(
        &mut self,
        id: CallId,
        extract: fn(Answer) -> Option<T>,
    ) -> Option<Result<T, CallError>> {
        let Claim::Ended(outcome) = self.claims.get(&id)? else { return None };
        let result = outcome.map(extract).transpose()?;
        self.forget(id);
        Some(result)
    }

    pub(super) fn forget(&mut self, id: CallId) {
        self.claims.remove(&id);
    }
}
