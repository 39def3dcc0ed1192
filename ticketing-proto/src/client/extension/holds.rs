//! Tracks the validity of tickets, renews them and reports their loss (`XR-4`, `XR-5`).

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use super::calls::{Answer, CALL_TIMEOUT, Calls, Op, Origin, Outcome};
use super::ids::HoldId;
use super::less_drift;
use crate::client::acquire::{Extras, Grant};
use crate::client::error::{CallError, Loss};
use crate::client::event::{AcquireId, CallId, Event};
use crate::client::links::Links;
use crate::client::timers::Timers;
use crate::id::{ConnectionId, Owner, RequestId, Token};
use crate::key::Key;
use crate::limits::Lease;
use crate::time::Instant;

/// The maximum number of automatic renewals in flight. It bounds the retries during an outage, and keeps a
/// burst of renewals from queueing for so long that it is retried.
const WINDOW: usize = 2048;
/// The pause after a server refuses an automatic renewal without ending the hold.
const REFUSAL_PAUSE: Duration = Duration::from_millis(250);

/// The state that only an extended hold has.
#[derive(Clone, Copy, Debug)]
pub(in crate::client) struct Renewal {
    pub(in crate::client) request: RequestId,
    /// The connection that delivered the grant.
    pub(in crate::client) from: ConnectionId,
    pub(super) lease: Lease,
    pub(super) is_automatic: bool,
    /// The end of the maximum hold time.
    pub(super) limit: Option<Instant>,
}

#[derive(Debug)]
pub(in crate::client) struct Hold {
    key: Key,
    /// The terms of a hold that has several keys.
    set: Option<Arc<Extras>>,
    pub(in crate::client) valid_until: Instant,
    /// `None` for a base ticket, which can only expire.
    pub(in crate::client) renewal: Option<Renewal>,
    /// The renewals in flight.
    calls: Vec<CallId>,
    /// Whether one of `calls` is automatic.
    is_renewing: bool,
    /// The latest refusal since the last confirmed renewal.
    refusal: Option<CallError>,
    timer: Option<Instant>,
}

impl Hold {
    fn has_key(&self, key: &Key) -> bool {
        self.key == *key || self.set.as_ref().is_some_and(|set| set.more_keys.contains(key))
    }

    /// Records a refused renewal, and returns the event to emit if the cause is new.
    fn refuse(&mut self, (token, owner): HoldId, error: CallError) -> Option<Event> {
        let is_new = self.refusal.replace(error) != Some(error);
        is_new.then_some(Event::RenewalRefused { ticket: AcquireId(owner), token, error })
    }

    fn limit(&self) -> Option<Instant> {
        self.renewal?.limit
    }

    fn is_at_limit(&self) -> bool {
        self.limit() == Some(self.valid_until)
    }

    /// Returns when a third of the lease will have passed, if the hold is to be renewed then.
    fn renews_at(&self) -> Option<Instant> {
        let renewal =
            self.renewal.filter(|it| it.is_automatic && !self.is_renewing && !self.is_at_limit())?;
        let lease = renewal.lease.duration();
        Some(Instant::from_origin(
            self.valid_until.since_origin().saturating_sub(less_drift(lease) - lease / 3),
        ))
    }

    /// Returns a renewal that reaches the limit but does not keep the lock much longer.
    fn op(&self, now: Instant, token: Token, lease: Option<Lease>) -> Option<Op> {
        let renewal = self.renewal?;
        let lease = lease.unwrap_or(renewal.lease);
        let left = renewal.limit.map(|limit| limit.saturating_since(now));
        let enough = left.and_then(|left| Lease::new(left + left / 998).ok()).unwrap_or(lease);
        Some(Op::Renew { request: renewal.request, token, lease: lease.min(enough), key: self.key.clone() })
    }
}

#[derive(Default, Debug)]
pub(in crate::client) struct Holds {
    holds: BTreeMap<HoldId, Hold>,
    /// Holds that wait for a slot in the window, soonest to expire first.
    due: BTreeSet<(Instant, HoldId)>,
    renewing: usize,
    pub(super) timers: Timers<HoldId>,
    pub(super) events: VecDeque<Event>,
    pub(in crate::client) lost: u64,
}

impl Holds {
    pub(super) fn is_empty(&self) -> bool {
        self.holds.is_empty()
    }

    pub(in crate::client) fn find(&self, key: &Key, token: Token) -> Option<(HoldId, &Hold)> {
        let same_token = self.holds.range((token, Owner::FIRST)..).take_while(|(id, _)| id.0 == token);
        same_token.filter(|(_, hold)| hold.has_key(key)).map(|(&id, hold)| (id, hold)).last()
    }

    pub(super) fn is_valid(&self, now: Instant, id: HoldId) -> bool {
        self.holds.get(&id).is_some_and(|hold| now < hold.valid_until)
    }

    pub(in crate::client) fn insert(
        &mut self,
        now: Instant,
        owner: Owner,
        grant: Grant,
        renewal: Option<Renewal>,
        extras: Option<Arc<Extras>>,
    ) {
        let Grant { key, token, valid_until } = grant;
        let set = extras.filter(|extras| !extras.more_keys.is_empty());
        let hold = Hold {
            key,
            set,
            valid_until,
            renewal,
            calls: Vec::new(),
            is_renewing: false,
            refusal: None,
            timer: None,
        };
        self.holds.insert((token, owner), hold);
        self.schedule((token, owner), now);
    }

    /// Sets the timer for the next renewal, no sooner than `earliest`, or else for the end of validity.
    fn schedule(&mut self, id: HoldId, earliest: Instant) {
        let Some(hold) = self.holds.get_mut(&id) else { return };
        let at = hold.renews_at().map_or(hold.valid_until, |at| at.max(earliest).min(hold.valid_until));
        self.timers.set(&mut hold.timer, id, Some(at));
    }

    /// Forgets a ticket and stops its renewals.
    pub(super) fn remove(&mut self, id: HoldId, calls: &mut Calls, links: &mut Links) -> Option<Hold> {
        let mut hold = self.holds.remove(&id)?;
        self.due.remove(&(hold.valid_until, id));
        self.timers.set(&mut hold.timer, id, None);
        hold.calls.iter().for_each(|&call| calls.end(call, Err(CallError::NotHeld), links));
        Some(hold)
    }

    fn lose(&mut self, id: HoldId, reason: Loss, calls: &mut Calls, links: &mut Links) {
        if self.remove(id, calls, links).is_some() {
            self.lost += 1;
            self.events.push_back(Event::Lost { ticket: AcquireId(id.1), token: id.0, reason });
        }
    }

    /// Reports the loss of the tickets whose request ID is being cancelled.
    pub(super) fn cancel(&mut self, request: RequestId, calls: &mut Calls, links: &mut Links) {
        let matching =
            self.holds.iter().filter(|(_, hold)| hold.renewal.is_some_and(|it| it.request == request));
        let ids: Vec<_> = matching.map(|(&id, _)| id).collect();
        ids.into_iter().for_each(|id| self.lose(id, Loss::NotHeld, calls, links));
    }

    /// Reports the loss of a ticket whose validity has ended, even if its timer has not fired yet.
    fn expire(&mut self, now: Instant, id: HoldId, calls: &mut Calls, links: &mut Links) {
        if let Some(hold) = self.holds.get(&id).filter(|hold| hold.valid_until <= now) {
            let reason = if hold.is_at_limit() { Loss::MaxHold } else { Loss::Expired };
            self.lose(id, reason, calls, links);
        }
    }

    pub(super) fn handle_timeout(&mut self, now: Instant, id: HoldId, calls: &mut Calls, links: &mut Links) {
        self.expire(now, id, calls, links);
        if let Some(hold) = self.holds.get_mut(&id) {
            self.due.insert((hold.valid_until, id));
            self.timers.set(&mut hold.timer, id, Some(hold.valid_until));
        }
    }

    /// Starts the automatic renewals that are due and fit in the window.
    pub(super) fn dispatch(&mut self, now: Instant, calls: &mut Calls) {
        while self.renewing < WINDOW
            && let Some((_, id)) = self.due.pop_first()
        {
            if let Some(hold) = self.holds.get_mut(&id)
                && let Some(op) = hold.op(now, id.0, None)
            {
                hold.calls.push(calls.begin(op, Origin::AutoRenewal(id), hold.valid_until));
                hold.is_renewing = true;
                self.renewing += 1;
            }
        }
    }

    /// Starts a manual renewal.
    pub(super) fn renew(
        &mut self,
        now: Instant,
        id: HoldId,
        lease: Option<Lease>,
        calls: &mut Calls,
        links: &mut Links,
    ) -> Result<CallId, CallError> {
        self.expire(now, id, calls, links);
        let hold = self.holds.get_mut(&id).ok_or(CallError::NotHeld)?;
        let op = hold.op(now, id.0, lease).ok_or(CallError::Unsupported)?;
        let call = calls.begin(op, Origin::ManualRenewal(id), now + CALL_TIMEOUT);
        hold.calls.push(call);
        Ok(call)
    }

    /// Records that no automatic renewal can be sent, because the secret is refused.
    pub(in crate::client) fn note_locked_out(&mut self) {
        let automatic = self
            .holds
            .iter_mut()
            .filter(|(_, hold)| hold.renewal.is_some_and(|it| it.is_automatic) && !hold.is_at_limit());
        self.events.extend(automatic.filter_map(|(&id, hold)| hold.refuse(id, CallError::Auth)));
    }

    /// Frees an automatic renewal's slot in the window.
    pub(super) fn end_auto_renewal(&mut self, id: HoldId) {
        self.renewing -= 1;
        if let Some(hold) = self.holds.get_mut(&id) {
            hold.is_renewing = false;
        }
    }

    /// Applies the result of a renewal, and returns what it means for the ticket.
    pub(super) fn handle_renewal(
        &mut self,
        now: Instant,
        id: HoldId,
        call: CallId,
        outcome: Outcome,
        calls: &mut Calls,
        links: &mut Links,
    ) -> Outcome {
        // The application may already have seen the ticket expire, so a late confirmation cannot revive it.
        self.expire(now, id, calls, links);
        if matches!(outcome, Err(CallError::NotHeld)) {
            self.lose(id, Loss::NotHeld, calls, links);
        }
        let hold = self.holds.get_mut(&id).ok_or(CallError::NotHeld)?;
        hold.calls.retain(|&other| other != call);
        self.due.remove(&(hold.valid_until, id));
        let Ok(Answer::ValidUntil(confirmed)) = outcome else {
            if let Err(error) = outcome
                && !matches!(error, CallError::Unconfirmed | CallError::Closed)
            {
                self.events.extend(hold.refuse(id, error));
            }
            self.schedule(id, now + REFUSAL_PAUSE);
            return outcome;
        };
        let valid_until = hold.limit().map_or(confirmed, |limit| confirmed.min(limit)).max(hold.valid_until);
        if valid_until > hold.valid_until {
            (hold.valid_until, hold.refusal) = (valid_until, None);
            self.events.push_back(Event::Renewed { ticket: AcquireId(id.1), token: id.0, valid_until });
        }
        self.schedule(id, now);
        Ok(Answer::ValidUntil(valid_until))
    }
}
